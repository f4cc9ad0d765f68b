//! Computes the path of a message that is decoded with its schema, in the same way as plain postcard decoding does.
//!
//! The *path* is a hash of the deserialize calls that the receiver's type makes, and *plain postcard* is decoding
//! without the schema. Equal paths are a condition for decoding later messages with plain postcard, which then counts
//! as *verified*.
//!
//! Each serde trait hands out the next one: a deserializer takes a visitor, which gets an accessor, which takes a seed,
//! which gets a deserializer. [`Tracked`] wraps each of them in turn, and so sees every call at any depth. It must add
//! the same steps as `codec/de.rs`, or plain postcard would never be verified.

use std::{
    cell::{Cell, RefCell},
    fmt,
};

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use crate::codec::{
    MAX_PREALLOCATED_ELEMENTS,
    path::{Path, Step},
};

/// Wraps a serde deserializer, visitor or accessor. Limits the nesting depth of the receiver's type and computes the
/// path.
pub(super) struct Tracked<'a, I> {
    inner: I,
    /// How many more levels may be nested.
    depth: &'a Cell<u32>,
    path: &'a RefCell<Path<'static>>,
    /// The value is a list or a map, whose elements are branches.
    is_list: bool,
}

/// The elements of a list or map, or the fields of a struct.
struct Parts<'a, I> {
    access: Tracked<'a, I>,
    /// The steps of the last key, and of the last element or value. 0 before the first, and unused for a struct.
    last_key: u64,
    last_content: u64,
}

impl<'a, I> Tracked<'a, I> {
    pub(super) fn new(inner: I, depth: &'a Cell<u32>, path: &'a RefCell<Path<'static>>) -> Self {
        Self { inner, depth, path, is_list: false }
    }

    /// Wraps the next serde object, with the same depth and path.
    fn wrap<J>(&self, inner: J) -> Tracked<'a, J> {
        Tracked::new(inner, self.depth, self.path)
    }

    fn update_path(&self, update: impl FnOnce(&mut Path<'static>)) {
        update(&mut self.path.borrow_mut());
    }

    /// Reads the parts of a value.
    fn parts<J, R>(&self, inner: J, visit: impl FnOnce(&mut Parts<'a, J>) -> R) -> R {
        let access = Tracked { is_list: self.is_list, ..self.wrap(inner) };
        let mut parts = Parts { access, last_key: 0, last_content: 0 };
        if !self.is_list {
            return visit(&mut parts);
        }

        let outer = self.path.borrow_mut().enter();
        let value = visit(&mut parts);
        self.path.borrow_mut().leave(outer);
        value
    }
}

impl<I> Parts<'_, I> {
    /// Ends an element of a list or a value of a map.
    fn end_content(&mut self) {
        if self.access.is_list {
            self.access.path.borrow_mut().end_element(&mut self.last_content);
        }
    }
}

/// Reads the content of an option or enum, which is a branch.
fn branch<R>(path: &RefCell<Path<'static>>, visit: impl FnOnce() -> R) -> R {
    let outer = path.borrow_mut().enter();
    let value = visit();

    let mut path = path.borrow_mut();
    path.end_branch();
    path.leave(outer);
    value
}

/// Implements the methods for primitive values, each with the [`Step`] that it adds to the path.
macro_rules! primitives {
    ($($name:ident => $step:ident;)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
                self.update_path(|path| path.add(Step::$step));
                self.inner.$name(visitor)
            }
        )*
    };
}

