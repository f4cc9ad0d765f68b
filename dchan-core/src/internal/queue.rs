//! The interface between a node and the durable queues of the `dchan` crate, which store jobs until they are done.

pub use crate::{
    lane::JobOutcome,
    node::{Farewell, JobState, LentJob, QueueHost, QueueSender, QueuedJob},
};
