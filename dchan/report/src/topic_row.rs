//! A topic, in the report of the leader of the replicated queues and in a snapshot.

use serde::{Deserialize, Serialize};

/// The publishes to a topic. Its counters start at 0 when the replicated queues get a new leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TopicRow {
    /// The name of the topic, or `*` for the sum of those that have no row of their own.
    pub name: String,
    /// The number of accepted publishes.
    pub published: u64,
    /// The seconds since the last of them.
    pub published_ago: f64,
    /// The number of publishes that had no subscriber.
    pub unrouted: u64,
    /// The seconds since the last of those, if there was one.
    pub unrouted_ago: Option<f64>,
}
