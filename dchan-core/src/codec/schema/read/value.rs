//! Passes a value to the receiver's type, and converts it if necessary.

use serde::{
    Deserialize,
    de::{Deserializer, Error, Visitor},
};

use super::{
    At, Entries, Input, Items, Key, Misfit, Part, misfit,
    variant::{Chosen, NamedContent},
};
use crate::{base::WITH_TEXT_FORMS, codec::schema::Leaf};

/// A value whose header has been read.
pub(super) struct Value<'a, 'de> {
    pub(super) input: &'a mut Input<'de>,
    pub(super) part: Part<'de>,
}

/// Each of these groups contains kinds that postcard encodes identically.
const UNSIGNED: &[Leaf] = &[Leaf::U16, Leaf::U32, Leaf::U64, Leaf::U128];
const SIGNED: &[Leaf] = &[Leaf::I16, Leaf::I32, Leaf::I64, Leaf::I128];
pub(super) const TEXT: &[Leaf] = &[Leaf::Str, Leaf::Bytes, Leaf::Char];

/// The name that identifies serde_json's `RawValue` to formats. A `RawValue` is serialized as a struct with one field,
/// both with this name, and is deserialized as a newtype.
const RAW_JSON: &str = "$serde_json::private::RawValue";

impl<'a, 'de> Value<'a, 'de> {
    /// Unwraps options and single-part groups, for a receiver that expects neither an option nor a tuple or struct.
    pub(super) fn present(self) -> Result<Self, Misfit> {
        self.ungrouped()?.without_options()
    }

    fn without_options(mut self) -> Result<Self, Misfit> {
        loop {
            let at = match self.part {
                Part::Some(at) => at,
                Part::None => return misfit("it has no value, and is not optional here"),
                _ => return Ok(self),
            };
            self.input.is_plain = false;
            self.input.enter()?;
            self.part = self.input.part(at)?;
        }
    }

    /// Passes the value to the visitor according to its own kind. As in JSON, `Some` is transparent, unless it directly
    /// contains another option.
    pub(super) fn any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        let Value { input, part } = self;
        if input.prefers_texts
            && let Some(text) = input.read_text_form()?
        {
            return visitor.visit_str(&text);
        }
        match part {
            Part::Leaf(leaf) => input.leaf(leaf, visitor),
            Part::None => visitor.visit_none(),
            Part::Some(at) => {
                input.enter()?;
                let value = input.open(at)?;
                match value.part {
                    Part::None | Part::Some(_) => visitor.visit_some(value),
                    _ => value.any(visitor),
                }
            }
            Part::Items(items) => input.items(items, visitor),
            Part::Entries(entries) => input.entries(entries, &[], visitor),
            Part::Variant { name, content, .. } => input.variant_as_json(name, content, visitor),
        }
    }

    /// Reads a primitive value for a receiver that expects one of `leaves`.
    pub(super) fn expect<V: Visitor<'de>>(
        self,
        leaves: &[Leaf],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let value = self.present()?;
        let is_expected = matches!(&value.part, Part::Leaf(leaf) if leaves.contains(leaf));
        value.input.is_plain &= is_expected;
        value.any(visitor)
    }

    /// Whether the sender has a `RawValue` here.
    fn is_raw_json(&self) -> bool {
        matches!(
            self.part,
            Part::Entries(Entries::Fields(RAW_JSON, _) | Entries::NamedFields(RAW_JSON))
        )
    }

    /// Unwraps options for a receiver that expects a map or struct. Rejects the wrapper struct of a `RawValue`.
    fn present_entries(self) -> Result<Self, Misfit> {
        let value = self.without_options()?;
        if value.is_raw_json() {
            misfit("it is a `RawValue` there, and none here")
        } else {
            Ok(value)
        }
    }

    /// Reads a number for a receiver that expects an `f32` (`is_single`) or an `f64`. Fails if the conversion is
    /// inexact, except in the names encoding: such a message may come from JSON, which rounds.
    fn float<V: Visitor<'de>>(self, is_single: bool, visitor: V) -> Result<V::Value, Misfit> {
        let Value { input, part } = self.present()?;
        let inexact = || misfit("the type here has no such number");
        match part {
            Part::Leaf(Leaf::F32) => {
                input.is_plain &= is_single;
                visitor.visit_f32(f32::deserialize(&mut input.bytes)?)
            }
            Part::Leaf(Leaf::F64) => {
                input.is_plain &= !is_single;
                let value = f64::deserialize(&mut input.bytes)?;
                let is_exact = !is_single || value.is_nan() || f64::from(value as f32) == value;
                if is_exact || input.is_named {
                    visitor.visit_f64(value)
                } else {
                    inexact()
                }
            }
            Part::Leaf(leaf) if is_whole_number(leaf) => {
                input.is_plain = false;
                let value = input.leaf(leaf, WholeNumber)?;
                let nearest = if is_single {
                    f64::from(value as f32)
                } else {
                    value as f64
                };
                let is_exact = nearest as i128 == value;
                if is_exact || input.is_named {
                    visitor.visit_f64(nearest)
                } else {
                    inexact()
                }
            }
            part => Value { input, part }.any(visitor),
        }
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

