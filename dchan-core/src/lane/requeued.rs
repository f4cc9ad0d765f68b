//! Messages that are being rerouted from one lane to another.

use std::{
    any::{Any, TypeId},
    fmt,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;

use super::{Destination, Key, Outcome, PassedObjects, ReceiptCell, RecordWriter, Target};
use crate::{
    codec::{
        EncodeError,
        schema::{Described, SentSchema, Serializable},
    },
    wire::{Flags, NackReason, RECORD_HEADER},
};

/// A message that has left a lane and is waiting to be routed to another one.
pub(crate) struct Requeued {
    pub(crate) flags: Flags,
    pub(crate) body: RequeuedBody,
    pub(crate) receipt: Option<Arc<ReceiptCell>>,
    /// `None` if it is not known.
    pub(crate) sent_type: Option<SentType>,
    /// The reason why the last receiver failed to finish the message. `None` if it had not started.
    pub(crate) failure: Option<Failure>,
    pub(crate) destination: Destination,
    /// Until this time, the message does not return to the receiver where it failed, unless there is no other receiver.
    pub(crate) free_at: Option<Instant>,
    /// Its number in the lane that it has left, if that led to a worker which may still finish the message.
    pub(crate) number_at_worker: Option<u64>,
    pub(crate) key: Option<Key>,
    /// Precedes the message in lanes whose receivers understand it: the schema of a dead letter.
    pub(crate) schema: Option<Bytes>,
}

/// The type of a message, which its next receiver compares with its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SentType {
    pub(crate) of: TypeId,
    /// The [trace](crate::codec::trace) of this message. `None` if another one of its lane has described the type.
    pub(crate) trace: Option<Bytes>,
}

/// Why a receiver did not process a message, or did not finish that.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Failure {
    /// A retry may succeed. It starts after the given delay or, without one, after a delay that the sender chooses.
    Failed(String, Option<Duration>),
    /// The failure is permanent, so the message is not retried.
    Refused(String),
    /// The receiver's process is gone, or was unreachable for too long. `at_worker`: the receiver settled messages by
    /// number.
    Lost { at_worker: bool },
    /// The receiver cannot decode the message, and has not begun to process it.
    Unreadable,
}

/// The content of a message without a lane: its encoding in pieces, or the value itself if that never left the process.
pub(crate) enum RequeuedBody {
    Encoded(Vec<Bytes>),
    Value(Box<dyn ErasedValue>),
}

/// The value of a message, without its type.
pub(crate) trait Encodable: Serializable {
    /// Identifies the type.
    fn sent_type(&self) -> TypeId;
    /// Appends the value to a lane with postcard, and returns its shape.
    fn encode_into(&self, writer: &mut RecordWriter<'_>) -> Result<u64, EncodeError>;
}

/// Information about a value that was encoded into a lane.
pub(crate) struct Encoded {
    /// Values with the same calls of `serde` have the same shape.
    pub(crate) shape: u64,
    /// Objects in the value that learn the outcome of its message. `None` if there are none.
    pub(crate) passed: Option<Box<PassedObjects>>,
}

/// A value of unknown type that has not been encoded yet.
pub(crate) trait ErasedValue: Send {
    /// The value itself.
    fn value(&self) -> &dyn Encodable;
    /// Encodes the value into a lane.
    fn encode(&self, writer: &mut RecordWriter<'_>) -> Result<Encoded, EncodeError>;
    /// How much of its schema a receiver must know, if it has this shape.
    fn needs(&self, shape: u64) -> Result<usize, EncodeError>;
    /// Encodes the value with names, preceded by its schema. Returns the [objects](Encoded::passed) in it.
    fn encode_described(
        &self,
        writer: &mut RecordWriter<'_>,
    ) -> Result<Option<Box<PassedObjects>>, EncodeError>;
    /// The encoded size of the value in bytes, as it is counted in an inbox.
    fn size(&self) -> u64;
    /// Makes a queue of this value alone, for a receiver in this process.
    fn into_queue(
        self: Box<Self>,
        flags: Flags,
        receipt: Option<Arc<ReceiptCell>>,
    ) -> Box<dyn ErasedQueue>;
}

/// A queue of values whose type only the sender and the receiver know.
pub(crate) trait ErasedQueue: Any + Send {
    /// Turns the values into messages that any lane can take.
    fn into_requeued(self: Box<Self>) -> Vec<Requeued>;
    /// How many values there are.
    fn len(&self) -> usize;
    /// The first value.
    fn first(&self) -> Option<&dyn Encodable>;
    /// The encoded size of all values in bytes, as it is counted in an inbox.
    fn bytes(&self) -> u64;
    /// The memory that the queue has allocated, in bytes.
    fn allocated(&self) -> usize;
    /// Removes the first value, and returns it in a queue of its own.
    fn pop(&mut self) -> Option<(Flags, Box<dyn ErasedQueue>)>;
    /// Puts a value back that was removed by [`pop`](Self::pop).
    fn push_front(&mut self, popped: Box<dyn ErasedQueue>);
    /// The receipt of the first value.
    fn receipt(&self) -> Option<Arc<ReceiptCell>>;
}

impl Requeued {
    /// Creates a message from its encoding, in pieces.
    pub(crate) fn encoded(
        flags: Flags,
        pieces: Vec<Bytes>,
        receipt: Option<Arc<ReceiptCell>>,
    ) -> Self {
        Self::new(flags, RequeuedBody::Encoded(pieces), receipt)
    }

