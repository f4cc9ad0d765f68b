//! Asks dchan's decoder for the text forms of types that also have a binary form, such as uuids and addresses.

use std::{fmt, marker::PhantomData};

use dchan_core::internal::WITH_TEXT_FORMS;
use serde::{Deserialize, Deserializer, de::Visitor};

/// Wraps a type that accepts any value, so that it gets uuids and addresses as strings, as it would from `serde_json`.
#[derive(Debug)]
pub struct WithTextForms<T>(pub T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for WithTextForms<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // The decoder recognizes the request by the name of the newtype.
        from.deserialize_newtype_struct(WITH_TEXT_FORMS, Content(PhantomData)).map(Self)
    }
}

struct Content<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Content<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        T::deserialize(from)
    }
}
