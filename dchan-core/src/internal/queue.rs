//! The interface between a node and the durable queues of the `dchan` crate, which store jobs until they are done.

pub use crate::{
    channel::describe_panic,
    lane::{Attempt, JobOutcome},
    node::{
        BegunJob, Farewell, FencedOutcome, JobState, LentJob, Loan, QueueHost, QueueSender,
        QueuedJob,
    },
};
