//! A lane is the ordered stream of messages from one sending node to one receiver, with credit-based flow control. This
//! module implements it as a pure state machine, without tasks, clocks or I/O.
//!
//! [`Outbound`] is the sending side and [`Inbound`] the receiving side. [`Window`] divides the credit of a receiver
//! among the lanes that lead to it. `docs/internals/protocol/lanes.md` has the rules.
//!
//! A lane numbers its messages from 0, and carries them in *frames*. A frame has either several small messages, as
//! *records*, or one *chunk* of a *large* message, which is a message of more than [`CHUNK`] bytes. A message is
//! *taken* when the receiving application has it, and *settled* when its outcome is final. *Credit* is the receiver's
//! permission to send more. It has two units, messages and bytes, and a lane needs both.
//!
//! A *worker* is a receiver whose messages are *jobs*, which it settles one by one and in any order. Any other receiver
//! is *plain*, and settles in order. A *permit* is credit for one message, which the application has reserved for a
//! later send.

mod by_number;
mod copied;
mod fault;
mod inbound;
mod ledger;
mod message;
#[cfg(test)]
mod model;
mod outbound;
mod reports;
mod send_buffer;
mod shared;
mod window;

pub(crate) use by_number::ByNumber;
pub(crate) use copied::Copied;
pub(crate) use fault::LaneFault;
pub(crate) use inbound::{Arrival, ArrivalBody, ChunkOutcome, Inbound};
pub(crate) use ledger::Lost;
pub use ledger::{Dropped, Ledger};
pub use message::{Attempt, JobOutcome};
pub(crate) use message::{
    Content, CopyMark, Destination, Encodable, Encoded, Encoding, ErasedQueue, ErasedValue,
    JobOutcomes, Key, LoanMark, Message, Meta, Outcome, Passed, PassedObjects, ReceiptCell,
    Returned, SettledKeys, Target,
};
pub(crate) use outbound::Outbound;
pub(crate) use reports::Reports;
use send_buffer::put;
pub(crate) use send_buffer::{EncodeFault, EncodedOnce, RecordWriter, SharedEncoder};
pub(crate) use shared::{Carriage, Carrier, Piece, SharedMessage, Slice};
#[cfg(test)]
pub(crate) use window::Grants;
pub(crate) use window::{AccountId, DEFAULT_CAPACITY, Window};

use crate::wire::CHUNK;

/// The threshold for delayed acknowledgements. Once a receiver has taken this much, it acknowledges with the next frame
/// to the sending node. Smaller amounts wait for the next heartbeat, unless the sending node is waiting for the
/// acknowledgement (rule `lane-acks`); otherwise each message on a quiet lane would cost a frame in return. Meanwhile
/// the sending node keeps the messages, which fit into the memory that every lane may always use.
pub(crate) const ACK_BATCH: Volume = Volume { messages: 64, bytes: 16 * 1024 };

/// The least credit with which a lane can send. One byte admits a message of up to a chunk.
const LEAST_CREDIT: Volume = Volume { messages: 1, bytes: 1 };

/// A number of messages and of bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Volume {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Volume {
    pub(crate) fn new(messages: u64, bytes: u64) -> Self {
        Self { messages, bytes }
    }

    /// Returns the credit that `permits` permits reserve: one message and one chunk of bytes each.
    pub(crate) fn for_permits(permits: u64) -> Self {
        Self::new(permits, permits.saturating_mul(CHUNK as u64))
    }

    pub(crate) fn saturating_add(self, other: Self) -> Self {
        Self::new(
            self.messages.saturating_add(other.messages),
            self.bytes.saturating_add(other.bytes),
        )
    }

    pub(crate) fn saturating_sub(self, other: Self) -> Self {
        Self::new(
            self.messages.saturating_sub(other.messages),
            self.bytes.saturating_sub(other.bytes),
        )
    }

    /// Whether this volume is strictly below `limit`, both in messages and in bytes.
    pub(crate) fn is_within(self, limit: Self) -> bool {
        self.messages < limit.messages && self.bytes < limit.bytes
    }

    /// Whether this volume is at most half of `whole`, in messages or in bytes.
    pub(crate) fn is_at_most_half_of(self, whole: Self) -> bool {
        self.messages * 2 <= whole.messages || self.bytes * 2 <= whole.bytes
    }

    /// The smaller number of messages, and the smaller number of bytes.
    pub(crate) fn min(self, other: Self) -> Self {
        Self::new(self.messages.min(other.messages), self.bytes.min(other.bytes))
    }

    /// The larger number of messages, and the larger number of bytes.
    pub(crate) fn max(self, other: Self) -> Self {
        Self::new(self.messages.max(other.messages), self.bytes.max(other.bytes))
    }
}

impl std::ops::Add for Volume {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self::new(self.messages + other.messages, self.bytes + other.bytes)
    }
}

impl std::ops::Mul<u64> for Volume {
    type Output = Self;
    fn mul(self, factor: u64) -> Self {
        Self::new(self.messages * factor, self.bytes * factor)
    }
}

impl std::ops::Div<u64> for Volume {
    type Output = Self;
    fn div(self, divisor: u64) -> Self {
        Self::new(self.messages / divisor, self.bytes / divisor)
    }
}

impl std::ops::AddAssign for Volume {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}
