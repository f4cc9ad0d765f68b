//! Passes the current value to the receiver's type, and converts it if necessary.
//!
//! Each method of the `Deserializer` says what the receiver expects (*here*, in errors), and the [`Part`] says what the
//! sender has (*there*). If the two differ, the method converts the value, or passes it on as it is and lets the
//! receiver's visitor accept or reject it. Either way it clears `is_plain`, unless postcard encodes both alike.
//!
//! These fields of `Input` steer the methods:
//!
//! - `is_plain` stays set as long as *plain postcard*, which decodes without the schema, would give the same result.
//! - `is_named` is set for a message in the self-describing *names encoding*, which may have been made from JSON.
//! - `has_two_forms` and `prefers_texts` concern types such as uuids, which are bytes to postcard and a string, their
//!   *text form*, to JSON.

use serde::{
    Deserialize,
    de::{Deserializer, Error, Visitor},
};

use super::{
    Entries, Input, Items, Key, Misfit, Part, TypeRef, misfit,
    variant::{Chosen, NamedContent},
};
use crate::{base::WITH_TEXT_FORMS, codec::schema::Leaf};

// Each of these three lists contains kinds that postcard encodes identically.
const UNSIGNED: &[Leaf] = &[Leaf::U16, Leaf::U32, Leaf::U64, Leaf::U128];
const SIGNED: &[Leaf] = &[Leaf::I16, Leaf::I32, Leaf::I64, Leaf::I128];
pub(super) const TEXT: &[Leaf] = &[Leaf::Str, Leaf::Bytes, Leaf::Char];

/// The name that identifies serde_json's `RawValue` to formats. A `RawValue` is serialized as a struct with one field,
/// both with this name, and is deserialized as a newtype.
const RAW_JSON: &str = "$serde_json::private::RawValue";

impl<'de> Input<'de> {
    /// Unwraps any number of `Some`s, for a receiver whose value is not optional. Fails at a `None`.
    pub(super) fn unwrap_options(&mut self) -> Result<(), Misfit> {
        loop {
            let content = match self.part {
                Part::Some(content) => content,
                Part::None => return misfit("it has no value, and is not optional here"),
                _ => return Ok(()),
            };
            self.is_plain = false;
            self.enter()?;
            self.begin_part(content)?;
        }
    }

    /// Passes the value to the visitor according to its own kind. As in JSON, `Some` is transparent, unless it directly
    /// contains another option.
    pub(super) fn visit_as_sent<V: Visitor<'de>>(
        &mut self,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        if self.prefers_texts
            && let Some(text) = self.read_text_form()?
        {
            return visitor.visit_str(&text);
        }

        match self.part {
            Part::Leaf(leaf) => self.read_leaf(leaf, visitor),
            Part::None => visitor.visit_none(),
            Part::Some(content) => {
                self.enter()?;
                self.begin_part(content)?;
                match self.part {
                    Part::None | Part::Some(_) => visitor.visit_some(self),
                    _ => self.visit_as_sent(visitor),
                }
            }
            Part::Items(items) => self.read_items(items, visitor),
            Part::Entries(entries) => self.read_entries(entries, &[], visitor),
            Part::Variant { name, content, .. } => self.variant_as_json(name, content, visitor),
        }
    }

    /// Reads a primitive value. `leaves` are the kinds that postcard encodes like the one that the receiver expects. A
    /// value of any other kind clears `is_plain`, and is still offered to the visitor.
    pub(super) fn read_primitive<V: Visitor<'de>>(
        &mut self,
        leaves: &[Leaf],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.unwrap_options()?;
        let is_expected = matches!(&self.part, Part::Leaf(leaf) if leaves.contains(leaf));
        self.is_plain &= is_expected;
        self.visit_as_sent(visitor)
    }

    /// Whether the sender has a `RawValue` here.
    fn is_raw_json(&self) -> bool {
        matches!(
            self.part,
            Part::Entries(Entries::Fields(RAW_JSON, _) | Entries::NamedFields(RAW_JSON))
        )
    }

    /// Unwraps options for a receiver that expects a map or struct. Rejects the wrapper struct of a `RawValue`.
    fn unwrap_entries(&mut self) -> Result<(), Misfit> {
        self.unwrap_options()?;
        if self.is_raw_json() {
            return misfit("it is a `RawValue` there, and none here");
        }
        Ok(())
    }

    /// Reads a number for a receiver that expects the float `wanted`. Fails if the conversion is inexact, except in the
    /// names encoding: such a message may come from JSON, which rounds.
    fn read_float<V: Visitor<'de>>(
        &mut self,
        wanted: Leaf,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let wants_f32 = wanted == Leaf::F32;
        self.unwrap_options()?;

        let (float, is_exact) = match self.part {
            // Both kinds of floats can represent every `f32`.
            Part::Leaf(Leaf::F32) => {
                self.is_plain &= wants_f32;
                return visitor.visit_f32(f32::deserialize(&mut self.bytes)?);
            }
            Part::Leaf(Leaf::F64) => {
                self.is_plain &= !wants_f32;
                let sent = f64::deserialize(&mut self.bytes)?;
                let is_exact = !wants_f32 || sent.is_nan() || f64::from(sent as f32) == sent;
                (sent, is_exact)
            }
            Part::Leaf(leaf) if is_whole_number(leaf) => {
                self.is_plain = false;
                let sent = self.read_leaf(leaf, WholeNumber)?;
                let nearest = if wants_f32 { f64::from(sent as f32) } else { sent as f64 };
                let is_exact = nearest as i128 == sent;
                (nearest, is_exact)
            }
            _ => return self.visit_as_sent(visitor),
        };

        if !is_exact && !self.is_named {
            return misfit("the type here has no such number");
        }
        visitor.visit_f64(float)
    }
}

