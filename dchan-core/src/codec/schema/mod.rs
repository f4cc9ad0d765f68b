//! Lets a receiver read messages of a type that differs from its own, as with JSON.
//!
//! postcard writes no names. So the sending process learns the *schema* of a type from the values that it sends, and
//! announces it in the lane: a list of types, which refer to each other by their places in it. What no value has shown
//! yet, such as the content of an option that was always empty, is announced when it first occurs. A receiver reads the
//! first messages by their schema. Where that takes the same path through the receiver's type as postcard alone, postcard
//! reads later messages.
//!
//! The calls of some types vary in ways that postcard cannot tell, as with `#[serde(flatten)]`. Their messages are
//! written with [names] and kinds.

mod enclose;
mod known;
mod learn;
mod message_type;
pub(crate) mod names;
mod read;
mod received;
mod recorded;
mod sent;
mod stored;
#[cfg(test)]
mod tests;
mod to_trace;

use serde::{Deserialize, Serialize};

pub(crate) use self::{
    known::{MOST_LOG, Schema},
    message_type::{ByteCount, ByteSink, DecodeSlot, Serializable},
    received::{
        DescribedType, Readable, ReceivedType, decode_by, decode_described, split_described,
    },
    sent::{Described, SentSchema, named_prefix},
};
pub use self::{
    read::Misfit,
    recorded::{received_as, record, replay},
    stored::{NotStorable, StoredMessage},
};

/// The place of a type in a schema.
type Id = u32;

/// The most types in a schema.
const MOST_NODES: usize = 4096;

/// A plain value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[repr(u8)]
pub(super) enum Leaf {
    Unit = 0,
    Bool,
    I8,
    I16,
    I32,
    I64,
    I128,
    U8,
    U16,
    U32,
    U64,
    U128,
    F32,
    F64,
    Char,
    Str,
    Bytes,
}

impl Leaf {
    const ALL: [Self; 17] = [
        Self::Unit,
        Self::Bool,
        Self::I8,
        Self::I16,
        Self::I32,
        Self::I64,
        Self::I128,
        Self::U8,
        Self::U16,
        Self::U32,
        Self::U64,
        Self::U128,
        Self::F32,
        Self::F64,
        Self::Char,
        Self::Str,
        Self::Bytes,
    ];
}

/// One type of a schema. A part that no value has shown so far is `Unknown`, or missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Node {
    Unknown,
    Leaf(Leaf),
    Option(Option<Id>),
    Newtype(Id),
    List(Option<Id>),
    Map(Option<(Id, Id)>),
    Tuple(Vec<Id>),
    Struct(String, Vec<(String, Id)>),
    Enum(Vec<Variant>),
    /// The value is written with [names].
    Named,
}

/// A variant of an enum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Variant {
    number: u32,
    name: String,
    content: Id,
}
