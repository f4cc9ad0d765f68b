//! The content of a message without its type: encoded bytes, or a value that has never left the process.
//! The receiver converts an encoded message by the *schema* of the sender's type. A lane announces that once for many
//! messages, so a message that leaves its lane carries what is known of its type in an `Encoding`. A type that postcard
//! cannot represent is written *with names*, and can be read only with the schema in front of it.

use std::any::{Any, TypeId};

use bytes::Bytes;

use super::{Message, Meta, PassedObjects};
use crate::{
    codec::{
        EncodeError,
        schema::{Described, SentSchema, Serializable},
    },
    lane::RecordWriter,
    wire::Flags,
};

/// The content of a [`Message`].
pub(crate) enum Content {
    /// The bytes of the message are the concatenation of `pieces`.
    Encoded { pieces: Vec<Bytes>, encoding: Encoding },
    /// The application's value, which no lane has encoded yet.
    Value(Box<dyn ErasedValue>),
}

/// What is known about the type of an encoded message, which its next receiver compares with its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    /// Postcard, of an unknown type. A receiver reports such a message as undecodable.
    Unknown,
    /// Postcard, of a type that this process sends.
    Typed(TypeId),
    /// The bytes begin with their schema.
    SelfDescribing,
}

/// The value of a message, without its type.
pub(crate) trait Encodable: Serializable {
    /// Identifies the type.
    fn sent_type(&self) -> TypeId;
    /// Appends the value to a lane with postcard, and returns its shape. `schema` is that of its type.
    fn encode_into(
        &self,
        writer: &mut RecordWriter<'_>,
        schema: &SentSchema,
    ) -> Result<u64, EncodeError>;
}

/// Information about a value that was encoded into a lane.
pub(crate) struct Encoded {
    /// Values with the same shape need the same part of the schema.
    pub(crate) shape: u64,
    /// Objects in the value that learn the outcome of its message. `None` if there are none.
    pub(crate) passed: Option<Box<PassedObjects>>,
}

/// A value of unknown type that has not been encoded yet.
pub(crate) trait ErasedValue: Send {
    /// The value itself.
    fn value(&self) -> &dyn Encodable;
    /// Encodes the value into a lane. `schema` is that of its type.
    fn encode(
        &self,
        writer: &mut RecordWriter<'_>,
        schema: &SentSchema,
    ) -> Result<Encoded, EncodeError>;
    /// How many bytes of the type's schema a receiver must know to read the value, whose shape is `shape`.
    fn log_len_for(&self, shape: u64) -> Result<usize, EncodeError>;
    /// Encodes the value behind its schema, and with names if its type needs them. Returns the
    /// [objects](Encoded::passed) in it.
    fn encode_described(
        &self,
        writer: &mut RecordWriter<'_>,
    ) -> Result<Option<Box<PassedObjects>>, EncodeError>;
    /// The encoded size of the value in bytes, as it is counted in an inbox.
    fn size(&self) -> u64;
    /// Makes a queue of this value alone, for a receiver in this process.
    fn into_queue(self: Box<Self>, flags: Flags, meta: Option<Box<Meta>>) -> Box<dyn ErasedQueue>;
}

/// A queue of values whose type only the sender and the receiver know.
pub(crate) trait ErasedQueue: Any + Send {
    /// Turns the values into messages that any lane can take.
    fn into_messages(self: Box<Self>) -> Vec<Message>;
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
    /// The metadata of the first value.
    fn meta(&self) -> Option<&Meta>;
}

impl Content {
    /// Whether the bytes of the message begin with its schema.
    pub(crate) fn begins_with_schema(&self) -> bool {
        matches!(self, Self::Encoded { encoding: Encoding::SelfDescribing, .. })
    }

    /// Returns the encoded message with its schema. `None` if that is not known, or if the value cannot be encoded.
    pub(crate) fn describe(&self) -> Option<Described> {
        let (message, encoding) = match self {
            Self::Value(value) => return value.value().describe(),
            Self::Encoded { pieces, encoding } => (pieces.concat(), encoding),
        };

        match encoding {
            Encoding::Typed(of) => Some(SentSchema::find(*of)?.describe(message)),
            Encoding::SelfDescribing => Described::split(&message),
            Encoding::Unknown => None,
        }
    }

    /// Puts the schema in front of an encoded message, if it is known.
    pub(crate) fn prepend_schema(&mut self) {
        if let Self::Encoded { pieces, encoding } = self
            && let Some(schema) = encoding.prefix()
        {
            pieces.insert(0, schema);
            *encoding = Encoding::SelfDescribing;
        }
    }

    /// Copies the message if it is in one piece. That piece may be a small part of a frame, and would keep the whole
    /// frame in memory.
    pub(crate) fn unshare(&mut self) {
        if let Self::Encoded { pieces, .. } = self
            && let [piece] = &mut pieces[..]
        {
            *piece = Bytes::copy_from_slice(piece);
        }
    }
}

impl Encoding {
    /// Returns what must precede the bytes to make them self-describing. `None` if they already are, or if the schema
    /// is not known.
    pub(crate) fn prefix(&self) -> Option<Bytes> {
        match self {
            Self::Typed(of) => SentSchema::find(*of).map(|schema| schema.prefix().into()),
            Self::Unknown | Self::SelfDescribing => None,
        }
    }
}
