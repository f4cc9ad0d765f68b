//! Protocol violations within a lane.

use crate::{Breach, wire::WireError};

/// A protocol violation by the other side of a lane. It ends the lane (rule `lane-violation`).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LaneFault {
    /// A frame has another number than the next one.
    #[error("frame {found} of the lane where {expected} was due")]
    Frame { expected: u64, found: u64 },
    /// A frame begins with another message than the next one.
    #[error("message {found} where {expected} was due")]
    Sequence { expected: u64, found: u64 },
    /// More credit was used, granted, returned or requested than is possible.
    #[error("{what}: {found} where there can be at most {expected}")]
    Credit { what: &'static str, expected: u64, found: u64 },
    /// A counter that only grows has fallen.
    #[error("{what}: {found} after {expected}")]
    Backwards { what: &'static str, expected: u64, found: u64 },
    /// The receiver has settled messages that it cannot have.
    #[error("{found} messages taken where only {expected} were handed")]
    Settled { expected: u64, found: u64 },
    /// The receiver lists a message as undecodable that it has not settled.
    #[error("message {found} could not be decoded, and only those below {expected} are settled")]
    Skipped { expected: u64, found: u64 },
    /// The lane cannot resume at this frame. `expected` has the first and the last frame at which it can.
    #[error("resumed at frame {found}, which is not from {} to {}", expected.0, expected.1)]
    Resume { expected: (u64, u64), found: u64 },
    /// A chunk does not continue its large message, or a worker's feedback does not match the frames of the lane.
    #[error("a part of a large message that does not fit: {0}")]
    Part(&'static str),
    /// A frame of messages has arrived after `Fin`.
    #[error("data after the end of the lane")]
    Finished,
    /// The sending node leaves so many undecodable messages or reports unconfirmed that their list would grow
    /// unbounded.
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
