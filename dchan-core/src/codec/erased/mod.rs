//! Type erasure for the deserializers that are off the hot path.
//!
//! The compiler generates a `Deserialize` implementation once for each deserializer, and its visitors once for each
//! kind of list or map that a deserializer offers. For the [schema reader](super::schema), that would be thousands of
//! functions for each message type, in the user's crate. This module puts trait objects between the two sides:
//! [`typed`] is compiled once for each message type, and [`source`] once for each deserializer, in this crate.
//!
//! One value crosses the boundary like this:
//!
//! 1. The message type calls a method of `Deserializer` on an [`Erased`], which names that method as a [`Wanted`].
//! 2. The [`Source`] calls that method on the real deserializer, with a [`Bridge`] as the visitor.
//! 3. The bridge names the method of `Visitor` that the deserializer has called as a [`Found`].
//! 4. The [`Sink`] calls that method on the real visitor. A trait object cannot return a value of the visitor's type,
//!    so the sink stores the value, and the method of step 1 takes it from there.
//!
//! The crate `erased-serde` cannot do this job, as it hides which variant a type has chosen, and the [`Path`] needs
//! that.

mod source;
mod typed;

use std::{
    cell::{Cell, RefCell},
    fmt,
};

pub(super) use self::{source::deserialize, typed::Target};
use super::{Misfit, path::Path};

/// The state that both sides share while they decode one message. The *path* is a hash of the deserialize calls that
/// the message type makes.
pub(super) struct Walk {
    /// The path through the receiver's type so far.
    pub(super) path: RefCell<Path<'static>>,
    /// Whether the path will show the variant that the type is about to choose. It does if the type identifies its
    /// variants by an enum, as derived code does.
    pub(super) shows_variant: Cell<bool>,
}

impl Walk {
    /// Begins a message. See [`Path::new`] for `type_key`.
    pub(super) fn new(type_key: u64) -> Self {
        Self { path: RefCell::new(Path::new(None, type_key)), shows_variant: Cell::new(false) }
    }
}

/// An erased [`DeserializeSeed`](serde::de::DeserializeSeed), which stores the value that it decodes.
pub(super) trait Seed<'de> {
    fn deserialize(&mut self, from: Erased<'_, dyn Source<'de> + '_>) -> Result<(), Misfit>;
}

/// A [`Seed`] whose value borrows nothing from the message.
pub(super) trait OwnedSeed {
    /// Returns the seed for a message of any lifetime.
    fn lend<'de>(&mut self) -> &mut dyn Seed<'de>;
}

/// An erased [`Visitor`](serde::de::Visitor), which stores the value that it makes.
trait Sink<'de> {
    fn visit(&mut self, found: Found<'_, 'de>) -> Result<(), Misfit>;
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result;
}

/// An erased [`Deserializer`](serde::Deserializer).
pub(super) trait Source<'de> {
    fn read(&mut self, wanted: Wanted, visitor: Bridge<'_, 'de>) -> Result<(), Misfit>;
    fn is_human_readable(&self) -> bool;
}

/// An erased [`SeqAccess`](serde::de::SeqAccess).
trait Items<'de> {
    /// Decodes the next element into `seed`, and returns whether there was one.
    fn next(&mut self, seed: SeedBridge<'_, 'de>) -> Result<bool, Misfit>;
    fn size_hint(&self) -> Option<usize>;
}

/// An erased [`MapAccess`](serde::de::MapAccess).
trait Entries<'de> {
    /// Decodes the next key into `seed`, and returns whether there was one.
    fn next_key(&mut self, seed: SeedBridge<'_, 'de>) -> Result<bool, Misfit>;
    fn next_value(&mut self, seed: SeedBridge<'_, 'de>) -> Result<(), Misfit>;
    fn size_hint(&self) -> Option<usize>;
}

/// An erased [`EnumAccess`](serde::de::EnumAccess), and after `choose` its [`VariantAccess`](serde::de::VariantAccess).
trait Variant<'de> {
    fn choose(&mut self, seed: SeedBridge<'_, 'de>) -> Result<(), Misfit>;
    fn content(&mut self, content: Content<'_, 'de>) -> Result<(), Misfit>;
}

/// One of the trait objects above, as the message type sees it: it implements the corresponding trait of serde.
pub(super) struct Erased<'a, I: ?Sized> {
    inner: &'a mut I,
    walk: &'a Walk,
}

/// A [`Sink`] as the deserializer sees it.
pub(super) struct Bridge<'a, 'de> {
    sink: &'a mut dyn Sink<'de>,
    walk: &'a Walk,
}

/// A [`Seed`] as the deserializer sees it.
struct SeedBridge<'a, 'de> {
    seed: &'a mut dyn Seed<'de>,
    walk: &'a Walk,
}

/// The method of `Deserializer` that a type calls.
#[derive(Clone, Copy)]
pub(super) enum Wanted {
    Any,
    IgnoredAny,
    Identifier,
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
    String,
    Bytes,
    ByteBuf,
    Option,
    Unit,
    Seq,
    Map,
    UnitStruct(&'static str),
    Newtype(&'static str),
    Tuple(usize),
    TupleStruct(&'static str, usize),
    Struct(&'static str, &'static [&'static str]),
    Enum(&'static str, &'static [&'static str]),
}

/// The method of `Visitor` that a deserializer calls.
enum Found<'a, 'de> {
    Bool(bool),
    I8(i8),
    I16(i16),
    I32(i32),
    I64(i64),
    I128(i128),
    U8(u8),
    U16(u16),
    U32(u32),
    U64(u64),
    U128(u128),
    F32(f32),
    F64(f64),
    Char(char),
    Str(&'de str),
    /// A string that is not borrowed from the message, such as the text form of a uuid.
    TextForm(&'a str),
    Bytes(&'de [u8]),
    None,
    Unit,
    Some(Erased<'a, dyn Source<'de> + 'a>),
    Newtype(Erased<'a, dyn Source<'de> + 'a>),
    Seq(Erased<'a, dyn Items<'de> + 'a>),
    Map(Erased<'a, dyn Entries<'de> + 'a>),
    Enum(Erased<'a, dyn Variant<'de> + 'a>),
}

/// The method of `VariantAccess` that a type calls.
enum Content<'a, 'de> {
    Unit,
    Newtype(SeedBridge<'a, 'de>),
    Tuple(usize, Bridge<'a, 'de>),
    Struct(&'static [&'static str], Bridge<'a, 'de>),
}

/// The error for a seed, visitor or deserializer that is used twice, or not at all. serde's traits prevent that by
/// taking `self` by value. Trait objects cannot, so this module checks it at run time.
#[cold]
fn out_of_turn() -> Misfit {
    serde::de::Error::custom("its parts were read out of turn")
}
