//! The *names* encoding: a self-describing format that writes each value with its kind and its field names.
//!
//! - Each value begins with a tag byte for its kind. The tag is either a [`Leaf`], followed by the postcard encoding of
//!   the value, or one of the constants below.
//! - Lists, tuples and maps end with [`END`].
//! - A struct tag is followed by the struct's name and its fields. Each field is a name and a value. The number 1 in
//!   place of a name ends the fields.
//! - A variant tag is followed by the variant's name and its content.
//! - The first occurrence of a name in a message is written as 0, its length and its text. Later occurrences are
//!   written as the name's index in order of first occurrence, starting at 2.

use postcard::Serializer as Postcard;
use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::Leaf;
use crate::codec::{Buffer, EncodeError, MAX_DEPTH};

// The tags of the values that are not primitive. They are above the tags of all `Leaf`s.
pub(super) const NONE: u8 = 32;
pub(super) const SOME: u8 = 33;
pub(super) const LIST: u8 = 34;
pub(super) const MAP: u8 = 35;
pub(super) const STRUCT: u8 = 36;
pub(super) const TUPLE: u8 = 37;
pub(super) const VARIANT: u8 = 38;
pub(super) const END: u8 = 39;

/// Precedes the first occurrence of a name.
pub(super) const NEW_NAME: u32 = 0;
/// Marks the end of a struct's fields.
pub(super) const NO_NAME: u32 = 1;
/// Stands for the first name of a message when that name occurs again. Further names have the following numbers.
pub(super) const FIRST_NAME: u32 = 2;

/// Writes a value into the output `into`.
pub(crate) fn encode<T: Serialize + ?Sized, F: Buffer>(
    value: &T,
    into: F,
) -> Result<F::Output, EncodeError> {
    let mut to = Postcard::from_flavor(into);
    value.serialize(&mut Writer { to: &mut to, names: Vec::new(), depth: MAX_DEPTH })?;
    Ok(to.finalize()?)
}

/// Returns the elements of an encoded message that is a list of `u8`. `None` for any other message, and for an empty
/// list, which does not show the type of its elements.
pub(super) fn as_byte_list(message: &[u8]) -> Option<Vec<u8>> {
    let elements = message.strip_prefix(&[LIST])?.strip_suffix(&[END])?;
    if elements.is_empty() {
        return None;
    }

    let mut bytes = Vec::new();
    for element in elements.chunks(2) {
        match *element {
            [tag, byte] if tag == Leaf::U8 as u8 => bytes.push(byte),
            _ => return None,
        }
    }
    Some(bytes)
}

impl serde::ser::Error for EncodeError {
    fn custom<T: std::fmt::Display>(reason: T) -> Self {
        Self::Refused(reason.to_string().into())
    }
}

/// The serializer of the names encoding.
struct Writer<'a, F: Buffer> {
    to: &'a mut Postcard<F>,
    /// The address and length of each name written so far. Comparing these is faster than comparing the strings.
    names: Vec<(usize, usize)>,
    /// How many more levels may be nested.
    depth: u32,
}

impl<F: Buffer> Writer<'_, F> {
    /// Writes a value with postcard, without a tag.
    fn put<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), EncodeError> {
        Ok(value.serialize(&mut *self.to)?)
    }

    fn put_tag(&mut self, tag: u8) -> Result<(), EncodeError> {
        self.put(&tag)
    }

    /// Writes a name in full if it is new in this message, and otherwise its number.
    fn put_name(&mut self, name: &'static str) -> Result<(), EncodeError> {
        let key = (name.as_ptr().addr(), name.len());
        match self.names.iter().position(|known| *known == key) {
            Some(index) => self.put(&(FIRST_NAME + index as u32)),
            None => {
                self.names.push(key);
                self.put(&(NEW_NAME, name))
            }
        }
    }

    /// Writes a primitive value with its tag.
    fn put_leaf<T: Serialize + ?Sized>(
        &mut self,
        leaf: Leaf,
        value: &T,
    ) -> Result<(), EncodeError> {
        self.put_tag(leaf as u8)?;
        self.put(value)
    }

    /// Starts a value that contains others. At the end of the value, the caller must add 1 to `depth` again.
    fn enter(&mut self) -> Result<(), EncodeError> {
        self.depth = self.depth.checked_sub(1).ok_or(EncodeError::TooDeep)?;
        Ok(())
    }

    /// Starts a list, tuple, map or struct.
    fn begin(&mut self, tag: u8) -> Result<(), EncodeError> {
        self.enter()?;
        self.put_tag(tag)
    }

    /// Writes a value that is the only content of another one.
    fn put_nested<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), EncodeError> {
        self.enter()?;
        value.serialize(&mut *self)?;
        self.depth += 1;
        Ok(())
    }

    /// Starts a variant. Its content must be written next.
    fn begin_variant(&mut self, name: &'static str) -> Result<(), EncodeError> {
        self.put_tag(VARIANT)?;
        self.put_name(name)
    }
}

