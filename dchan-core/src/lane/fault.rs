//! Protocol violations within a lane.

use crate::{Breach, wire::WireError};

/// A protocol violation by the other side of a lane. It ends the lane (protocol rule 25).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LaneFault {
    #[error("frame {found} of the lane where {expected} was due")]
    Frame { expected: u64, found: u64 },
    #[error("message {found} where {expected} was due")]
    Sequence { expected: u64, found: u64 },
    #[error("{what}: {found} where there can be at most {expected}")]
    Credit { what: &'static str, expected: u64, found: u64 },
    #[error("{what}: {found} after {expected}")]
    Backwards { what: &'static str, expected: u64, found: u64 },
    #[error("{found} messages taken where only {expected} were handed")]
    Settled { expected: u64, found: u64 },
    #[error("message {found} could not be decoded, and only those below {expected} are settled")]
    Skipped { expected: u64, found: u64 },
    #[error("resumed at frame {found}, which is not from {} to {}", expected.0, expected.1)]
    Resume { expected: (u64, u64), found: u64 },
    #[error("a part of a large message that does not fit: {0}")]
    Part(&'static str),
    #[error("data after the end of the lane")]
    Finished,
    #[error(
        "{found} messages or reports from the first one on that the sender has not confirmed: expected at most {expected}"
    )]
    Unconfirmed { expected: u64, found: u64 },
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl LaneFault {
    /// The kind of violation, for metrics.
    pub(crate) fn breach(&self) -> Breach {
        match self {
            Self::Frame { .. } | Self::Sequence { .. } => Breach::Order,
            Self::Credit { .. } | Self::Backwards { .. } => Breach::Credit,
            Self::Settled { .. } | Self::Skipped { .. } | Self::Resume { .. } => Breach::Future,
            Self::Part(_) => Breach::Part,
            Self::Finished => Breach::Untimely,
            Self::Unconfirmed { .. } => Breach::Unconfirmed,
            Self::Wire(error) => error.breach(),
        }
    }
}
