//! Decodes the contents of lists, structs and enums for the `Reader`, which compares each value with the sender's type
//! trace on the way.

use serde::{
    Deserialize,
    de::{
        DeserializeSeed, EnumAccess, IntoDeserializer, MapAccess, SeqAccess, VariantAccess, Visitor,
    },
};

use super::{Location, Reader, Stop};
use crate::codec::{MAX_PREALLOCATED_ELEMENTS, trace::MAX_COMPARED_ELEMENTS};

/// The elements of a list or a map.
pub(super) struct Elements<'a, 'de, 't> {
    reader: &'a mut Reader<'de, 't>,
    left: usize,
    /// The number of elements or entries that have begun, including the current one.
    begun: usize,
}

/// Fields without names.
pub(super) struct TupleFields<'a, 'de, 't> {
    reader: &'a mut Reader<'de, 't>,
    name: Option<&'static str>,
    len: usize,
    /// The index of the next field.
    at: usize,
}

/// Fields with names.
pub(super) struct Fields<'a, 'de, 't> {
    reader: &'a mut Reader<'de, 't>,
    name: &'static str,
    fields: &'static [&'static str],
    /// The index of the next field.
    at: usize,
}

/// Reads the variant of an enum, and then its content.
pub(super) struct Variants<'a, 'de, 't> {
    pub(super) reader: &'a mut Reader<'de, 't>,
    pub(super) name: &'static str,
    pub(super) variants: &'static [&'static str],
    /// The name of the variant at the sender. `None` if the type trace does not cover it.
    pub(super) sent_name: Option<&'t str>,
}

/// The content of a variant.
pub(super) struct Content<'a, 'de, 't> {
    reader: &'a mut Reader<'de, 't>,
    variant: &'static str,
}

impl<'a, 'de, 't> Elements<'a, 'de, 't> {
    /// Starts a list or map that has `len` elements or entries in the message.
    pub(super) fn new(reader: &'a mut Reader<'de, 't>, len: usize) -> Self {
        Self { reader, left: len, begun: 0 }
    }

    /// Decodes an element, key or value. Only the first [`MAX_COMPARED_ELEMENTS`] elements are compared, because the
    /// type trace contains no more.
    fn read<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Stop> {
        if self.begun <= MAX_COMPARED_ELEMENTS {
            return seed.deserialize(&mut *self.reader);
        }

        self.reader.uncompared_lists += 1;
        let value = seed.deserialize(&mut *self.reader)?;
        self.reader.uncompared_lists -= 1;
        Ok(value)
    }

    /// Decodes the next element of a list, or the next key of a map. `None` at the end.
    fn next<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Stop> {
        let Some(left) = self.left.checked_sub(1) else {
            return Ok(None);
        };
        self.left = left;
        self.begun += 1;
        self.read(seed).map(Some)
    }
}

impl<'de> SeqAccess<'de> for &mut Elements<'_, 'de, '_> {
    type Error = Stop;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Stop> {
        self.next(seed)
    }

    /// Limited, as some types allocate memory for all announced elements.
    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(MAX_PREALLOCATED_ELEMENTS))
    }
}

impl<'de> MapAccess<'de> for &mut Elements<'_, 'de, '_> {
    type Error = Stop;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Stop> {
        self.next(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Stop> {
        self.read(seed)
    }

    /// Limited, as some types allocate memory for all announced entries.
    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(MAX_PREALLOCATED_ELEMENTS))
    }
}

impl<'a, 'de, 't> TupleFields<'a, 'de, 't> {
    /// Starts `len` fields. `name` is that of their struct or variant, and describes a difference. It is `None` for a
    /// tuple.
    pub(super) fn new(
        reader: &'a mut Reader<'de, 't>,
        name: Option<&'static str>,
        len: usize,
    ) -> Self {
        Self { reader, name, len, at: 0 }
    }
}

impl<'de> SeqAccess<'de> for TupleFields<'_, 'de, '_> {
    type Error = Stop;

    /// Decodes the next field, after recording its position for error messages.
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Stop> {
        if self.at == self.len {
            return Ok(None);
        }

        if let Some(name) = self.name {
            self.reader.location = Location::Nth(name, self.at);
        }
        self.at += 1;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.len - self.at)
    }
}

impl<'a, 'de, 't> Fields<'a, 'de, 't> {
    /// Decodes the fields for `visitor`, after comparing their names with those at the sender. Fails if a field has
    /// another position at the sender. Other differences between names are only recorded.
    pub(super) fn read<V: Visitor<'de>>(
        reader: &'a mut Reader<'de, 't>,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        reader.compare_fields(name, fields)?;
        visitor.visit_seq(Self { reader, name, fields, at: 0 })
    }
}

impl<'de> SeqAccess<'de> for Fields<'_, 'de, '_> {
    type Error = Stop;

    /// Decodes the next field, after recording its name for error messages.
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Stop> {
        let Some(field) = self.fields.get(self.at) else {
            return Ok(None);
        };

        self.reader.location = Location::Field(self.name, field);
        self.at += 1;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.fields.len() - self.at)
    }
}

impl<'a, 'de, 't> EnumAccess<'de> for Variants<'a, 'de, 't> {
    type Error = Stop;
    type Variant = Content<'a, 'de, 't>;

    /// Decodes the number of the variant, and compares the variant's name with that at the sender.
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), Stop> {
        let Self { reader, name, variants, sent_name } = self;
        let number = u32::deserialize(&mut reader.bytes)?;
        if let Some(sent_name) = sent_name {
            reader.compare_variant(name, variants, number as usize, sent_name)?;
        }

        // The name serves only to describe a difference. It is empty if the receiver has no variant with this number.
        let variant = variants.get(number as usize).copied().unwrap_or_default();
        reader.location = Location::Variant(name, variant);
        let value = seed.deserialize(IntoDeserializer::<Stop>::into_deserializer(number))?;
        Ok((value, Content { reader, variant }))
    }
}

impl<'de> VariantAccess<'de> for Content<'_, 'de, '_> {
    type Error = Stop;

    fn unit_variant(self) -> Result<(), Stop> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Stop> {
        seed.deserialize(self.reader)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_seq(TupleFields::new(self.reader, Some(self.variant), len))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        Fields::read(self.reader, self.variant, fields, visitor)
    }
}