fn is_whole_number(leaf: Leaf) -> bool {
    UNSIGNED.contains(&leaf) || SIGNED.contains(&leaf) || matches!(leaf, Leaf::U8 | Leaf::I8)
}

/// A visitor that accepts any integer.
struct WholeNumber;

impl Visitor<'_> for WholeNumber {
    type Value = i128;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a whole number")
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<i128, E> {
        Ok(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<i128, E> {
        Ok(value.into())
    }

    fn visit_i128<E: Error>(self, value: i128) -> Result<i128, E> {
        Ok(value)
    }

    fn visit_u128<E: Error>(self, value: u128) -> Result<i128, E> {
        value.try_into().map_err(E::custom)
    }
}

/// Implements the methods for primitive values, each with the kinds that plain postcard decodes correctly for it.
macro_rules! leaves {
    ($($name:ident => $leaves:expr;)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
                self.read_primitive($leaves, visitor)
            }
        )*
    };
}

impl<'de> Deserializer<'de> for &mut Input<'de> {
    type Error = Misfit;

    leaves! {
        deserialize_bool => &[Leaf::Bool];
        deserialize_i8 => &[Leaf::I8];
        deserialize_u8 => &[Leaf::U8];
        deserialize_i16 => SIGNED;
        deserialize_i32 => SIGNED;
        deserialize_i64 => SIGNED;
        deserialize_i128 => SIGNED;
        deserialize_u16 => UNSIGNED;
        deserialize_u32 => UNSIGNED;
        deserialize_u64 => UNSIGNED;
        deserialize_u128 => UNSIGNED;
        // Not `TEXT`, because a later string may be longer, and only the schema can say what is wrong with it.
        deserialize_char => &[Leaf::Char];
        deserialize_unit => &[Leaf::Unit];
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.read_text(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.read_text(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.read_bytes(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.read_bytes(visitor)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.read_float(Leaf::F32, visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.read_float(Leaf::F64, visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.is_plain = false;
        self.visit_as_sent(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.is_plain = false;
        self.skip()?;
        visitor.visit_unit()
    }

    /// Also accepts a value that is not optional at the sender.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        match self.part {
            Part::None => visitor.visit_none(),
            Part::Some(content) => {
                self.enter()?;
                visitor.visit_some(self.open(content)?)
            }
            // In JSON, a unit and `None` are both `null`.
            Part::Leaf(Leaf::Unit) => {
                self.is_plain = false;
                visitor.visit_none()
            }
            _ => {
                self.is_plain = false;
                visitor.visit_some(self)
            }
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.deserialize_unit(visitor)
    }

    /// Continues with the same value, because newtypes are transparent in the encoding.
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        // A newtype with this name is a signal: the receiver asks for text forms in the rest of the message.
        if name == WITH_TEXT_FORMS {
            self.prefers_texts = true;
            // The request affects other branches, which may have been verified without it.
            self.is_plain = false;
        }
        if name != RAW_JSON {
            return visitor.visit_newtype_struct(self);
        }

        // The visitor of a `RawValue` expects the struct that the sender's `RawValue` has written.
        self.unwrap_options()?;
        if !self.is_raw_json() {
            return misfit("it is a `RawValue` here, and none there");
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        // The flag is read first, because unwrapping the value clears it.
        let has_two_forms = self.has_two_forms.get();
        self.unwrap_options()?;

        match self.part {
            // An empty arm means that the two sides agree, so the value is passed on below and stays plain.
            Part::Items(Items::List(..)) => {}
            Part::Leaf(Leaf::Bytes) => return self.list_of_bytes(Leaf::Bytes, visitor),
            // A string is read as a list of its bytes, with two exceptions. The names encoding follows JSON, in which a
            // string is no list. And the binary form of a type with two forms differs from the bytes of its text.
            Part::Leaf(Leaf::Str) if !self.is_named && !has_two_forms => {
                return self.list_of_bytes(Leaf::Str, visitor);
            }
            Part::Entries(_) => return misfit("it is a list here, and a map or struct there"),
            _ => self.is_plain = false,
        }
        self.visit_as_sent(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Misfit> {
        self.unwrap_options()?;
        match self.part {
            // The visitor deals with another length, as it may have defaults for missing fields.
            Part::Items(Items::Tuple(_)) => {}
            _ => self.is_plain = false,
        }
        self.visit_as_sent(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.unwrap_entries()?;
        match self.part {
            Part::Entries(Entries::Map(..)) => {}
            _ => self.is_plain = false,
        }
        self.visit_as_sent(visitor)
    }

    /// Reads the fields by name, or in order if sender and receiver have identical field lists.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.unwrap_entries()?;
        let entries = match self.part {
            Part::Entries(entries) => entries,
            // JSON may represent a struct as an array of its fields.
            Part::Items(items @ Items::Named) => return self.read_items(items, visitor),
            _ => return misfit("it has fields here, and none there"),
        };

        let sent_name = match entries {
            Entries::Fields(sent_name, sent_fields) => {
                // Identical lists of fields are read in order, as plain postcard does, so the message stays plain.
                let sent_names = sent_fields.iter().map(|(name, _)| name.as_str());
                if sent_names.eq(fields.iter().copied()) {
                    return self.read_items(Items::Fields(sent_fields), visitor);
                }
                sent_name
            }
            Entries::NamedFields(sent_name) => sent_name,
            // A map has no name.
            _ => "",
        };

        // Structs with different names must have a field in common. For a struct variant, `name` is empty because the
        // variant name has already been compared.
        self.is_plain = false;
        let has_same_name = sent_name == name || name.is_empty();
        self.read_entries(entries, if has_same_name { &[] } else { fields }, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.unwrap_options()?;
        let (name, number, content) = match self.part {
            Part::Variant { name, number, content } => (name, number, Some(content)),
            // As in JSON, the name alone stands for a variant without content.
            Part::Leaf(Leaf::Str) => (<&str>::deserialize(&mut self.bytes)?, None, None),
            Part::Entries(entries @ (Entries::Map(..) | Entries::NamedMap)) => {
                return self.variant_of_map(entries, variants, visitor);
            }
            _ => return misfit("it is an enum here, and none there"),
        };

        self.enter()?;
        // Plain postcard needs a number. Whether that selects the right variant is checked by `Chosen`.
        self.is_plain &= number.is_some();
        visitor.visit_enum(Chosen { input: self, name, number, content, variants })
    }

    /// Returns the answer that the serializer gave to the sender's type, so that both types use the same form. The
    /// exception is a string that [is offered](Input::offers_text) as a text form.
    fn is_human_readable(&self) -> bool {
        let is_readable = self.is_named || self.offers_text();
        // A type that asks has two forms. If it is about to read the binary one, it must not get the bytes of a string.
        self.has_two_forms.set(!is_readable);
        is_readable
    }
}

impl<'de> Input<'de> {
    /// Reads an enum from its JSON representation: a map from the variant name to the content.
    fn variant_of_map<V: Visitor<'de>>(
        &mut self,
        mut entries: Entries<'de>,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.enter()?;
        self.is_plain = false;

        let key = self.next_key(&mut entries)?;
        let (Some(Key::Value(content)), Part::Leaf(Leaf::Str)) = (key, self.part) else {
            return misfit("it is an enum here, and none there");
        };
        let name = <&str>::deserialize(&mut self.bytes)?;
        let chosen = Chosen { input: self, name, number: None, content: Some(content), variants };
        let value = visitor.visit_enum(chosen)?;

        match self.next_key(&mut entries)? {
            None => Ok(value),
            Some(_) => misfit("it is an enum here, and a map with several entries there"),
        }
    }

    /// Passes a variant to a receiver that accepts any value, either as its name or as a map from its name to its
    /// content.
    fn variant_as_json<V: Visitor<'de>>(
        &mut self,
        name: &'de str,
        content: TypeRef,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.enter()?;
        self.begin_part(content)?;
        if let Part::Leaf(Leaf::Unit) = self.part {
            return visitor.visit_borrowed_str(name);
        }
        visitor.visit_map(NamedContent::new(name, self))
    }
}