    /// Creates a message that no receiver has begun to process.
    pub(crate) fn new(flags: Flags, body: RequeuedBody, receipt: Option<Arc<ReceiptCell>>) -> Self {
        let destination = receipt.as_ref().map(|receipt| receipt.destination()).unwrap_or_default();
        let key = receipt.as_ref().and_then(|receipt| receipt.key());
        Self {
            flags,
            body,
            receipt,
            sent_type: None,
            failure: None,
            destination,
            free_at: None,
            number_at_worker: None,
            key,
            schema: None,
        }
    }

    /// Whether only the receiver of its key may get the message. If that cannot decode it, others may try.
    pub(crate) fn is_keyed(&self) -> bool {
        self.key.is_some() && !matches!(self.destination, Destination::Unreadable(_))
    }

    /// Whether other jobs with the key of this one wait until it is settled.
    pub(crate) fn holds_key(&self) -> bool {
        self.receipt.as_ref().is_some_and(|receipt| receipt.key().is_some())
    }

    /// Marks a message that a worker has returned: as rerouted if the worker had not started it, otherwise as
    /// redelivered, with the reason.
    pub(crate) fn after_nack(self, why: NackReason) -> Self {
        let (flag, failure) = match why {
            NackReason::Returned => (Flags::REROUTED, None),
            NackReason::Undecodable => (Flags::REROUTED, Some(Failure::Unreadable)),
            NackReason::Failed(reason) => (Flags::REDELIVERED, Some(Failure::Failed(reason, None))),
            NackReason::Later(reason, millis) => {
                let time = Duration::from_millis(millis);
                (Flags::REDELIVERED, Some(Failure::Failed(reason, Some(time))))
            }
            NackReason::Refused(reason) => (Flags::REDELIVERED, Some(Failure::Refused(reason))),
        };
        Self { flags: self.flags.with(flag), failure, ..self }
    }

    /// The type of the message, if it is known.
    pub(crate) fn type_id(&self) -> Option<TypeId> {
        self.sent_type.as_ref().map(|sent_type| sent_type.of)
    }

    /// Whether the message is a [dead letter](crate::DeadLetter).
    pub(crate) fn is_dead_letter(&self) -> bool {
        self.type_id() == Some(SentType::of_letter())
            || (self.needs_schemas() && self.schema.is_some())
    }

    /// The encoded message with its schema. `None` if that is not known, or if the message cannot be encoded.
    pub(crate) fn describe(&self) -> Option<Described> {
        match (&self.body, &self.schema, &self.sent_type) {
            (RequeuedBody::Value(value), ..) => value.value().describe(),
            (RequeuedBody::Encoded(pieces), Some(schema), _) => {
                Described::split(&[&schema[..], &pieces.concat()].concat())
            }
            (RequeuedBody::Encoded(pieces), None, Some(sent_type)) => sent_type.describe(pieces),
            _ => None,
        }
    }

    /// Separates the schema from a message that begins with it, unless only the schema tells how to read the message:
    /// receivers of earlier versions can get it then.
    pub(crate) fn without_schema(mut self) -> Self {
        let RequeuedBody::Encoded(pieces) = &mut self.body else { return self };
        let Some(first) = pieces.first_mut() else { return self };
        if let Some(schema) = Described::schema_len(first) {
            self.schema = Some(first.split_to(schema));
            self.sent_type = None;
        }
        self
    }

