//! The message type's side of the erasure: serde's traits for the trait objects.
//!
//! Every function here is compiled for each type in each message, so they avoid closures and the generic methods of
//! `Option` and `Result`.
//!
//! Each method works in the same way. It puts the type's seed or visitor into a `Slot` on its stack, and passes that
//! slot to the deserializer as a trait object. The deserializer calls back into the slot, which runs the seed or
//! visitor and stores the value. The method then takes the value out of the slot.

use std::{
    fmt,
    marker::PhantomData,
    mem::{Discriminant, replace},
};

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::{
    Bridge, Content, Entries, Erased, Found, Items, OwnedSeed, Seed, SeedBridge, Sink, Source,
    Variant, Wanted, out_of_turn,
};
use crate::codec::Misfit;

/// The [`Seed`] for a whole message.
pub(in crate::codec) struct Target<T>(Slot<PhantomData<T>, T>);

impl<T: DeserializeOwned> Target<T> {
    pub(in crate::codec) fn new() -> Self {
        Self(Slot::Before(PhantomData))
    }

    /// Returns the seed to decode the message into. It can be used once.
    pub(in crate::codec) fn seed(&mut self) -> &mut dyn OwnedSeed {
        &mut self.0
    }

    /// Returns the value that was decoded into the seed. Fails if there is none.
    pub(in crate::codec) fn into_value(self) -> Result<T, Misfit> {
        self.0.into_value(Ok(()))
    }
}

/// A seed or a visitor, and after its use the value that it has made.
enum Slot<I, O> {
    /// The seed or visitor is still unused.
    Before(I),
    /// The seed or visitor is running, or has failed.
    Busy,
    /// The value is made.
    After(O),
}

impl<I, O> Slot<I, O> {
    /// Keeps the value that the seed or visitor has made, or passes on its error.
    #[expect(clippy::question_mark, reason = "`?` calls generic methods of `Result`")]
    fn store(&mut self, made: Result<O, Misfit>) -> Result<(), Misfit> {
        match made {
            Ok(value) => *self = Self::After(value),
            Err(why) => return Err(why),
        }
        Ok(())
    }

    /// Returns the value, unless the deserializer has failed, which it may also do after the value was made.
    fn into_value(self, read: Result<(), Misfit>) -> Result<O, Misfit> {
        match (read, self) {
            (Ok(()), Self::After(value)) => Ok(value),
            (Ok(()), _) => Err(out_of_turn()),
            (Err(why), _) => Err(why),
        }
    }

    /// Returns the next element of a list or map, if the deserializer has found one.
    fn into_next(self, has_next: Result<bool, Misfit>) -> Result<Option<O>, Misfit> {
        match (has_next, self) {
            (Ok(true), Self::After(value)) => Ok(Some(value)),
            (Ok(true), _) => Err(out_of_turn()),
            (Ok(false), _) => Ok(None),
            (Err(why), _) => Err(why),
        }
    }
}

impl<'de, S: DeserializeSeed<'de>> Seed<'de> for Slot<S, S::Value> {
    fn deserialize(&mut self, from: Erased<'_, dyn Source<'de> + '_>) -> Result<(), Misfit> {
        let Self::Before(seed) = replace(self, Self::Busy) else {
            return Err(out_of_turn());
        };
        let made = seed.deserialize(from);
        self.store(made)
    }
}

impl<T: DeserializeOwned> OwnedSeed for Slot<PhantomData<T>, T> {
    fn lend<'de>(&mut self) -> &mut dyn Seed<'de> {
        self
    }
}

impl<'de, V: Visitor<'de>> Sink<'de> for Slot<V, V::Value> {
    fn visit(&mut self, found: Found<'_, 'de>) -> Result<(), Misfit> {
        let Self::Before(visitor) = replace(self, Self::Busy) else {
            return Err(out_of_turn());
        };

        let made = match found {
            Found::Bool(value) => visitor.visit_bool(value),
            Found::I8(value) => visitor.visit_i8(value),
            Found::I16(value) => visitor.visit_i16(value),
            Found::I32(value) => visitor.visit_i32(value),
            Found::I64(value) => visitor.visit_i64(value),
            Found::I128(value) => visitor.visit_i128(value),
            Found::U8(value) => visitor.visit_u8(value),
            Found::U16(value) => visitor.visit_u16(value),
            Found::U32(value) => visitor.visit_u32(value),
            Found::U64(value) => visitor.visit_u64(value),
            Found::U128(value) => visitor.visit_u128(value),
            Found::F32(value) => visitor.visit_f32(value),
            Found::F64(value) => visitor.visit_f64(value),
            Found::Char(value) => visitor.visit_char(value),
            Found::Str(value) => visitor.visit_borrowed_str(value),
            Found::TextForm(value) => visitor.visit_str(value),
            Found::Bytes(value) => visitor.visit_borrowed_bytes(value),
            Found::None => visitor.visit_none(),
            Found::Unit => visitor.visit_unit(),
            Found::Some(from) => visitor.visit_some(from),
            Found::Newtype(from) => visitor.visit_newtype_struct(from),
            Found::Seq(items) => visitor.visit_seq(items),
            Found::Map(entries) => visitor.visit_map(entries),
            Found::Enum(variants) => visitor.visit_enum(variants),
        };
        self.store(made)
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Before(visitor) => visitor.expecting(f),
            Self::Busy | Self::After(_) => f.write_str("no more values"),
        }
    }
}

