//! Computes the path of a message that is decoded with its schema, in the same way as plain postcard decoding does.
//! This module is unrelated to type traces.

use std::{cell::Cell, fmt};

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use crate::codec::{
    MAX_PREALLOCATED_ELEMENTS,
    path::{Path, Step},
    shape::Sequence,
};

/// Wraps a serde deserializer, visitor or accessor. Limits the nesting depth of the receiver's type and computes the
/// path.
pub(super) struct Traced<'a, I> {
    inner: I,
    /// How many more levels may be nested.
    depth: &'a Cell<u32>,
    path: &'a Cell<Path>,
    /// The value is a list or a map, whose length does not matter for the path.
    is_list: bool,
}

/// The elements of a list or map, or the fields of a struct.
struct Parts<'a, I> {
    of: Traced<'a, I>,
    paths: Sequence,
}

impl<'a, I> Traced<'a, I> {
    pub(super) fn new(inner: I, depth: &'a Cell<u32>, path: &'a Cell<Path>) -> Self {
        Self { inner, depth, path, is_list: false }
    }

    /// Wraps another part.
    fn with<J>(&self, inner: J) -> Traced<'a, J> {
        Traced::new(inner, self.depth, self.path)
    }

    fn add(&self, add: impl FnOnce(&mut Path)) {
        let mut path = self.path.get();
        add(&mut path);
        self.path.set(path);
    }

    /// Reads the parts of a value. Each list element gets its own path.
    fn parts<J, R, E>(
        &self,
        inner: J,
        visit: impl FnOnce(&mut Parts<'a, J>) -> Result<R, E>,
    ) -> Result<R, E> {
        let of = Traced { is_list: self.is_list, ..self.with(inner) };
        let mut parts = Parts { of, paths: Sequence::default() };
        if !self.is_list {
            return visit(&mut parts);
        }
        let outer = self.path.replace(Path::START);
        let value = visit(&mut parts)?;
        self.path.set(outer);
        self.add(|path| path.add_elements(&parts.paths));
        Ok(value)
    }
}

impl<I> Parts<'_, I> {
    /// Ends an element of a list.
    fn end_element(&mut self) {
        if self.of.is_list {
            self.paths.add(self.of.path.replace(Path::START).get());
        }
    }
}

macro_rules! flat {
    ($($name:ident $step:ident)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
                self.add(|path| path.add(Step::$step));
                self.inner.$name(visitor)
            }
        )*
    };
}