/// Implements the methods for values that may contain others. Each row gives the method, what it adds to the path, and
/// whether the value is a list or a map.
macro_rules! nested {
    ($($name:ident($($arg:ident: $type:ty),*) |$path:ident| $add:expr, is_list: $is_list:literal;)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, $($arg: $type,)* visitor: V) -> Result<V::Value, D::Error> {
                self.update_path(|$path| $add);

                let outer_depth = self.depth.get();
                let Some(inner_depth) = outer_depth.checked_sub(1) else {
                    return Err(D::Error::custom("nested too deeply"));
                };
                self.depth.set(inner_depth);

                let visitor = Tracked { is_list: $is_list, ..self.wrap(visitor) };
                let value = self.inner.$name($($arg,)* visitor);
                self.depth.set(outer_depth);
                value
            }
        )*
    };
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Tracked<'_, D> {
    type Error = D::Error;

    primitives! {
        deserialize_bool => Bool;
        deserialize_i8 => I8;
        deserialize_i16 => I16;
        deserialize_i32 => I32;
        deserialize_i64 => I64;
        deserialize_i128 => I128;
        deserialize_u8 => U8;
        deserialize_u16 => U16;
        deserialize_u32 => U32;
        deserialize_u64 => U64;
        deserialize_u128 => U128;
        deserialize_f32 => F32;
        deserialize_f64 => F64;
        deserialize_char => Char;
        deserialize_str => Str;
        deserialize_string => String;
        deserialize_bytes => Bytes;
        deserialize_byte_buf => ByteBuf;
        deserialize_unit => Unit;
    }

    nested! {
        // Plain postcard does not support these two, so they have no step.
        deserialize_any() |_path| {}, is_list: false;
        deserialize_ignored_any() |_path| {}, is_list: false;
        deserialize_option() |path| path.add(Step::Option), is_list: false;
        deserialize_seq() |path| path.add(Step::List), is_list: true;
        deserialize_map() |path| path.add(Step::Map), is_list: true;
        deserialize_newtype_struct(name: &'static str) |path| path.add(Step::Newtype), is_list: false;
        deserialize_tuple(len: usize) |path| path.add_fields(Step::Tuple, len), is_list: false;
        deserialize_tuple_struct(name: &'static str, len: usize)
            |path| path.add_fields(Step::Tuple, len), is_list: false;
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
            |path| path.add_struct(name, fields.len()), is_list: false;
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
            |path| path.add(Step::Enum), is_list: false;
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.update_path(|path| path.add(Step::Unit));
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

/// Implements the methods for primitive values, whose step the deserializer has already added.
macro_rules! visits {
    ($($name:ident($type:ty))*) => {
        $(
            fn $name<E: Error>(self, value: $type) -> Result<V::Value, E> {
                self.inner.$name(value)
            }
        )*
    };
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Tracked<'_, V> {
    type Value = V::Value;

    visits! {
        visit_bool(bool)
        visit_i8(i8)
        visit_i16(i16)
        visit_i32(i32)
        visit_i64(i64)
        visit_i128(i128)
        visit_u8(u8)
        visit_u16(u16)
        visit_u32(u32)
        visit_u64(u64)
        visit_u128(u128)
        visit_f32(f32)
        visit_f64(f64)
        visit_char(char)
        visit_str(&str)
        visit_borrowed_str(&'de str)
        visit_string(String)
        visit_bytes(&[u8])
        visit_borrowed_bytes(&'de [u8])
        visit_byte_buf(Vec<u8>)
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, some: D) -> Result<V::Value, D::Error> {
        let some = self.wrap(some);
        branch(self.path, || self.inner.visit_some(some))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, content: D) -> Result<V::Value, D::Error> {
        let content = self.wrap(content);
        self.inner.visit_newtype_struct(content)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<V::Value, A::Error> {
        // `visit_seq` consumes the visitor. The depth and the path are still needed afterwards, so they are split off.
        let Self { inner, depth, path, is_list } = self;
        let outer = Tracked { inner: (), depth, path, is_list };
        outer.parts(seq, |parts| inner.visit_seq(parts))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<V::Value, A::Error> {
        let Self { inner, depth, path, is_list } = self;
        let outer = Tracked { inner: (), depth, path, is_list };
        outer.parts(map, |parts| inner.visit_map(parts))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        let access = self.wrap(access);
        branch(self.path, || self.inner.visit_enum(access))
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Tracked<'_, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<T::Value, D::Error> {
        let from = self.wrap(from);
        self.inner.deserialize(from)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Parts<'_, A> {
    type Error = A::Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, A::Error> {
        let seed = self.access.wrap(seed);
        let next = self.access.inner.next_element_seed(seed);
        if !matches!(next, Ok(None)) {
            self.end_content();
        }
        next
    }

    /// Limited, as some types allocate memory for all announced elements.
    fn size_hint(&self) -> Option<usize> {
        let announced = self.access.inner.size_hint()?;
        Some(announced.min(MAX_PREALLOCATED_ELEMENTS))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Parts<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        let seed = self.access.wrap(seed);
        if !self.access.is_list {
            return self.access.inner.next_key_seed(seed);
        }

        self.access.update_path(|path| path.add(Step::Key));
        let key = self.access.inner.next_key_seed(seed);
        if !matches!(key, Ok(None)) {
            self.access.path.borrow_mut().end_element(&mut self.last_key);
        }
        key
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, A::Error> {
        let seed = self.access.wrap(seed);
        let value = self.access.inner.next_value_seed(seed);
        self.end_content();
        value
    }

    /// Limited, as some types allocate memory for all announced entries.
    fn size_hint(&self) -> Option<usize> {
        let announced = self.access.inner.size_hint()?;
        Some(announced.min(MAX_PREALLOCATED_ELEMENTS))
    }
}

impl<'de, 'a, A: EnumAccess<'de>> EnumAccess<'de> for Tracked<'a, A> {
    type Error = A::Error;
    type Variant = Tracked<'a, A::Variant>;

    fn variant_seed<T: DeserializeSeed<'de>>(
        self,
        seed: T,
    ) -> Result<(T::Value, Self::Variant), A::Error> {
        // The seed is not wrapped, because both steps are added elsewhere: `Chosen` in `variant.rs` adds the sender's
        // number of the variant, and `erased/typed.rs` adds the variant that the receiver's type selects.
        let outer = self.wrap(());
        let (chosen, variant) = self.inner.variant_seed(seed)?;
        Ok((chosen, outer.wrap(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Tracked<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.update_path(|path| path.add(Step::UnitVariant));
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, A::Error> {
        self.update_path(|path| path.add(Step::NewtypeVariant));
        let seed = self.wrap(seed);
        self.inner.newtype_variant_seed(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        self.update_path(|path| path.add_fields(Step::Tuple, len));
        let visitor = self.wrap(visitor);
        self.inner.tuple_variant(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.update_path(|path| path.add_fields(Step::Struct, fields.len()));
        let visitor = self.wrap(visitor);
        self.inner.struct_variant(fields, visitor)
    }
}
