//! The copies of the replicated queues, in their leader's report and in a snapshot.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One node's copy of the replicated queues, as their leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CopyRow {
    /// The address of the node.
    pub node: String,
    /// How far the copy is.
    pub state: CopyState,
    /// Why the copy is missing. Empty in other states.
    pub reason: String,
    /// Whether the node leads the replicated queues. It need not be the leader of the membership.
    pub leads: bool,
    /// Whether this is the present copy of a founder. That of a former founder, or one that was lost, is listed until
    /// the queues have moved to the new ones.
    pub founder: bool,
    /// Whether the copy counts towards a majority. A new copy does once it has caught up.
    pub votes: bool,
}

/// How far a copy of the replicated queues is. It is displayed in words, such as `in step`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum CopyState {
    /// The copy is up to date.
    InStep,
    /// The copy is receiving what it has missed.
    CatchingUp,
    /// The node does not respond, or cannot keep a copy.
    #[default]
    Missing,
}

impl fmt::Display for CopyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::InStep => "in step",
            Self::CatchingUp => "catching up",
            Self::Missing => "missing",
        })
    }
}
