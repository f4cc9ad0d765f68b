//! Schema evolution: lets a receiver decode messages whose type differs from its own, as it could with JSON.
//!
//! postcard writes no field names. The sending process therefore learns the *schema* of a type from the values that it
//! sends, and announces it on the lane (the ordered stream from one sending node to one receiver). A schema is a list
//! of types that refer to each other by index. A part that has not appeared in any value yet, such as the content of an
//! option that was always `None`, is announced when it first occurs.
//!
//! The receiver decodes the first messages using the schema. If that takes the same path through the receiver's type as
//! plain postcard does, it decodes later messages with that path using plain postcard.
//!
//! Some types, such as those with `#[serde(flatten)]`, vary their serde calls in ways that postcard cannot represent.
//! Their messages use the self-describing [names] encoding.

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
mod text_form;

use serde::{Deserialize, Serialize};

pub(crate) use self::{
    known::{MAX_SCHEMA_BYTES, Schema},
    message_type::{ByteCount, ByteSink, DecodeSlot, Serializable},
    received::{InlineSchema, ReceivedType, decode_described, split_described},
    sent::{Described, SentSchema, named_prefix},
};
pub use self::{
    read::Misfit,
    received::SenderSchema,
    recorded::{received_as, record, replay},
    stored::{NotStorable, StoredMessage},
};

/// The index of a type in a schema.
type Id = u32;

/// The index of the type of the whole message.
const MESSAGE_TYPE: Id = 0;

/// The maximum number of types in a schema.
const MAX_SCHEMA_NODES: usize = 4096;

/// The kind of a primitive value.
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
    /// All kinds, indexed by their tag in the [names] encoding.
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

/// One type in a schema, which is a graph of these nodes. A part that has not appeared in any value yet is `Unknown` or
/// absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Node {
    Unknown,
    Leaf(Leaf),
    /// The type of the content, once a value was `Some`.
    Option(Option<Id>),
    Newtype(Id),
    /// The type of the elements, once a list had any.
    List(Option<Id>),
    /// The types of the keys and of the values, once a map had an entry.
    Map(Option<(Id, Id)>),
    Tuple(Vec<Id>),
    /// The name of the struct, and the name and type of each field.
    Struct(String, Vec<(String, Id)>),
    /// The variants that have occurred so far.
    Enum(Vec<Variant>),
    /// The value uses the self-describing [names] encoding.
    Named,
}

/// A variant of an enum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Variant {
    /// The index of the variant in the sender's enum, which is what postcard writes.
    number: u32,
    name: String,
    /// The type of the content: a unit, a tuple, a struct, or the one value of a newtype variant.
    content: Id,
}