macro_rules! nested {
    ($($name:ident($($arg:ident: $type:ty),*) |$path:ident| $add:expr, $is_list:literal;)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, $($arg: $type,)* visitor: V) -> Result<V::Value, D::Error> {
                self.add(|$path| $add);
                let outer = self.depth.get();
                let inner = outer.checked_sub(1);
                self.depth.set(inner.ok_or_else(|| D::Error::custom("nested too deeply"))?);
                let visitor = Traced { is_list: $is_list, ..self.with(visitor) };
                let value = self.inner.$name($($arg,)* visitor);
                self.depth.set(outer);
                value
            }
        )*
    };
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Traced<'_, D> {
    type Error = D::Error;

    flat! {
        deserialize_bool Bool deserialize_i8 I8 deserialize_i16 I16 deserialize_i32 I32
        deserialize_i64 I64 deserialize_i128 I128 deserialize_u8 U8 deserialize_u16 U16
        deserialize_u32 U32 deserialize_u64 U64 deserialize_u128 U128 deserialize_f32 F32
        deserialize_f64 F64 deserialize_char Char deserialize_str Str deserialize_string String
        deserialize_bytes Bytes deserialize_byte_buf ByteBuf deserialize_unit Unit
    }

    nested! {
        deserialize_any() |_path| {}, false;
        deserialize_ignored_any() |_path| {}, false;
        deserialize_option() |_path| {}, false;
        deserialize_seq() |path| path.add(Step::List), true;
        deserialize_map() |path| path.add(Step::Map), true;
        deserialize_newtype_struct(name: &'static str) |path| path.add(Step::Newtype), false;
        deserialize_tuple(len: usize) |path| path.add_fields(Step::Tuple, len), false;
        deserialize_tuple_struct(name: &'static str, len: usize)
            |path| path.add_fields(Step::Tuple, len), false;
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
            |path| path.add_struct(name, fields.len()), false;
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
            |path| path.add(Step::Enum), false;
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.add(|path| path.add(Step::Unit));
        self.inner.deserialize_unit_struct(name, visitor)
    }

    /// Not part of the path, because plain postcard does not support this call.
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_identifier(visitor)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

macro_rules! visits {
    ($($name:ident($type:ty))*) => {
        $(
            fn $name<E: Error>(self, value: $type) -> Result<V::Value, E> {
                self.inner.$name(value)
            }
        )*
    };
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Traced<'_, V> {
    type Value = V::Value;

    visits! {
        visit_bool(bool) visit_i8(i8) visit_i16(i16) visit_i32(i32) visit_i64(i64) visit_i128(i128)
        visit_u8(u8) visit_u16(u16) visit_u32(u32) visit_u64(u64) visit_u128(u128) visit_f32(f32)
        visit_f64(f64) visit_char(char) visit_str(&str) visit_borrowed_str(&'de str)
        visit_string(String) visit_bytes(&[u8]) visit_borrowed_bytes(&'de [u8])
        visit_byte_buf(Vec<u8>)
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.add(|path| path.add(Step::None));
        self.inner.visit_none()
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, some: D) -> Result<V::Value, D::Error> {
        self.add(|path| path.add(Step::Some));
        let some = self.with(some);
        self.inner.visit_some(some)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, of: D) -> Result<V::Value, D::Error> {
        let of = self.with(of);
        self.inner.visit_newtype_struct(of)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<V::Value, A::Error> {
        let Self { inner, depth, path, is_list } = self;
        let outer = Traced { inner: (), depth, path, is_list };
        outer.parts(seq, |parts| inner.visit_seq(parts))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<V::Value, A::Error> {
        let Self { inner, depth, path, is_list } = self;
        let outer = Traced { inner: (), depth, path, is_list };
        outer.parts(map, |parts| inner.visit_map(parts))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, of: A) -> Result<V::Value, A::Error> {
        let of = self.with(of);
        self.inner.visit_enum(of)
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Traced<'_, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<T::Value, D::Error> {
        let from = self.with(from);
        self.inner.deserialize(from)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Parts<'_, A> {
    type Error = A::Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, A::Error> {
        let seed = self.of.with(seed);
        let next = self.of.inner.next_element_seed(seed)?;
        if next.is_some() {
            self.end_element();
        }
        Ok(next)
    }

    /// Limited, as some types allocate memory for all announced elements.
    fn size_hint(&self) -> Option<usize> {
        self.of
            .inner
            .size_hint()
            .map(|announced| announced.min(MAX_PREALLOCATED_ELEMENTS))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Parts<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        let seed = self.of.with(seed);
        self.of.inner.next_key_seed(seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, A::Error> {
        let seed = self.of.with(seed);
        let value = self.of.inner.next_value_seed(seed)?;
        self.end_element();
        Ok(value)
    }

    /// Limited, as some types allocate memory for all announced entries.
    fn size_hint(&self) -> Option<usize> {
        self.of
            .inner
            .size_hint()
            .map(|announced| announced.min(MAX_PREALLOCATED_ELEMENTS))
    }
}

impl<'de, 'a, A: EnumAccess<'de>> EnumAccess<'de> for Traced<'a, A> {
    type Error = A::Error;
    type Variant = Traced<'a, A::Variant>;

    fn variant_seed<T: DeserializeSeed<'de>>(
        self,
        seed: T,
    ) -> Result<(T::Value, Self::Variant), A::Error> {
        let outer = self.with(());
        let (chosen, variant) = self.inner.variant_seed(seed)?;
        Ok((chosen, outer.with(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Traced<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.add(|path| path.add(Step::UnitVariant));
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, A::Error> {
        self.add(|path| path.add(Step::NewtypeVariant));
        let seed = self.with(seed);
        self.inner.newtype_variant_seed(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        self.add(|path| path.add_fields(Step::Tuple, len));
        let visitor = self.with(visitor);
        self.inner.tuple_variant(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.add(|path| path.add_fields(Step::Struct, fields.len()));
        let visitor = self.with(visitor);
        self.inner.struct_variant(fields, visitor)
    }
}