    /// Puts the schema of an encoded message before it, if it is known: for a receiver in this process.
    pub(crate) fn with_schema(mut self) -> Self {
        let RequeuedBody::Encoded(pieces) = &mut self.body else { return self };
        if self.sent_type.as_ref().is_some_and(|sent| sent.of != SentType::of_described()) {
            let schema = || self.sent_type.as_ref().and_then(SentType::schema_prefix);
            self.schema = self.schema.take().or_else(schema);
        }
        let is_described = self.schema.is_some()
            || self.sent_type.as_ref().is_some_and(|sent| sent.of == SentType::of_described());
        if let Some(schema) = self.schema.take() {
            pieces.insert(0, schema);
        }
        if is_described {
            self.flags = self.flags.with(Flags::DESCRIBED);
            self.sent_type = Some(SentType { of: SentType::of_described(), trace: None });
        }
        self
    }

    /// Whether the message begins with its schema, for a receiver in this process.
    pub(crate) fn brings_schema(&self) -> bool {
        self.flags.has(Flags::DESCRIBED)
    }

    /// Whether only receivers that understand schemas can read the message.
    pub(crate) fn needs_schemas(&self) -> bool {
        self.type_id() == Some(SentType::of_described())
    }

    /// Lets the message go to each receiver of its [destination](ReceiptCell::destination) again.
    pub(crate) fn lift_pause(&mut self) {
        let lasting = self.receipt.as_ref().map(|receipt| receipt.destination());
        (self.destination, self.free_at) = (lasting.unwrap_or_default(), None);
    }

    /// Whether the message's type can be determined without reference to another message.
    pub(crate) fn describes_itself(&self) -> bool {
        let is_described = |sent_type: &SentType| {
            let has_schema = || SentSchema::find(sent_type.of).is_some();
            sent_type.trace.is_some() || self.needs_schemas() || has_schema()
        };
        matches!(self.body, RequeuedBody::Value(_))
            || self.sent_type.as_ref().is_some_and(is_described)
    }

    /// Lets the message go only to receivers of `destination`, wherever it is from now on.
    pub(crate) fn restrict(&mut self, destination: Destination) {
        self.receipt().set_destination(destination.clone());
        self.destination = destination;
    }

    /// The receipt, which is created if there is none. It goes with the message from lane to lane.
    pub(crate) fn receipt(&mut self) -> &Arc<ReceiptCell> {
        if let Some(receipt) = self.receipt.as_mut().filter(|receipt| receipt.is_for_headers()) {
            // A lane would not keep it.
            *receipt = Arc::new(receipt.for_more());
        }
        self.receipt.get_or_insert_with(|| ReceiptCell::patient().into())
    }

    /// Records which receiver gets the message now, if it is a request.
    pub(crate) fn on_moved(&self, to: Target) {
        self.receipt.iter().for_each(|receipt| receipt.on_moved(to));
    }

    /// Settles the receipt of the message, if it has one.
    pub(crate) fn settle_receipt(&self, outcome: Outcome) {
        self.receipt.iter().for_each(|receipt| receipt.settle(outcome));
    }

    /// The outcome of the message if no other receiver gets it: unknown for a redelivered one, as an earlier receiver
    /// may have taken it.
    pub(crate) fn outcome_if_dropped(&self) -> Outcome {
        if self.flags.has(Flags::REDELIVERED) { Outcome::Unknown } else { Outcome::NoReceiver }
    }

    /// Copies the message if it is in one piece: this may be a small part of a frame, and would keep all of that in
    /// memory.
    pub(super) fn into_owned_bytes(mut self) -> Self {
        if let RequeuedBody::Encoded(pieces) = &mut self.body
            && let [piece] = &mut pieces[..]
        {
            *piece = Bytes::copy_from_slice(piece);
        }
        self
    }

    /// Returns the bytes that the message counts towards memory limits: its encoded size plus a header, even if it is
    /// not encoded. For a keyed message the size of this struct counts too, because millions of small messages may
    /// queue behind one job.
    pub(crate) fn held(&self) -> u64 {
        let overhead = if self.key.is_some() { size_of::<Self>() as u64 } else { 0 };
        overhead
            + match &self.body {
                RequeuedBody::Encoded(pieces) => {
                    let headers = self.receipt.as_ref().map_or(0, |receipt| receipt.headers_size());
                    let pieces = pieces.iter().chain(&self.schema);
                    let pieces = pieces.map(|piece| piece.len() as u64).sum::<u64>();
                    RECORD_HEADER as u64 + headers + pieces
                }
                RequeuedBody::Value(value) => RECORD_HEADER as u64 + value.size(),
            }
    }
}

impl fmt::Debug for Requeued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Requeued").field("flags", &self.flags).finish_non_exhaustive()
    }
}