/// Implements the methods for primitive values, each with the [`Leaf`] that is its tag.
macro_rules! leaves {
    ($($name:ident($type:ty) => $leaf:ident;)*) => {
        $(
            fn $name(self, value: $type) -> Result<(), EncodeError> {
                self.put_leaf(Leaf::$leaf, &value)
            }
        )*
    };
}

impl<F: Buffer> Serializer for &mut Writer<'_, F> {
    type Ok = ();
    type Error = EncodeError;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    leaves! {
        serialize_bool(bool) => Bool;
        serialize_i8(i8) => I8;
        serialize_i16(i16) => I16;
        serialize_i32(i32) => I32;
        serialize_i64(i64) => I64;
        serialize_i128(i128) => I128;
        serialize_u8(u8) => U8;
        serialize_u16(u16) => U16;
        serialize_u32(u32) => U32;
        serialize_u64(u64) => U64;
        serialize_u128(u128) => U128;
        serialize_f32(f32) => F32;
        serialize_f64(f64) => F64;
        serialize_char(char) => Char;
        serialize_str(&str) => Str;
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), EncodeError> {
        self.put_tag(Leaf::Bytes as u8)?;
        Ok(self.to.serialize_bytes(value)?)
    }

    fn serialize_unit(self) -> Result<(), EncodeError> {
        self.put_tag(Leaf::Unit as u8)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), EncodeError> {
        self.serialize_unit()
    }

    fn serialize_none(self) -> Result<(), EncodeError> {
        self.put_tag(NONE)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), EncodeError> {
        self.put_tag(SOME)?;
        self.put_nested(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), EncodeError> {
        self.put_nested(value)
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
    ) -> Result<(), EncodeError> {
        self.begin_variant(name)?;
        self.serialize_unit()
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        value: &T,
    ) -> Result<(), EncodeError> {
        self.begin_variant(name)?;
        self.put_nested(value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, EncodeError> {
        self.begin(LIST)?;
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, EncodeError> {
        self.begin(TUPLE)?;
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, len: usize) -> Result<Self, EncodeError> {
        self.serialize_tuple(len)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        len: usize,
    ) -> Result<Self, EncodeError> {
        self.begin_variant(name)?;
        self.serialize_tuple(len)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, EncodeError> {
        self.begin(MAP)?;
        Ok(self)
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Self, EncodeError> {
        self.begin(STRUCT)?;
        self.put_name(name)?;
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        len: usize,
    ) -> Result<Self, EncodeError> {
        self.begin_variant(name)?;
        self.serialize_struct(name, len)
    }

    /// With some serde attributes, the deserializer buffers a value and then expects the human-readable form.
    fn is_human_readable(&self) -> bool {
        true
    }
}

/// Implements serde's traits for the values that end with [`END`].
macro_rules! parts {
    ($($part:ident: $($name:ident)*;)*) => {
        $(
            impl<F: Buffer> $part for &mut Writer<'_, F> {
                type Ok = ();
                type Error = EncodeError;

                $(
                    fn $name<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), EncodeError> {
                        value.serialize(&mut **self)
                    }
                )*

                fn end(self) -> Result<(), EncodeError> {
                    self.depth += 1;
                    self.put_tag(END)
                }
            }
        )*
    };
}

parts! {
    SerializeSeq: serialize_element;
    SerializeTuple: serialize_element;
    SerializeTupleStruct: serialize_field;
    SerializeTupleVariant: serialize_field;
    SerializeMap: serialize_key serialize_value;
}

/// Implements serde's traits for fields with names, which end with [`NO_NAME`].
macro_rules! fields {
    ($($part:ident)*) => {
        $(
            impl<F: Buffer> $part for &mut Writer<'_, F> {
                type Ok = ();
                type Error = EncodeError;

                fn serialize_field<T: Serialize + ?Sized>(
                    &mut self,
                    name: &'static str,
                    value: &T,
                ) -> Result<(), EncodeError> {
                    self.put_name(name)?;
                    value.serialize(&mut **self)
                }

                fn end(self) -> Result<(), EncodeError> {
                    self.depth += 1;
                    self.put(&NO_NAME)
                }
            }
        )*
    };
}

fields! { SerializeStruct SerializeStructVariant }
