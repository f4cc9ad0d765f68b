//! A batch, in the report of the leader of the replicated queues and in a snapshot.

use serde::{Deserialize, Serialize};

/// The progress of a batch that has not ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BatchRow {
    /// The id of the batch.
    pub id: String,
    /// The queue in which it began. Empty if that queue is deleted.
    pub queue: String,
    /// The number of its members.
    pub total: u64,
    /// The number of members that are completed.
    pub done: u64,
    /// The number of members that have failed permanently.
    pub failed: u64,
    /// The number of members that were removed before they had an outcome.
    pub removed: u64,
    /// Whether a follow-up has closed it.
    pub closed: bool,
    /// Whether it comes from a backup, and cannot end until the restore is resumed.
    pub restored: bool,
    /// The seconds for which it has been open without unfinished members, if it is.
    pub idle: Option<f64>,
    /// Whether it has been idle for an hour.
    pub abandoned: bool,
}
