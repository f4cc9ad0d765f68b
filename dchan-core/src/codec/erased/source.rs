//! The deserializer's side of the erasure: trait objects for its parts, and a visitor that forwards to the message
//! type.
//!
//! Errors cross the boundary as their text, which is all that a [`Misfit`] has.

use std::{fmt, mem::replace};

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{
    Bridge, Content, Entries, Erased, Found, Items, OwnedSeed, SeedBridge, Source, Variant, Walk,
    Wanted, out_of_turn,
};
use crate::codec::Misfit;

/// Decodes a value from a deserializer into `seed`. The deserializer must lend texts and bytes for `'de`.
pub(in crate::codec) fn deserialize<'de, D: Deserializer<'de>>(
    seed: &mut dyn OwnedSeed,
    from: D,
    walk: &Walk,
) -> Result<(), D::Error> {
    SeedBridge { seed: seed.lend(), walk }.deserialize(from)
}

impl<'de> DeserializeSeed<'de> for SeedBridge<'_, 'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        let from = Erased::<dyn Source<'de>> { inner: &mut Some(from), walk: self.walk };
        self.seed.deserialize(from).map_err(Error::custom)
    }
}

/// A deserializer is consumed by its use, so it is kept in an `Option` from which `read` can take it.
impl<'de, D: Deserializer<'de>> Source<'de> for Option<D> {
    fn read(&mut self, wanted: Wanted, visitor: Bridge<'_, 'de>) -> Result<(), Misfit> {
        let from = self.take().ok_or_else(out_of_turn)?;

        let read = match wanted {
            Wanted::Any => from.deserialize_any(visitor),
            Wanted::IgnoredAny => from.deserialize_ignored_any(visitor),
            Wanted::Identifier => from.deserialize_identifier(visitor),
            Wanted::Bool => from.deserialize_bool(visitor),
            Wanted::I8 => from.deserialize_i8(visitor),
            Wanted::I16 => from.deserialize_i16(visitor),
            Wanted::I32 => from.deserialize_i32(visitor),
            Wanted::I64 => from.deserialize_i64(visitor),
            Wanted::I128 => from.deserialize_i128(visitor),
            Wanted::U8 => from.deserialize_u8(visitor),
            Wanted::U16 => from.deserialize_u16(visitor),
            Wanted::U32 => from.deserialize_u32(visitor),
            Wanted::U64 => from.deserialize_u64(visitor),
            Wanted::U128 => from.deserialize_u128(visitor),
            Wanted::F32 => from.deserialize_f32(visitor),
            Wanted::F64 => from.deserialize_f64(visitor),
            Wanted::Char => from.deserialize_char(visitor),
            Wanted::Str => from.deserialize_str(visitor),
            Wanted::String => from.deserialize_string(visitor),
            Wanted::Bytes => from.deserialize_bytes(visitor),
            Wanted::ByteBuf => from.deserialize_byte_buf(visitor),
            Wanted::Option => from.deserialize_option(visitor),
            Wanted::Unit => from.deserialize_unit(visitor),
            Wanted::Seq => from.deserialize_seq(visitor),
            Wanted::Map => from.deserialize_map(visitor),
            Wanted::UnitStruct(name) => from.deserialize_unit_struct(name, visitor),
            Wanted::Newtype(name) => from.deserialize_newtype_struct(name, visitor),
            Wanted::Tuple(len) => from.deserialize_tuple(len, visitor),
            Wanted::TupleStruct(name, len) => from.deserialize_tuple_struct(name, len, visitor),
            Wanted::Struct(name, fields) => from.deserialize_struct(name, fields, visitor),
            Wanted::Enum(name, variants) => from.deserialize_enum(name, variants, visitor),
        };
        read.map_err(Error::custom)
    }

    fn is_human_readable(&self) -> bool {
        self.as_ref().is_some_and(D::is_human_readable)
    }
}

/// Implements the methods for primitive values, each with the [`Found`] that names it.
macro_rules! visits {
    ($($name:ident($type:ty) => $found:ident;)*) => {
        $(
            fn $name<E: Error>(self, value: $type) -> Result<(), E> {
                self.forward(Found::$found(value))
            }
        )*
    };
}

