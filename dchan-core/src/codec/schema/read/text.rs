//! Converts between strings, byte arrays and lists of `u8`, which are compatible with each other. Uuids and
//! addresses are compatible with strings.
//!
//! A type with *two forms*, such as a uuid, is bytes to postcard and a string, its *text form*, to JSON. If the sender
//! has such a type and the receiver a string, `read_text_form` makes the string. In the opposite case, `offers_text`
//! lets the receiver's type parse the string.
//!
//! `is_plain` is cleared wherever postcard alone, without the schema, would give another result. In errors, *here* is
//! the receiver's type, and *there* is the sender's.

use postcard::Deserializer as Postcard;
use serde::{
    Deserialize,
    de::{DeserializeSeed, Deserializer, SeqAccess, Visitor},
};

use super::{Input, Items, Misfit, Mode, Part, TypeRef, misfit, value::TEXT};
use crate::codec::schema::{Id, Leaf, Node};

/// The error for a string whose receiver expects a list of anything but `u8`.
const NO_LIST: &str = "it is a list here, and a text there";

impl<'de> Input<'de> {
    /// Reads a value for a receiver that expects a string.
    pub(super) fn read_text<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Misfit> {
        self.unwrap_options()?;
        if let Some(text) = self.read_text_form()? {
            return visitor.visit_str(&text);
        }

        match self.part {
            Part::Items(Items::List(element, len)) if self.is_bytes(element, len) => {
                let bytes = self.read_raw(len)?;
                let Ok(text) = str::from_utf8(bytes) else {
                    return misfit("it is a text here, and bytes that are no UTF-8 there");
                };
                visitor.visit_borrowed_str(text)
            }
            _ => self.read_primitive(TEXT, visitor),
        }
    }

    /// Reads a string, a byte array or a list of `u8` for a receiver that expects bytes. Other values are passed on
    /// unchanged, in case the receiver accepts them.
    pub(super) fn read_bytes<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Misfit> {
        // The flag is read first, because unwrapping the value clears it.
        let has_two_forms = self.has_two_forms.get();
        if self.prefers_texts
            && let Some(text) = self.read_text_form()?
        {
            return visitor.visit_str(&text);
        }

        match self.part {
            // For example, the binary form of a UUID differs from the bytes of its string form.
            Part::Leaf(Leaf::Str | Leaf::Char) if has_two_forms => {
                misfit("it has a binary form here, and is a text there")
            }
            Part::Leaf(leaf) if TEXT.contains(&leaf) => {
                visitor.visit_borrowed_bytes(<&[u8]>::deserialize(&mut self.bytes)?)
            }
            Part::Items(Items::List(element, len)) if self.is_bytes(element, len) => {
                visitor.visit_borrowed_bytes(self.read_raw(len)?)
            }
            Part::Some(content) => {
                self.is_plain = false;
                self.enter()?;
                self.begin_part(content)?;
                self.has_two_forms.set(has_two_forms);
                self.read_bytes(visitor)
            }
            _ => {
                self.is_plain = false;
                self.visit_as_sent(visitor)
            }
        }
    }

    /// Decides whether a type with two forms gets this value as its text form, which requires that the value is a
    /// string. [`Mode::NotingTexts`] only notes that it has met such a string, so that the message can be read again
    /// if it fails.
    pub(super) fn offers_text(&self) -> bool {
        let is_text = match self.part {
            Part::Leaf(leaf) => leaf == Leaf::Str,
            Part::Some(TypeRef::Id(id)) => {
                self.nodes.get(id as usize) == Some(&Node::Leaf(Leaf::Str))
            }
            _ => false,
        };
        if !is_text {
            return false;
        }

        match self.mode {
            Mode::ParsingTexts => true,
            Mode::NotingTexts(met_text) => {
                met_text.set(true);
                false
            }
        }
    }

    /// Consumes the whole current value and returns it as a string, if its sender has announced it as a uuid or an
    /// address. Otherwise reads nothing.
    pub(super) fn read_text_form(&mut self) -> Result<Option<String>, Misfit> {
        let Some((form, start)) = self.text_form.take() else {
            return Ok(None);
        };
        let Some((text, rest)) = form.read(start) else {
            // The note was made from another value of the type. The schema still describes this one.
            return Ok(None);
        };

        self.bytes = Postcard::from_bytes(rest);
        self.is_plain = false;
        Ok(Some(text))
    }

    /// Reads a string or a byte array, as `sent` says, for a receiver that expects a list. The bytes of a string are
    /// compatible only with a list of `u8`.
    pub(super) fn list_of_bytes<V: Visitor<'de>>(
        &mut self,
        sent: Leaf,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let bytes = <&[u8]>::deserialize(&mut self.bytes)?;
        // Without bytes, the receiver's element type is not tried, so this message proves nothing about longer ones.
        self.covers_schema &= !bytes.is_empty();

        let is_text = sent == Leaf::Str;
        let mut list =
            ByteList { bytes, is_text, must_probe: is_text && bytes.is_empty(), has_only_u8: true };
        let value = visitor.visit_seq(&mut list)?;

        self.is_plain &= list.has_only_u8;
        if !list.bytes.is_empty() {
            return misfit("it has more elements than the type here");
        }
        Ok(value)
    }

    /// Returns whether a list of `len` values of the type `element` is encoded like a byte array.
    fn is_bytes(&self, element: Option<Id>, len: usize) -> bool {
        match element.and_then(|id| self.nodes.get(id as usize)) {
            Some(node) => *node == Node::Leaf(Leaf::U8),
            // The sender has only had empty lists so far, and an empty list looks like empty bytes.
            None => len == 0,
        }
    }
}

/// Presents the remaining bytes as the elements of a list.
struct ByteList<'de> {
    bytes: &'de [u8],
    /// The sender has a string rather than a byte array.
    is_text: bool,
    /// Set for an empty string. It has no element that would reveal the receiver's element type, so a dummy is offered.
    must_probe: bool,
    /// The receiver has asked for nothing but `u8`.
    has_only_u8: bool,
}

impl<'de> SeqAccess<'de> for ByteList<'de> {
    type Error = Misfit;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Misfit> {
        if let Some(byte) = self.bytes.split_off_first() {
            return seed.deserialize(Byte { list: self, byte: *byte }).map(Some);
        }

        if self.must_probe {
            self.must_probe = false;
            // This is a dummy value and not part of the message, so the type may reject it.
            let _probed = seed.deserialize(Byte { list: self, byte: 0 });
            if !self.has_only_u8 {
                return misfit(NO_LIST);
            }
        }
        Ok(None)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.bytes.len())
    }
}

/// One element of a [`ByteList`].
struct Byte<'a, 'de> {
    list: &'a mut ByteList<'de>,
    byte: u8,
}

impl<'de> Deserializer<'de> for Byte<'_, 'de> {
    type Error = Misfit;

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_u8(self.byte)
    }

    /// In JSON, a byte array is a list of numbers, but a string is not.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.list.has_only_u8 = false;
        if self.list.is_text {
            misfit(NO_LIST)
        } else {
            visitor.visit_u8(self.byte)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
