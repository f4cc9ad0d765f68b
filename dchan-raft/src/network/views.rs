//! The messages with which a watcher gets the membership view, and the later changes to it.

use bytes::Bytes;
use dchan_core::{Addr, NodeId, Version};
use serde::{Deserialize, Serialize};

/// A watcher's request for the view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ViewRequest {
    /// The version that the watcher has, or `None` if it needs the whole view.
    pub(crate) since: Option<Version>,
    /// The minimum version that the watcher needs. A node with an older view responds with
    /// [`Retry`](super::Response::Retry).
    pub(crate) until: Version,
    /// The next part of a whole view: its version, and where the part begins.
    pub(crate) part: Option<(Version, u64)>,
    /// Whether the watcher subscribes to later changes.
    pub(crate) follows: bool,
}

/// What has changed in the membership view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ViewUpdate {
    /// The leader, as far as the sender knows.
    pub(crate) leader: Option<NodeId>,
    pub(crate) term: u64,
    pub(crate) voters: Vec<(NodeId, Addr)>,
    /// The whole view of the version `after`, or a part of it.
    pub(crate) whole: Option<ViewPart>,
    /// The version to which `changes` are applied.
    pub(crate) after: Version,
    /// An encoded `Vec<Change>` for each version. Missing if parts of the whole view follow.
    pub(crate) changes: Vec<Bytes>,
}

/// A chunk of a complete view. The complete view is encoded as the `Vec<Change>` that builds it from an empty one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ViewPart {
    /// The size of the complete view, in bytes.
    pub(crate) total: u64,
    /// Where `data` begins in the complete view.
    pub(crate) offset: u64,
    pub(crate) data: Bytes,
}
