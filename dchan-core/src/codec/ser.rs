//! Encodes values with postcard, and computes their shape (the fingerprint of the serialize calls).
//!
//! This module calls postcard's serializer only for primitives, tags and lengths. It visits the parts of a value
//! itself, so that it can limit their depth and collect their shapes.
//!
//! The fingerprints of a value's [branches](super::branch) serve as cache keys: a schema describes a value if each of
//! its branches has occurred in a value from which the schema was learned. `schema/learn.rs` must therefore compute the
//! same fingerprints as this file does.

use std::{cell::Cell, fmt};

use postcard::varint::{
    varint_max, varint_u32, varint_u64, varint_u128, zig_zag_i32, zig_zag_i64, zig_zag_i128,
};
use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::{
    Buffer, EncodeError, Failed, MAX_DEPTH, WriteError,
    branch::{Branches, Place},
    schema::{Leaf, SentSchema},
    shape::{self, CONTENT, KEY, Shape},
};

/// The error for a list or map that has more or fewer elements than it has declared.
const WRONG_LENGTH: EncodeError =
    EncodeError::NeedsNames("it has a list of another length than it says");

/// The destination of an encoded value.
pub(super) struct Output<'s, F: Buffer> {
    buffer: F,
    branches: Branches<'s>,
    /// Why a part could not be encoded. The serde calls themselves return only [`Failed`].
    error: Option<EncodeError>,
}

/// Encodes a value or a part of one, and returns its shape. The output is identical to postcard's.
pub(super) struct Encoder<'a, 's, F: Buffer> {
    output: &'a mut Output<'s, F>,
    place: Place,
    /// How many more levels may be nested.
    depth: u32,
}

/// Encodes the fields of a struct or a tuple. The other `Parts`, in the field `shape`, is the running hash of those
/// fields.
pub(super) struct Parts<'a, 's, F: Buffer> {
    encoder: Encoder<'a, 's, F>,
    shape: shape::Parts,
    /// The index of the next field.
    position: u64,
}

/// The elements of a list or a map.
pub(super) struct Elements<'a, 's, F: Buffer> {
    encoder: Encoder<'a, 's, F>,
    /// The shapes of the last key, and of the last element or value. 0 before the first.
    last_key: u64,
    last_content: u64,
    /// The number of elements still expected. It wraps around if there are too many, and so is not 0 at the end.
    left: usize,
}

impl<F: Buffer> Output<'_, F> {
    /// Encodes a whole value, and returns its shape, or 0 without a `schema`. Fails even if the value's `Serialize`
    /// ignores the failure of a part, because the receiver would decode the next part in place of the missing one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn encode<T: Serialize + ?Sized>(
        value: &T,
        buffer: F,
        schema: Option<&SentSchema>,
    ) -> Result<(F::Output, u64), EncodeError> {
        let branches = Branches::compared_with(schema.map(SentSchema::branches));
        let mut output = Output { buffer, branches, error: None };
        let encoder = Encoder { output: &mut output, place: Place::ROOT, depth: MAX_DEPTH };
        let encoded = value.serialize(encoder);

        match (encoded, output.error) {
            (Ok(shape), None) => {
                output.branches.add(Place::ROOT, shape.get());
                let shape = match schema {
                    Some(schema) => schema.shape_of(&output.branches),
                    None => 0,
                };
                let Ok(bytes) = output.buffer.finalize();
                Ok((bytes, shape))
            }
            // If no error is recorded, the value's own `Serialize` has failed.
            (_, error) => Err(error.unwrap_or_else(refusal)),
        }
    }

    /// Records the error, unless an earlier one is already recorded.
    #[cold]
    fn fail(&mut self, error: EncodeError) -> Failed {
        self.error.get_or_insert(error);
        Failed
    }

    /// Records that the `Serialize` of a part has failed, unless an earlier error is already recorded.
    #[cold]
    fn fail_in_part(&mut self) -> Failed {
        self.error.get_or_insert_with(refusal);
        Failed
    }

    /// Calls postcard's serializer, and records its error if it fails.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn put(
        &mut self,
        write: impl FnOnce(&mut postcard::Serializer<&mut F>) -> Result<(), WriteError>,
    ) -> Result<(), Failed> {
        match write(&mut postcard::Serializer::from_flavor(&mut self.buffer)) {
            Ok(()) => Ok(()),
            Err(error) => {
                self.error = Some(error.into());
                Err(Failed)
            }
        }
    }
}