impl<'de> Bridge<'_, 'de> {
    /// Passes what the deserializer has found to the visitor of the message type.
    #[inline]
    fn forward<E: Error>(self, found: Found<'_, 'de>) -> Result<(), E> {
        self.sink.visit(found).map_err(E::custom)
    }
}

impl<'de> Visitor<'de> for Bridge<'_, 'de> {
    type Value = ();

    visits! {
        visit_bool(bool) => Bool;
        visit_i8(i8) => I8;
        visit_i16(i16) => I16;
        visit_i32(i32) => I32;
        visit_i64(i64) => I64;
        visit_i128(i128) => I128;
        visit_u8(u8) => U8;
        visit_u16(u16) => U16;
        visit_u32(u32) => U32;
        visit_u64(u64) => U64;
        visit_u128(u128) => U128;
        visit_f32(f32) => F32;
        visit_f64(f64) => F64;
        visit_char(char) => Char;
        visit_borrowed_str(&'de str) => Str;
        visit_str(&str) => TextForm;
        visit_borrowed_bytes(&'de [u8]) => Bytes;
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sink.expecting(f)
    }

    fn visit_none<E: Error>(self) -> Result<(), E> {
        self.forward(Found::None)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.forward(Found::Unit)
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        let walk = self.walk;
        self.forward(Found::Some(Erased { inner: &mut Some(from), walk }))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        let walk = self.walk;
        self.forward(Found::Newtype(Erased { inner: &mut Some(from), walk }))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let walk = self.walk;
        self.forward(Found::Seq(Erased { inner: &mut items, walk }))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let walk = self.walk;
        self.forward(Found::Map(Erased { inner: &mut entries, walk }))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variants: A) -> Result<(), A::Error> {
        let walk = self.walk;
        self.forward(Found::Enum(Erased { inner: &mut Choice::Open(variants), walk }))
    }
}

impl<'de, A: SeqAccess<'de>> Items<'de> for A {
    fn next(&mut self, seed: SeedBridge<'_, 'de>) -> Result<bool, Misfit> {
        self.next_element_seed(seed).map(|next| next.is_some()).map_err(Error::custom)
    }

    fn size_hint(&self) -> Option<usize> {
        SeqAccess::size_hint(self)
    }
}

impl<'de, A: MapAccess<'de>> Entries<'de> for A {
    fn next_key(&mut self, seed: SeedBridge<'_, 'de>) -> Result<bool, Misfit> {
        self.next_key_seed(seed).map(|next| next.is_some()).map_err(Error::custom)
    }

    fn next_value(&mut self, seed: SeedBridge<'_, 'de>) -> Result<(), Misfit> {
        self.next_value_seed(seed).map_err(Error::custom)
    }

    fn size_hint(&self) -> Option<usize> {
        MapAccess::size_hint(self)
    }
}

/// How far an enum has been read.
enum Choice<'de, A: EnumAccess<'de>> {
    /// The variant is still to be chosen.
    Open(A),
    /// The variant is chosen, and its content comes next.
    Made(A::Variant),
    /// The content was read, or reading has failed.
    Ended,
}

impl<'de, A: EnumAccess<'de>> Variant<'de> for Choice<'de, A> {
    fn choose(&mut self, seed: SeedBridge<'_, 'de>) -> Result<(), Misfit> {
        let Self::Open(variants) = replace(self, Self::Ended) else {
            return Err(out_of_turn());
        };

        let ((), variant) = variants.variant_seed(seed).map_err(Misfit::custom)?;
        *self = Self::Made(variant);
        Ok(())
    }

    fn content(&mut self, content: Content<'_, 'de>) -> Result<(), Misfit> {
        let Self::Made(variant) = replace(self, Self::Ended) else {
            return Err(out_of_turn());
        };

        let read = match content {
            Content::Unit => variant.unit_variant(),
            Content::Newtype(seed) => variant.newtype_variant_seed(seed),
            Content::Tuple(len, visitor) => variant.tuple_variant(len, visitor),
            Content::Struct(fields, visitor) => variant.struct_variant(fields, visitor),
        };
        read.map_err(Error::custom)
    }
}
