//! Protocol violations on a connection.

use crate::{Breach, LaneId, lane::LaneFault, wire::WireError};

/// A protocol violation by a peer, with its kind (for metrics) and a description.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer violated the protocol: {what}")]
pub(crate) struct ProtocolError {
    pub(crate) kind: Breach,
    what: String,
}

impl ProtocolError {
    /// Creates the error. `what` describes, for the log, what the peer did and what was expected.
    pub(crate) fn new(kind: Breach, what: impl Into<String>) -> Self {
        Self { kind, what: what.into() }
    }

    /// A violation in the lane `id`.
    pub(crate) fn in_lane(id: LaneId, fault: &LaneFault) -> Self {
        Self::new(fault.breach(), format!("lane {id}: {fault}"))
    }
}

impl From<WireError> for ProtocolError {
    fn from(error: WireError) -> Self {
        Self::new(error.breach(), error.to_string())
    }
}
