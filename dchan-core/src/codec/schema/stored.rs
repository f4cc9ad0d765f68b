//! Messages encoded for storage.

use std::any::{Any, TypeId};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Described, Misfit, SentSchema, Serializable, names,
    received::{decode_by, decode_start},
    sent::{named_schema, with_length},
};

/// An encoded message together with the schema of its type. It can be stored, and later decoded or sent even by a
/// program whose version of the type has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    /// The encoded schema. It is identical for most messages of a type.
    pub schema: Bytes,
    /// The encoded value.
    pub value: Bytes,
}

/// The error returned when a value cannot be encoded for storage.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NotStorable(String);

impl StoredMessage {
    /// Encodes a value for storage.
    ///
    /// Fails if the value cannot be encoded or contains a [`Sender`](crate::Sender), whose receiving process may no
    /// longer exist when the message is read.
    pub fn new<T: Serialize + 'static>(value: &T) -> Result<Self, NotStorable> {
        Self::described_by(value, &SentSchema::of(TypeId::of::<T>()))
    }

    /// Like [`new`](Self::new), but writes the name of each field into the value. Readers then convert it as they would
    /// JSON.
    pub fn with_names<T: Serialize + 'static>(value: &T) -> Result<Self, NotStorable> {
        // Only its type shows that an empty vector is one of bytes.
        match (value as &dyn Any).downcast_ref::<Vec<u8>>() {
            Some(bytes) => Self::named(&Bytes::copy_from_slice(bytes)),
            None => Self::named(value),
        }
    }

    /// Encodes a value in the [names] encoding.
    fn named(value: &dyn Serializable) -> Result<Self, NotStorable> {
        let mut message = Vec::new();
        value
            .write_named(&mut message)
            .map_err(|error| NotStorable(error.to_string()))?;

        // Without a schema, a list of `u8` is a list of numbers. It would have twice the size, and commands would get
        // it as JSON.
        if let Some(bytes) = names::as_byte_list(&message) {
            return Self::named(&Bytes::from(bytes));
        }

        Ok(Self { schema: named_schema().into(), value: message.into() })
    }

    /// Like [`new`](Self::new), but uses the given `schema`, which may be extended from the value.
    pub(crate) fn described_by(
        value: &dyn Serializable,
        schema: &SentSchema,
    ) -> Result<Self, NotStorable> {
        let described = Described::new(value, schema);
        let Described { schema, message } =
            described.map_err(|error| NotStorable(error.to_string()))?;
        Ok(Self { schema: schema.into(), value: message.into() })
    }

    /// Decodes the value as `T`, which may differ from the type that was encoded.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, Misfit> {
        decode_by(&self.schema, &self.value)
    }

    /// Like [`read`](Self::read), for a type that reads only the start of a value, such as a preview.
    #[doc(hidden)]
    pub fn read_start<T: DeserializeOwned>(&self) -> Result<T, Misfit> {
        decode_start(&self.schema, &self.value)
    }

    /// Returns the message with its schema inline: the length of the schema, the schema, and the value.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = with_length(&self.schema);
        bytes.extend_from_slice(&self.value);
        bytes
    }
}
