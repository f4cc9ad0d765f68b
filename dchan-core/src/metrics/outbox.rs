//! The metrics of an outbox's relay.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

/// The state of an outbox, as one relay sees it. Its counters start at 0 when the relay starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct OutboxMetrics {
    /// The table, as `host:port/database/table`.
    pub name: String,
    /// The number of rows that this relay has turned into jobs or events.
    pub relayed: u64,
    /// The number of rows that have added nothing, because their id or their unique key was taken.
    pub duplicates: u64,
    /// The age of the oldest row without an error, or zero if there is none.
    pub oldest: Duration,
    /// The number of rows that have an error, up to 100,000.
    pub failed: u64,
    /// The error of one of those rows.
    pub failure: Option<String>,
    /// Up to ten of the queues and topics whose rows must wait, as `queue NAME` or `topic NAME`, each with the reason.
    pub held: BTreeMap<String, String>,
    /// Why no row can be relayed, for example because the database cannot be reached.
    pub fault: Option<String>,
}