/// Returns the error for a `Serialize` that has just failed by itself.
#[cold]
fn refusal() -> EncodeError {
    EncodeError::Refused(Failed::take_reason().unwrap_or_default().into())
}

impl<'a, 's, F: Buffer> Encoder<'a, 's, F> {
    /// Starts a value that contains others. Fails beyond [`MAX_DEPTH`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn enter(self) -> Result<Self, Failed> {
        match self.depth.checked_sub(1) {
            Some(depth) => Ok(Self { depth, ..self }),
            None => Err(self.output.fail(EncodeError::TooDeep)),
        }
    }

    /// Starts a variant, whose parts have other places than those of other variants.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn enter_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<Self, Failed> {
        // Every kind of variant begins with its index, which is all that postcard writes for a unit variant.
        self.output.put(|to| to.serialize_unit_variant(name, index, variant))?;
        Self { place: self.place.inner(index.into()), ..self }.enter()
    }

    /// Ends a variant, which is a branch.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn end_variant(self, shape: shape::Parts) -> Shape {
        self.output.branches.add(self.place, shape.end().get());
        Shape::ENUM
    }

    /// Encodes a part of this value. A failure is recorded, because the `Serialize` of this value may ignore it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn part<T: Serialize + ?Sized>(&mut self, place: Place, value: &T) -> Result<Shape, Failed> {
        let encoded =
            value.serialize(Encoder { output: &mut *self.output, place, depth: self.depth });
        encoded.map_err(|Failed| self.output.fail_in_part())
    }

    /// Starts a list or a map, whose length has been written.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn elements(self, len: Option<usize>) -> Result<Elements<'a, 's, F>, Failed> {
        Ok(Elements {
            encoder: self.enter()?,
            last_key: 0,
            last_content: 0,
            // `len` is `Some`, because postcard has already rejected a list of unknown length.
            left: len.unwrap_or_default(),
        })
    }
}

impl<'a, 's, F: Buffer> Parts<'a, 's, F> {
    /// `encoder` has entered the value.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn new(encoder: Encoder<'a, 's, F>, shape: shape::Parts) -> Self {
        Self { encoder, shape, position: 0 }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn next_place(&mut self) -> Place {
        let place = self.encoder.place.inner(self.position);
        self.position += 1;
        place
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn finish(self) -> Shape {
        self.shape.end()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn finish_variant(self) -> Shape {
        self.encoder.end_variant(self.shape)
    }
}

impl<F: Buffer> Elements<'_, '_, F> {
    /// Fails if the declared length was wrong. Self-describing formats ignore the length, but postcard relies on it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn finish(self, shape: Shape) -> Result<Shape, Failed> {
        if self.left != 0 {
            return Err(self.encoder.output.fail(WRONG_LENGTH));
        }
        Ok(shape)
    }
}

/// Implements the methods for primitive values, each with the [`Leaf`] that is its shape.
macro_rules! primitives {
    ($($name:ident($type:ty) => $leaf:ident;)*) => {
        $(
            // If a program sends a type in several ways, this method has several callers. Without forced inlining, the
            // compiler would then emit a call for each field.
            #[cfg_attr(not(debug_assertions), inline(always))]
            fn $name(self, value: $type) -> Result<Shape, Failed> {
                self.output.put(|to| to.$name(value))?;
                Ok(const { Shape::leaf(Leaf::$leaf) })
            }
        )*
    };
}

/// Like `primitives`, for wide integers. postcard would write their bytes one by one, and the buffer of a lane checks
/// its space for each write. So these methods write all bytes at once.
macro_rules! varints {
    ($($name:ident($value:ident: $type:ty) => $leaf:ident, $varint:ident($unsigned:expr);)*) => {
        $(
            #[cfg_attr(not(debug_assertions), inline(always))]
            fn $name(self, $value: $type) -> Result<Shape, Failed> {
                let mut bytes = [0; varint_max::<$type>()];
                let Ok(()) = self.output.buffer.try_extend($varint($unsigned, &mut bytes));
                Ok(const { Shape::leaf(Leaf::$leaf) })
            }
        )*
    };
}

/// Notes whether the `Display` of a value fails. postcard ignores that, and would send the part of the text before it.
struct CheckedDisplay<'a, T: ?Sized> {
    value: &'a T,
    has_failed: Cell<bool>,
}

