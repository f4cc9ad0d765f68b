//! Reads an enum variant and its content.
//!
//! This reader selects a variant by its name, whereas *plain postcard*, which decodes without the schema, selects it by
//! its number. Plain postcard is used for later messages only if `is_plain` stays set, and if both have computed the
//! same *path*: a hash of the deserialize calls and, for most types, of the selected variants.

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, MapAccess, VariantAccess, Visitor,
    value::BorrowedStrDeserializer,
};

use super::{Input, Misfit, Part, TypeRef, misfit};
use crate::codec::schema::Leaf;

/// The variant that the sender has chosen, for a receiver that expects an enum.
pub(super) struct Chosen<'a, 'de> {
    pub(super) input: &'a mut Input<'de>,
    pub(super) name: &'de str,
    /// The index of the variant at the sender. `None` if the message has only its name.
    pub(super) number: Option<u32>,
    /// `None` if the sender sent a string instead of an enum.
    pub(super) content: Option<TypeRef>,
    /// The names of the receiver's variants.
    pub(super) variants: &'static [&'static str],
}

/// Identifies a variant: by its name, or by its number for a receiver that asks for a number.
struct Identifier<'de> {
    name: &'de str,
    /// `None` unless the receiver lists the name at this index.
    number: Option<u32>,
}

/// Implements the methods by which a handwritten `Deserialize` asks for the number of a variant.
macro_rules! numbers {
    ($($name:ident)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
                match self.number {
                    Some(number) => visitor.visit_u32(number),
                    None => self.deserialize_any(visitor),
                }
            }
        )*
    };
}

impl<'de> Deserializer<'de> for Identifier<'de> {
    type Error = Misfit;

    numbers! { deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_borrowed_str(self.name)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        BorrowedStrDeserializer::new(self.name).deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'de> EnumAccess<'de> for Chosen<'_, 'de> {
    type Error = Misfit;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self), Misfit> {
        if let Some(number) = self.number {
            self.input.walk.path.borrow_mut().add_number(number);
        }

        // The sender's number is offered only if it stands for the same name at the receiver.
        let number = self
            .number
            .filter(|&number| self.variants.get(number as usize) == Some(&self.name));

        // Plain postcard selects the variant by its number. If the path shows the selected variant, a wrong selection
        // makes the two paths differ. Otherwise, plain postcard can be trusted only if the number is right.
        let path_shows_variant = self.input.walk.shows_variant.get();
        self.input.is_plain &= path_shows_variant || number.is_some();

        let chosen = seed.deserialize(Identifier { name: self.name, number })?;
        Ok((chosen, self))
    }
}

impl<'a, 'de> Chosen<'a, 'de> {
    /// Returns the deserializer for the content. A variant that was sent as a string has a unit as its content.
    fn open(self) -> Result<&'a mut Input<'de>, Misfit> {
        match self.content {
            Some(content) => self.input.open(content),
            None => {
                self.input.part = Part::Leaf(Leaf::Unit);
                Ok(self.input)
            }
        }
    }
}

impl<'de> VariantAccess<'de> for Chosen<'_, 'de> {
    type Error = Misfit;

    fn unit_variant(self) -> Result<(), Misfit> {
        let is_known = self.variants.contains(&self.name);
        let input = self.open()?;
        match input.part {
            Part::Leaf(Leaf::Unit) => Ok(()),
            // `#[serde(other)]` catches variants that the receiver does not know.
            _ if !is_known => {
                input.is_plain = false;
                input.skip()
            }
            _ => misfit("its variant has a value there, and none here"),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Misfit> {
        seed.deserialize(self.open()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Misfit> {
        self.open()?.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        // The empty name says that the names need no comparison, as the variant was already matched by its name.
        self.open()?.deserialize_struct("", fields, visitor)
    }
}

/// A variant as a map with one entry, for a receiver that takes any value. The name and the content are each
/// taken when they are read.
pub(super) struct NamedContent<'a, 'de> {
    name: Option<&'de str>,
    /// Its current value is the content.
    content: Option<&'a mut Input<'de>>,
}

impl<'a, 'de> NamedContent<'a, 'de> {
    pub(super) fn new(name: &'de str, content: &'a mut Input<'de>) -> Self {
        Self { name: Some(name), content: Some(content) }
    }
}

impl<'de> MapAccess<'de> for NamedContent<'_, 'de> {
    type Error = Misfit;

    fn next_key_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Misfit> {
        let Some(name) = self.name.take() else {
            return Ok(None);
        };
        seed.deserialize(BorrowedStrDeserializer::new(name)).map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Misfit> {
        match self.content.take() {
            Some(content) => seed.deserialize(content),
            None => misfit("a value was read before its key"),
        }
    }
}