macro_rules! leaves {
    ($($name:ident $leaves:expr;)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
                self.expect($leaves, visitor)
            }
        )*
    };
}

impl<'de> Deserializer<'de> for Value<'_, 'de> {
    type Error = Misfit;

    leaves! {
        deserialize_bool &[Leaf::Bool];
        deserialize_i8 &[Leaf::I8];
        deserialize_u8 &[Leaf::U8];
        deserialize_i16 SIGNED;
        deserialize_i32 SIGNED;
        deserialize_i64 SIGNED;
        deserialize_i128 SIGNED;
        deserialize_u16 UNSIGNED;
        deserialize_u32 UNSIGNED;
        deserialize_u64 UNSIGNED;
        deserialize_u128 UNSIGNED;
        // Plain postcard would accept a longer string and return its first character.
        deserialize_char &[Leaf::Char];
        deserialize_unit &[Leaf::Unit];
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.text(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.text(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.bytes(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.bytes(visitor)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.float(true, visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.float(false, visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.input.is_plain = false;
        self.any(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        self.input.is_plain = false;
        self.input.skip(self.part)?;
        visitor.visit_unit()
    }

    /// Also accepts a value that is not optional at the sender.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        let value = self.ungrouped()?;
        match value.part {
            Part::None => visitor.visit_none(),
            Part::Some(at) => {
                value.input.enter()?;
                visitor.visit_some(value.input.open(at)?)
            }
            Part::Leaf(Leaf::Unit) => {
                value.input.is_plain = false;
                visitor.visit_none()
            }
            _ => {
                value.input.is_plain = false;
                visitor.visit_some(value)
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
        self.input.prefers_texts |= name == WITH_TEXT_FORMS;
        if name != RAW_JSON {
            return visitor.visit_newtype_struct(self);
        }
        let value = self.present()?;
        if !value.is_raw_json() {
            return misfit("it is a `RawValue` here, and none there");
        }
        value.deserialize_any(visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        let has_two_forms = self.input.has_two_forms.get();
        let Value { input, part } = self.present()?;
        match part {
            Part::Items(Items::Same(..)) => {}
            Part::Leaf(Leaf::Bytes) => return input.list_of_bytes(false, visitor),
            // In JSON, a string is not a list.
            Part::Leaf(Leaf::Str) if !input.is_named && !has_two_forms => {
                return input.list_of_bytes(true, visitor);
            }
            Part::Entries(entries) => return input.map_as_list(entries, visitor),
            _ => input.is_plain = false,
        }
        Value { input, part }.any(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let is_by_position = self.input.by_position.is_some();
        let Value { input, part } = if is_by_position { self } else { self.without_options()? };
        match part {
            Part::Items(Items::Each(parts)) if !is_by_position || parts.len() == len => {}
            Part::Items(Items::Pair(..)) if len == 2 => {}
            Part::Entries(Entries::Fields(there, sent)) if is_by_position && sent.len() == len => {
                return input.struct_as_tuple(there, sent, visitor);
            }
            _ if is_by_position => return Value { input, part }.regroup(len, visitor),
            _ => input.is_plain = false,
        }
        Value { input, part }.any(visitor)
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
        let Value { input, part } = self.ungrouped()?.present_entries()?;
        match part {
            Part::Entries(Entries::Same(..)) => {}
            Part::Items(Items::Same(of, len)) if input.by_position.is_some() => {
                return input.list_as_map(of, len, visitor);
            }
            _ => input.is_plain = false,
        }
        Value { input, part }.any(visitor)
    }

    /// Reads the fields by name, or in order if sender and receiver have identical field lists.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let is_struct = matches!(self.part, Part::Entries(Entries::Fields(..)));
        if self.input.by_position.is_some() && !is_struct {
            return self.deserialize_tuple(fields.len(), visitor);
        }
        let Value { input, part } = self.present_entries()?;
        let entries = match part {
            Part::Entries(entries) => entries,
            // JSON may represent a struct as an array of its fields.
            Part::Items(items @ Items::Named) => return input.items(items, visitor),
            _ => return misfit("it has fields here, and none there"),
        };
        let there = match entries {
            Entries::Fields(there, sent) => {
                let names = sent.iter().map(|(name, _)| &name[..]);
                if names.clone().eq(fields.iter().copied()) {
                    return input.items(Items::Fields(sent), visitor);
                }
                if input.by_position.is_some() {
                    return input.fields_by_position((name, fields), (there, sent), visitor);
                }
                let is_missing = |field: &&str| !names.clone().any(|name| name == *field);
                input.may_be_renamed |= sent.len() <= fields.len()
                    && names.clone().any(|name| !fields.contains(&name))
                    && fields.iter().any(is_missing);
                there
            }
            Entries::NamedFields(there) => there,
            _ => "",
        };
        input.is_plain = false;
        // For a struct variant, `name` is empty because the variant name has already been compared.
        let is_same = there == name || name.is_empty();
        input.entries(entries, if is_same { &[] } else { fields }, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let Value { input, part } = self.present()?;
        let (name, number, content) = match part {
            Part::Variant { name, number, content } => (name, number, Some(content)),
            // As in JSON, the name alone stands for a variant without content.
            Part::Leaf(Leaf::Str) => (<&str>::deserialize(&mut input.bytes)?, None, None),
            Part::Entries(entries @ (Entries::Same(..) | Entries::NamedMap)) => {
                return input.variant_of_map(entries, variants, visitor);
            }
            _ => return misfit("it is an enum here, and none there"),
        };
        input.enter()?;
        // The path reveals whether the number selects the same variant at the receiver.
        input.is_plain &= number.is_some();
        visitor.visit_enum(Chosen { input, name, number, content, variants })
    }

    /// Returns the same answer that the serializer gave when it encoded the value, unless that was a plain string.
    fn is_human_readable(&self) -> bool {
        let is_readable = self.input.is_named || self.offers_text();
        self.input.has_two_forms.set(!is_readable);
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
        let Some(Key::Value(Part::Leaf(Leaf::Str), content)) = self.next_key(&mut entries)? else {
            return misfit("it is an enum here, and none there");
        };
        let name = <&str>::deserialize(&mut self.bytes)?;
        let content = Some(content);
        let value =
            visitor.visit_enum(Chosen { input: self, name, number: None, content, variants })?;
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
        content: At,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.enter()?;
        let part = self.part(content)?;
        if let Part::Leaf(Leaf::Unit) = part {
            return visitor.visit_borrowed_str(name);
        }
        visitor.visit_map(NamedContent::new(self, name, part))
    }
}
