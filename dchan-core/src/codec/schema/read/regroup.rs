//! Matches parts by position when sender and receiver group them differently, such as `(a, (b, c))` and `(a, b, c)`.
//!
//! postcard encodes both identically, so the handwritten `Serialize` and `Deserialize` of a single type may also differ
//! in this way. A *group* is a tuple or a struct: it has no bytes of its own. A *part* is a value whose header has been
//! read, and whose content comes next in the message.
//!
//! `Ungrouped` flattens the sender's groups into one series of parts, and `Group` cuts that series into the groups that
//! the receiver asks for.

use serde::de::{DeserializeSeed, Deserializer, SeqAccess, Visitor};

use super::{Entries, Input, Items, Misfit, Part, misfit, value::Value};
use crate::codec::{MAX_DEPTH, schema::Leaf};

/// The parts of a value in order, with tuples and structs flattened and units omitted.
struct Ungrouped<'a, 'de> {
    input: &'a mut Input<'de>,
    /// The remaining items of each open group, outermost first.
    groups: Vec<Items<'de>>,
    /// A part whose header has been read. It comes before the items in `groups`.
    next: Option<Part<'de>>,
}

/// Whether [`Ungrouped::next_part`] opens a struct, or returns it as a part.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Structs {
    Flatten,
    Keep,
}

/// Presents the next `left` parts to the receiver as one tuple or struct.
struct Group<'u, 'a, 'de> {
    parts: &'u mut Ungrouped<'a, 'de>,
    left: usize,
}

impl<'a, 'de> Value<'a, 'de> {
    /// Reads the parts of this value for a receiver that wants a tuple or struct with `len` fields.
    pub(super) fn regroup<V: Visitor<'de>>(
        self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.input.record_regrouping();
        let mut parts = Ungrouped::new(self);
        let value = visitor.visit_seq(Group { parts: &mut parts, left: len })?;

        match parts.next_part(Structs::Flatten)? {
            None => Ok(value),
            Some(_) => misfit("it has more elements than the type here"),
        }
    }

    /// Removes the groups around the only part of this value, if parts are matched by position.
    pub(super) fn ungrouped(self) -> Result<Self, Misfit> {
        let is_group =
            matches!(self.part, Part::Items(Items::Tuple(_)) | Part::Entries(Entries::Fields(..)));
        if !is_group || self.input.by_position.is_none() {
            return Ok(self);
        }

        self.input.record_regrouping();
        let mut parts = Ungrouped::new(self);
        // Units are omitted, so a group that has nothing else counts as a unit.
        let part = parts.next_part(Structs::Flatten)?.unwrap_or(Part::Leaf(Leaf::Unit));

        // The bytes of this part come first and are still unread, so the remaining parts must occupy no bytes.
        match parts.next_part(Structs::Flatten)? {
            None => Ok(Value { input: parts.input, part }),
            Some(_) => misfit("it has more elements than the type here"),
        }
    }
}

impl<'a, 'de> Ungrouped<'a, 'de> {
    fn new(value: Value<'a, 'de>) -> Self {
        Self { input: value.input, groups: Vec::new(), next: Some(value.part) }
    }

    /// Begins the next part that is neither a unit nor a group that is to be flattened. Returns `None` at the end.
    fn next_part(&mut self, structs: Structs) -> Result<Option<Part<'de>>, Misfit> {
        while self.groups.len() <= MAX_DEPTH as usize {
            let part = match (self.next.take(), self.groups.last_mut()) {
                (Some(part), _) => Some(part),
                (None, Some(group)) => self.input.next_item(group)?,
                (None, None) => return Ok(None),
            };

            match part {
                // The innermost group has ended.
                None => {
                    self.groups.pop();
                }
                Some(Part::Leaf(Leaf::Unit)) => {}
                Some(Part::Items(group @ (Items::Tuple(_) | Items::Pair(..)))) => {
                    self.groups.push(group);
                }
                Some(Part::Entries(Entries::Fields(_, fields))) if structs == Structs::Flatten => {
                    self.groups.push(Items::Fields(fields));
                }
                part => return Ok(part),
            }
        }
        misfit("it is nested too deeply")
    }

    /// Returns the deserializer for the next part. Fails at the end.
    fn next_value(&mut self) -> Result<Value<'_, 'de>, Misfit> {
        match self.next_part(Structs::Flatten)? {
            Some(part) => Ok(Value { input: self.input, part }),
            None => misfit("it has fewer elements than the type here"),
        }
    }
}

impl<'de> SeqAccess<'de> for Group<'_, '_, 'de> {
    type Error = Misfit;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Misfit> {
        let Some(left) = self.left.checked_sub(1) else {
            return Ok(None);
        };
        self.left = left;

        let depth = self.parts.input.depth;
        let value = seed.deserialize(&mut *self.parts);
        self.parts.input.leave(depth);
        value.map(Some)
    }
}

/// Implements the methods that read exactly one part, by passing them on to its [`Value`].
macro_rules! single_parts {
    ($($name:ident)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
                self.next_value()?.$name(visitor)
            }
        )*
    };
}

impl<'de> Deserializer<'de> for &mut Ungrouped<'_, 'de> {
    type Error = Misfit;

    single_parts! {
        deserialize_any
        deserialize_bool
        deserialize_i8
        deserialize_i16
        deserialize_i32
        deserialize_i64
        deserialize_i128
        deserialize_u8
        deserialize_u16
        deserialize_u32
        deserialize_u64
        deserialize_u128
        deserialize_f32
        deserialize_f64
        deserialize_char
        deserialize_str
        deserialize_string
        deserialize_bytes
        deserialize_byte_buf
        deserialize_option
        deserialize_seq
        deserialize_map
        deserialize_identifier
        deserialize_ignored_any
    }

    /// Reads no part, as units are omitted.
    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        visitor.visit_seq(Group { parts: self, left: len })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.deserialize_tuple(len, visitor)
    }

    /// If the sender also has a struct at this position, the field names are compared.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        match self.next_part(Structs::Keep)? {
            Some(part @ Part::Entries(Entries::Fields(..))) => {
                Value { input: self.input, part }.deserialize_struct(name, fields, visitor)
            }
            part => {
                // The sender has no struct here. Its part is put back, to become the first field.
                self.next = part;
                self.deserialize_tuple(fields.len(), visitor)
            }
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.next_value()?.deserialize_enum(name, variants, visitor)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}
