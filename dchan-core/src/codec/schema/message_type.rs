//! Trait objects for the types of messages.
//!
//! The user's crate compiles every generic function once for each message type. [`Serializable`] and [`DecodeSlot`]
//! are all that the codec needs of a type, so that the code which calls them is not generic. For the same reason, their
//! implementations use `match` rather than the generic methods of `Result`.

use std::convert::Infallible;

use postcard::ser_flavors::Flavor;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Misfit, ReceivedType, SentSchema,
    learn::{Learner, NeedsNames},
    names,
};
use crate::codec::{self, EncodeError, shape::Shape};

/// A value that can be encoded in each of the ways that the codec has.
pub(crate) trait Serializable {
    /// Returns the size of the value in postcard.
    fn plain_size(&self) -> Result<u64, EncodeError>;
    /// Writes the value with postcard, and returns its [shape](SentSchema::shape_of). `schema` is that of its type.
    fn write_plain(&self, to: &mut dyn ByteSink, schema: &SentSchema) -> Result<u64, EncodeError>;
    /// Writes the value with the [names] of its fields.
    fn write_named(&self, to: &mut dyn ByteSink) -> Result<(), EncodeError>;
    /// Extends a schema by the value. See [`Learner::visit`].
    fn teach(&self, learner: &mut Learner) -> Result<Shape, NeedsNames>;
}

impl<T: Serialize> Serializable for T {
    fn plain_size(&self) -> Result<u64, EncodeError> {
        codec::size(self)
    }

    fn write_plain(&self, to: &mut dyn ByteSink, schema: &SentSchema) -> Result<u64, EncodeError> {
        match codec::encode_shaped(self, to, schema) {
            Ok(((), shape)) => Ok(shape),
            Err(why) => Err(why),
        }
    }

    fn write_named(&self, to: &mut dyn ByteSink) -> Result<(), EncodeError> {
        names::encode(self, to)
    }

    fn teach(&self, learner: &mut Learner) -> Result<Shape, NeedsNames> {
        learner.visit(self)
    }
}

/// A variable that a message can be decoded into. It is empty before, and stays empty if decoding fails.
pub(crate) trait DecodeSlot {
    /// Decodes a message with postcard alone, and returns whether that has succeeded.
    fn decode_plain(&mut self, message: &[u8]) -> bool;
    /// Decodes a message of an announced type, as [`ReceivedType::decode_as`] does.
    fn decode_as(
        &mut self,
        announced: &ReceivedType,
        message: &[u8],
        type_key: u64,
    ) -> Result<(), Misfit>;
}

impl<T: DeserializeOwned> DecodeSlot for Option<T> {
    fn decode_plain(&mut self, message: &[u8]) -> bool {
        *self = codec::decode(message);
        self.is_some()
    }

    fn decode_as(
        &mut self,
        announced: &ReceivedType,
        message: &[u8],
        type_key: u64,
    ) -> Result<(), Misfit> {
        match announced.decode_as(message, type_key) {
            Ok(value) => {
                *self = Some(value);
                Ok(())
            }
            Err(why) => Err(why),
        }
    }
}

/// The output of a [`Serializable`].
pub(crate) trait ByteSink {
    fn put_byte(&mut self, byte: u8);
    fn put_bytes(&mut self, bytes: &[u8]);
}

impl ByteSink for Vec<u8> {
    fn put_byte(&mut self, byte: u8) {
        self.push(byte);
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Counts bytes instead of storing them.
#[derive(Default)]
pub(crate) struct ByteCount(pub(crate) u64);

impl ByteSink for ByteCount {
    fn put_byte(&mut self, _: u8) {
        self.0 += 1;
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.0 += bytes.len() as u64;
    }
}

impl Flavor for &mut (dyn ByteSink + '_) {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.put_byte(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.put_bytes(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}
