//! A singleton, in the report of the leader of the replicated queues and in a snapshot.

use serde::{Deserialize, Serialize};

/// A singleton whose lease a node holds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SingletonRow {
    /// The name of the singleton.
    pub name: String,
    /// The address of the node.
    pub node: String,
    /// The fencing token of the lease.
    pub token: i64,
}

impl SingletonRow {
    #[doc(hidden)]
    pub fn new(name: &str, node: &str, token: i64) -> Self {
        Self { name: name.into(), node: node.into(), token }
    }
}
