//! What a dchan node reports about itself and its queues, and how any message is shown as JSON.
//!
//! The queues fill these reports, and the overview of the crate `dchan` merges them. Applications use the rows through
//! `dchan::overview`. What this page does not list is shared with the other dchan crates only, and can change in any
//! release.

mod batch_row;
mod bom;
mod command;
mod copies;
mod dispatch;
#[doc(hidden)]
pub mod internal;
mod job_cause;
mod job_row;
#[cfg(feature = "json")]
mod json;
mod moves;
mod reason_counter;
mod reasons;
#[allow(missing_docs, reason = "only `internal` exports its items")]
mod report;
mod singleton_row;
mod tags;
mod topic_row;

pub use batch_row::BatchRow;
pub use copies::{CopyRow, CopyState};
pub use dispatch::{Dispatch, GroupRow, PriorityRow, ScheduleRow, SubscriptionRow};
pub use job_row::JobRow;
pub use singleton_row::SingletonRow;
pub use topic_row::TopicRow;