impl<T: fmt::Display + ?Sized> fmt::Display for CheckedDisplay<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f).inspect_err(|_| self.has_failed.set(true))
    }
}

impl<'a, 's, F: Buffer> Serializer for Encoder<'a, 's, F> {
    type Ok = Shape;
    type Error = Failed;
    type SerializeSeq = Elements<'a, 's, F>;
    type SerializeTuple = Parts<'a, 's, F>;
    type SerializeTupleStruct = Parts<'a, 's, F>;
    type SerializeTupleVariant = Parts<'a, 's, F>;
    type SerializeMap = Elements<'a, 's, F>;
    type SerializeStruct = Parts<'a, 's, F>;
    type SerializeStructVariant = Parts<'a, 's, F>;

    primitives! {
        serialize_bool(bool) => Bool;
        serialize_i8(i8) => I8;
        serialize_i16(i16) => I16;
        serialize_u8(u8) => U8;
        serialize_u16(u16) => U16;
        serialize_f32(f32) => F32;
        serialize_f64(f64) => F64;
        serialize_char(char) => Char;
        serialize_str(&str) => Str;
        serialize_bytes(&[u8]) => Bytes;
        serialize_unit_struct(&'static str) => Unit;
    }

    varints! {
        serialize_i32(value: i32) => I32, varint_u32(zig_zag_i32(value));
        serialize_i64(value: i64) => I64, varint_u64(zig_zag_i64(value));
        serialize_i128(value: i128) => I128, varint_u128(zig_zag_i128(value));
        serialize_u32(value: u32) => U32, varint_u32(value);
        serialize_u64(value: u64) => U64, varint_u64(value);
        serialize_u128(value: u128) => U128, varint_u128(value);
    }

    #[inline]
    fn serialize_unit(self) -> Result<Shape, Failed> {
        Ok(const { Shape::leaf(Leaf::Unit) })
    }

    #[inline]
    fn collect_str<T: fmt::Display + ?Sized>(self, value: &T) -> Result<Shape, Failed> {
        let checked = CheckedDisplay { value, has_failed: Cell::new(false) };
        self.output.put(|to| to.collect_str(&checked))?;
        if checked.has_failed.get() {
            return Err(self.output.fail(EncodeError::Display));
        }

        Ok(const { Shape::leaf(Leaf::Str) })
    }

    /// Counts as one nesting level, like `Some`, because the decoder checks the depth for both cases alike.
    #[inline]
    fn serialize_none(self) -> Result<Shape, Failed> {
        let entered = self.enter()?;
        entered.output.put(|to| to.serialize_none())?;
        Ok(Shape::OPTION)
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, Failed> {
        let mut entered = self.enter()?;
        // A unit has no bytes, so this writes only the tag.
        entered.output.put(|to| to.serialize_some(&()))?;

        let place = entered.place.inner(CONTENT);
        let content = entered.part(place, value)?;
        entered.output.branches.add(place, content.get());
        Ok(Shape::OPTION)
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<Shape, Failed> {
        let mut entered = self.enter()?;
        let content = entered.part(entered.place.inner(CONTENT), value)?;
        Ok(shape::Parts::NEWTYPE.with(content).end())
    }

    /// Counts as one level, as the other variants do.
    #[inline]
    fn serialize_unit_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<Shape, Failed> {
        let entered = self.enter_variant(name, index, variant)?;
        Ok(entered.end_variant(shape::Parts::of_variant(index, variant)))
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Shape, Failed> {
        let mut entered = self.enter_variant(name, index, variant)?;
        let content = entered.part(entered.place.inner(CONTENT), value)?;
        Ok(entered.end_variant(shape::Parts::of_variant(index, variant).with(content)))
    }

    #[inline]
    fn serialize_seq(self, len: Option<usize>) -> Result<Elements<'a, 's, F>, Failed> {
        self.output.put(|to| to.serialize_seq(len).map(drop))?;
        self.elements(len)
    }

    #[inline]
    fn serialize_map(self, len: Option<usize>) -> Result<Elements<'a, 's, F>, Failed> {
        self.output.put(|to| to.serialize_map(len).map(drop))?;
        self.elements(len)
    }

    #[inline]
    fn serialize_tuple(self, len: usize) -> Result<Parts<'a, 's, F>, Failed> {
        Ok(Parts::new(self.enter()?, shape::Parts::of_tuple(len)))
    }

    #[inline]
    fn serialize_tuple_struct(
        self,
        _: &'static str,
        len: usize,
    ) -> Result<Parts<'a, 's, F>, Failed> {
        Ok(Parts::new(self.enter()?, shape::Parts::of_tuple(len)))
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Parts<'a, 's, F>, Failed> {
        let entered = self.enter_variant(name, index, variant)?;
        Ok(Parts::new(entered, shape::Parts::of_tuple_variant(index, variant, len)))
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, len: usize) -> Result<Parts<'a, 's, F>, Failed> {
        Ok(Parts::new(self.enter()?, shape::Parts::of_struct(name, len)))
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Parts<'a, 's, F>, Failed> {
        let entered = self.enter_variant(name, index, variant)?;
        Ok(Parts::new(entered, shape::Parts::of_struct_variant(index, variant, len)))
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<F: Buffer> SerializeSeq for Elements<'_, '_, F> {
    type Ok = Shape;
    type Error = Failed;

    #[inline]
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
        let place = self.encoder.place.inner(CONTENT);
        let shape = self.encoder.part(place, value)?;
        self.encoder
            .output
            .branches
            .add_element(place, shape.get(), &mut self.last_content);
        self.left = self.left.wrapping_sub(1);
        Ok(())
    }

    #[inline]
    fn end(self) -> Result<Shape, Failed> {
        self.finish(Shape::LIST)
    }
}

impl<F: Buffer> SerializeMap for Elements<'_, '_, F> {
    type Ok = Shape;
    type Error = Failed;

    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Failed> {
        let place = self.encoder.place.inner(KEY);
        let shape = self.encoder.part(place, key)?;
        self.encoder.output.branches.add_element(place, shape.get(), &mut self.last_key);
        Ok(())
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
        self.serialize_element(value)
    }

    #[inline]
    fn end(self) -> Result<Shape, Failed> {
        self.finish(Shape::MAP)
    }
}

/// Implements serde's traits for fields without names.
macro_rules! parts {
    ($($part:ident: $name:ident, $finish:ident;)*) => {
        $(
            impl<F: Buffer> $part for Parts<'_, '_, F> {
                type Ok = Shape;
                type Error = Failed;

                #[cfg_attr(not(debug_assertions), inline(always))]
                fn $name<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
                    let place = self.next_place();
                    let field = self.encoder.part(place, value)?;
                    self.shape = self.shape.with(field);
                    Ok(())
                }

                #[cfg_attr(not(debug_assertions), inline(always))]
                fn end(self) -> Result<Shape, Failed> {
                    Ok(self.$finish())
                }
            }
        )*
    };
}

/// Implements serde's traits for fields with names. The names are part of the shape, but are not written.
macro_rules! named_parts {
    ($($part:ident: $finish:ident;)*) => {
        $(
            impl<F: Buffer> $part for Parts<'_, '_, F> {
                type Ok = Shape;
                type Error = Failed;

                #[cfg_attr(not(debug_assertions), inline(always))]
                fn serialize_field<T: Serialize + ?Sized>(
                    &mut self,
                    key: &'static str,
                    value: &T,
                ) -> Result<(), Failed> {
                    let place = self.next_place();
                    let field = self.encoder.part(place, value)?;
                    self.shape = self.shape.with_name(key).with(field);
                    Ok(())
                }

                /// Fails: postcard writes no field names, so the receiver would decode the next field in place of the
                /// skipped one.
                fn skip_field(&mut self, key: &'static str) -> Result<(), Failed> {
                    Err(self.encoder.output.fail(EncodeError::LeftOut(key)))
                }

                #[cfg_attr(not(debug_assertions), inline(always))]
                fn end(self) -> Result<Shape, Failed> {
                    Ok(self.$finish())
                }
            }
        )*
    };
}

parts! {
    SerializeTuple: serialize_element, finish;
    SerializeTupleStruct: serialize_field, finish;
    SerializeTupleVariant: serialize_field, finish_variant;
}

named_parts! {
    SerializeStruct: finish;
    SerializeStructVariant: finish_variant;
}