/// Implements the methods of `Deserializer`, each with the [`Wanted`] that names it. The rules with `@` build that
/// `Wanted`, without and with arguments.
macro_rules! wants {
    ($($name:ident($($arg:ident: $type:ty),*) => $wanted:ident;)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, $($arg: $type,)* visitor: V) -> Result<V::Value, Misfit> {
                let mut slot = Slot::Before(visitor);
                let visitor = Bridge { sink: &mut slot, walk: self.walk };
                let read = self.inner.read(wants!(@ $wanted $($arg)*), visitor);
                slot.into_value(read)
            }
        )*
    };
    (@ $wanted:ident) => { Wanted::$wanted };
    (@ $wanted:ident $($arg:ident)+) => { Wanted::$wanted($($arg),+) };
}

impl<'de> Deserializer<'de> for Erased<'_, dyn Source<'de> + '_> {
    type Error = Misfit;

    wants! {
        deserialize_any() => Any;
        deserialize_ignored_any() => IgnoredAny;
        deserialize_identifier() => Identifier;
        deserialize_bool() => Bool;
        deserialize_i8() => I8;
        deserialize_i16() => I16;
        deserialize_i32() => I32;
        deserialize_i64() => I64;
        deserialize_i128() => I128;
        deserialize_u8() => U8;
        deserialize_u16() => U16;
        deserialize_u32() => U32;
        deserialize_u64() => U64;
        deserialize_u128() => U128;
        deserialize_f32() => F32;
        deserialize_f64() => F64;
        deserialize_char() => Char;
        deserialize_str() => Str;
        deserialize_string() => String;
        deserialize_bytes() => Bytes;
        deserialize_byte_buf() => ByteBuf;
        deserialize_option() => Option;
        deserialize_unit() => Unit;
        deserialize_seq() => Seq;
        deserialize_map() => Map;
        deserialize_unit_struct(name: &'static str) => UnitStruct;
        deserialize_newtype_struct(name: &'static str) => Newtype;
        deserialize_tuple(len: usize) => Tuple;
        deserialize_tuple_struct(name: &'static str, len: usize) => TupleStruct;
        deserialize_struct(name: &'static str, fields: &'static [&'static str]) => Struct;
        deserialize_enum(name: &'static str, variants: &'static [&'static str]) => Enum;
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

impl<'de> SeqAccess<'de> for Erased<'_, dyn Items<'de> + '_> {
    type Error = Misfit;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Misfit> {
        let mut slot = Slot::Before(seed);
        let has_next = self.inner.next(SeedBridge { seed: &mut slot, walk: self.walk });
        slot.into_next(has_next)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de> MapAccess<'de> for Erased<'_, dyn Entries<'de> + '_> {
    type Error = Misfit;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Misfit> {
        let mut slot = Slot::Before(seed);
        let has_next = self.inner.next_key(SeedBridge { seed: &mut slot, walk: self.walk });
        slot.into_next(has_next)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Misfit> {
        let mut slot = Slot::Before(seed);
        let read = self.inner.next_value(SeedBridge { seed: &mut slot, walk: self.walk });
        slot.into_value(read)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de> EnumAccess<'de> for Erased<'_, dyn Variant<'de> + '_> {
    type Error = Misfit;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Misfit> {
        let walk = self.walk;
        // `S::Value` is the type by which the message type identifies its variants. `add_chosen` below hashes its
        // discriminant into the path, which tells variants apart only if it is an enum. The `Discriminant` of any other
        // type has one byte. The flag is set first, because the schema reader looks at it during `choose`.
        let identifier_is_enum = size_of::<Discriminant<S::Value>>() > 1;
        walk.shows_variant.set(identifier_is_enum);

        let mut slot = Slot::Before(seed);
        let read = self.inner.choose(SeedBridge { seed: &mut slot, walk });
        let chosen = slot.into_value(read)?;

        walk.path.borrow_mut().add_chosen(&chosen);
        Ok((chosen, self))
    }
}

impl<'de> VariantAccess<'de> for Erased<'_, dyn Variant<'de> + '_> {
    type Error = Misfit;

    fn unit_variant(self) -> Result<(), Misfit> {
        self.inner.content(Content::Unit)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Misfit> {
        let mut slot = Slot::Before(seed);
        let seed = SeedBridge { seed: &mut slot, walk: self.walk };
        let read = self.inner.content(Content::Newtype(seed));
        slot.into_value(read)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Misfit> {
        let mut slot = Slot::Before(visitor);
        let visitor = Bridge { sink: &mut slot, walk: self.walk };
        let read = self.inner.content(Content::Tuple(len, visitor));
        slot.into_value(read)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let mut slot = Slot::Before(visitor);
        let visitor = Bridge { sink: &mut slot, walk: self.walk };
        let read = self.inner.content(Content::Struct(fields, visitor));
        slot.into_value(read)
    }
}
