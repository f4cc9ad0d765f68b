//! Messages that are kept as bytes.

use std::any::TypeId;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{Described, Misfit, SentSchema, Serializable, received::decode_by};
use crate::codec::Matching;

/// A message as bytes, with the schema of its type: it can be kept, and read or sent later, by programs whose type has
/// changed since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    /// Describes the type. It is the same for most messages of a type.
    pub schema: Bytes,
    /// The value.
    pub value: Bytes,
}

/// Why a value cannot be kept as bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NotStorable(String);

impl StoredMessage {
    /// Encodes a value. Fails if that is impossible, as for one with a [`Sender`](crate::Sender): no process may be there
    /// to receive from it later.
    pub fn new<T: Serialize + 'static>(value: &T) -> Result<Self, NotStorable> {
        Self::described_by(value, &SentSchema::of(TypeId::of::<T>()))
    }

    /// As [`new`](Self::new), for a value whose type `schema` describes. It may learn from the value.
    pub(crate) fn described_by(
        value: &dyn Serializable,
        schema: &SentSchema,
    ) -> Result<Self, NotStorable> {
        let described = Described::new(value, schema);
        let Described { schema, message } =
            described.map_err(|error| NotStorable(error.to_string()))?;
        Ok(Self { schema: schema.into(), value: message.into() })
    }

    /// Decodes the value as `T`, which need not be the type that it had. Fields whose names `T` lacks may be matched by
    /// their position: [`Node::read_stored`](crate::Node::read_stored) reports that, and follows the node's settings.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, Misfit> {
        decode_by(&self.schema, &self.value, Matching::NameOrPosition).map(|read| read.value)
    }

    /// The message as a receiver gets it that is not told of the type in another way: the length of the schema, the schema
    /// and the value.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = super::sent::with_length(&self.schema);
        bytes.extend_from_slice(&self.value);
        bytes
    }
}
