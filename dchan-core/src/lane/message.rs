//! A message outside a lane: its content, its metadata and its receipt.
//!
//! A message has this form only on the slow path, between two lanes or in the router's backlog. On the fast path, the
//! sender's value goes straight into a lane.

mod attempt;
mod content;
mod copy_mark;
mod destination;
mod job_outcomes;
mod key;
mod meta;
mod receipt;

use std::fmt;

use bytes::Bytes;

pub use self::{attempt::Attempt, job_outcomes::JobOutcome};
pub(crate) use self::{
    content::{Content, Encodable, Encoded, Encoding, ErasedQueue, ErasedValue},
    copy_mark::CopyMark,
    destination::Destination,
    job_outcomes::JobOutcomes,
    key::{Key, SettledKeys},
    meta::{LoanMark, Meta},
    receipt::{Outcome, Passed, PassedObjects, ReceiptCell, Target},
};
use crate::{
    ReceiverId,
    base::retry::Failure,
    wire::{Flags, NackReason, RECORD_HEADER},
};

/// An accepted message that is in no lane.
pub(crate) struct Message {
    pub(crate) flags: Flags,
    pub(crate) content: Content,
    pub(crate) meta: Meta,
}

/// A message that has left a lane without an outcome.
#[derive(Debug)]
pub(crate) struct Returned {
    pub(crate) message: Message,
    /// Why the receiver did not finish the message. `None` if it had not started.
    pub(crate) failure: Option<Failure>,
    /// The message's number in that lane, if the lane led to a worker which may still finish it.
    pub(crate) number_at_worker: Option<u64>,
}

impl Message {
    /// Creates a message from its encoding, in pieces.
    pub(crate) fn encoded(
        flags: Flags,
        pieces: Vec<Bytes>,
        encoding: Encoding,
        meta: Meta,
    ) -> Self {
        Self { flags, content: Content::Encoded { pieces, encoding }, meta }
    }

    /// Returns the key that decides the receiver. If that receiver cannot decode the message, any other may try.
    pub(crate) fn routing_key(&self) -> Option<Key> {
        match self.meta.destination {
            Destination::Unreadable(_) => None,
            _ => self.meta.key,
        }
    }

    /// Returns the outcome of the message if no other receiver gets it. It is unknown for a redelivered message, because
    /// an earlier receiver may have taken it.
    pub(crate) fn outcome_if_dropped(&self) -> Outcome {
        if self.flags.has(Flags::REDELIVERED) {
            Outcome::Unknown
        } else {
            Outcome::NoReceiver
        }
    }

    /// Returns the bytes that the message counts towards memory limits: its encoded size plus a record header, even if
    /// it is not encoded. The size of this struct counts too where millions of small messages may gather: behind
    /// one job with their key, or while they wait for a receiver that can decode them.
    pub(crate) fn held(&self) -> u64 {
        let is_unreadable = matches!(self.meta.destination, Destination::Unreadable(_));
        let overhead = if self.meta.key.is_some() || is_unreadable {
            size_of::<Self>() as u64
        } else {
            0
        };
        overhead + RECORD_HEADER as u64 + self.size()
    }

    /// Returns the encoded size in bytes, with the headers.
    pub(crate) fn size(&self) -> u64 {
        match &self.content {
            Content::Value(value) => value.size(),
            Content::Encoded { pieces, .. } => {
                let len: u64 = pieces.iter().map(|piece| piece.len() as u64).sum();
                self.meta.headers_size() + len
            }
        }
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message").field("flags", &self.flags).finish_non_exhaustive()
    }
}

impl Returned {
    /// Marks a message as rerouted if its receiver had not started it, and otherwise as redelivered.
    pub(crate) fn new(mut message: Message, failure: Option<Failure>) -> Self {
        let mark = match failure {
            // A receiver that could not decode the message has not started it.
            None | Some(Failure::Unreadable) => Flags::REROUTED,
            Some(_) => Flags::REDELIVERED,
        };
        message.flags = message.flags.with(mark);
        Self { message, failure, number_at_worker: None }
    }

    /// Like [`new`](Self::new), for a message that the plain receiver `by` could not decode.
    pub(crate) fn skipped(mut message: Message, by: ReceiverId) -> Self {
        // Later messages with its key are at that receiver already, so no other one could keep the order.
        if message.meta.key.is_some() {
            message.meta.destination = Destination::Only(by);
        }
        Self::new(message, Some(Failure::Unreadable))
    }

    /// Like [`new`](Self::new), for a job that a worker has returned with a negative acknowledgement.
    pub(crate) fn nacked(message: Message, why: NackReason) -> Self {
        Self::new(message, why.into_failure())
    }
}
