//! Records the type trace of a value: its description for a receiver that does not support schemas. `Kind` has the
//! format. The error `Stop` ends the recording, and what was recorded until then is still used.

use std::fmt::Display;

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::{Kind, MAX_COMPARED_ELEMENTS, MAX_TRACE_BYTES, Stop, compared_part};
use crate::codec::MAX_DEPTH;

/// Returns the type trace of a value: the kinds and names of its parts, which the receiver compares with its own type.
/// The result has at most [`MAX_TRACE_BYTES`] bytes, and ends early if the value cannot be encoded.
pub(crate) fn trace<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut recorder = Recorder { trace: Vec::new(), depth: MAX_DEPTH };
    let recorded = value.serialize(&mut recorder);
    if recorded.is_ok() {
        recorder.trace.push(Kind::Last as u8);
    }

    // Names are added without checking the size limit, so the type trace may be too long.
    recorder.trace.truncate(MAX_TRACE_BYTES);
    recorder.trace
}

/// A serializer whose output is the type trace.
struct Recorder {
    trace: Vec<u8>,
    /// How many more levels of nesting are allowed.
    depth: u32,
}

/// A list or a map.
struct Elements<'a> {
    recorder: &'a mut Recorder,
    /// The number of elements or entries that have begun.
    count: usize,
}

/// Fields with names.
struct Fields<'a> {
    recorder: &'a mut Recorder,
    /// Where the struct begins in the type trace.
    start: usize,
    name: &'static str,
    fields: Vec<&'static str>,
}

/// Fields without names.
struct TupleFields<'a>(&'a mut Recorder);

impl Recorder {
    /// Appends the kind of a value to the type trace. Ends the recording if the type trace is full.
    fn record_kind(&mut self, kind: Kind) -> Result<(), Stop> {
        // Nothing more would be kept, so the rest of a large value is skipped.
        if self.trace.len() >= MAX_TRACE_BYTES {
            return Err(Stop);
        }
        self.trace.push(kind as u8);
        Ok(())
    }

    /// Records an enum by the name of its variant. The content of the variant must be recorded next.
    fn record_variant(&mut self, name: &str) -> Result<(), Stop> {
        self.record_kind(Kind::Variant)?;
        put_name(&mut self.trace, name);
        Ok(())
    }

    /// Starts a value that contains others, and ends the recording if it is nested too deeply. At the end of the value,
    /// the caller must add 1 to `depth` again.
    fn enter(&mut self) -> Result<&mut Self, Stop> {
        self.depth = self.depth.checked_sub(1).ok_or(Stop)?;
        Ok(self)
    }

    /// Records a value that is the only content of another one, such as that of an option.
    fn record_nested<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Stop> {
        value.serialize(&mut *self.enter()?)?;
        self.depth += 1;
        Ok(())
    }

    /// Starts a struct, or a variant with named fields. serde gives each name together with its field, but the type
    /// trace has all names first. They are therefore collected, and inserted after the last field is recorded.
    fn fields(&mut self, name: &'static str) -> Result<Fields<'_>, Stop> {
        let start = self.trace.len();
        Ok(Fields { recorder: self.enter()?, start, name, fields: Vec::new() })
    }
}

/// Appends the part of a name that is compared, preceded by its length.
pub(in crate::codec) fn put_name(trace: &mut Vec<u8>, name: &str) {
    let name = compared_part(name);
    trace.push(name.len() as u8);
    trace.extend_from_slice(name.as_bytes());
}

/// Implements the methods for primitive values, each with the [`Kind`] that it records.
macro_rules! primitives {
    ($($name:ident($type:ty) => $kind:ident;)*) => {
        $(
            fn $name(self, _: $type) -> Result<(), Stop> {
                self.record_kind(Kind::$kind)
            }
        )*
    };
}

impl<'a> Serializer for &'a mut Recorder {
    type Ok = ();
    type Error = Stop;
    type SerializeSeq = Elements<'a>;
    type SerializeTuple = TupleFields<'a>;
    type SerializeTupleStruct = TupleFields<'a>;
    type SerializeTupleVariant = TupleFields<'a>;
    type SerializeMap = Elements<'a>;
    type SerializeStruct = Fields<'a>;
    type SerializeStructVariant = Fields<'a>;

    primitives! {
        serialize_bool(bool) => Bool;
        serialize_i8(i8) => Byte;
        serialize_u8(u8) => Byte;
        serialize_i16(i16) => Signed;
        serialize_i32(i32) => Signed;
        serialize_i64(i64) => Signed;
        serialize_i128(i128) => Signed;
        serialize_u16(u16) => Unsigned;
        serialize_u32(u32) => Unsigned;
        serialize_u64(u64) => Unsigned;
        serialize_u128(u128) => Unsigned;
        serialize_f32(f32) => F32;
        serialize_f64(f64) => F64;
        serialize_char(char) => Text;
        serialize_str(&str) => Text;
        serialize_bytes(&[u8]) => Text;
    }

    /// Records the kind only, so the text need not be formatted.
    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<(), Stop> {
        self.record_kind(Kind::Text)
    }

    /// Records nothing, as a unit has no bytes.
    fn serialize_unit(self) -> Result<(), Stop> {
        Ok(())
    }

    /// Records nothing, as a unit has no bytes.
    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Stop> {
        Ok(())
    }

    /// Records the option only, as nothing is known of the value that it could have.
    fn serialize_none(self) -> Result<(), Stop> {
        self.record_kind(Kind::Option)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Stop> {
        self.record_kind(Kind::Option)?;
        self.record_nested(value)
    }

    /// Records the content only, as a newtype has no bytes of its own.
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Stop> {
        self.record_nested(value)
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<(), Stop> {
        self.record_variant(variant)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Stop> {
        self.record_variant(variant)?;
        self.record_nested(value)
    }

    /// Starts a list, of which only the first `MAX_COMPARED_ELEMENTS` elements are recorded.
    fn serialize_seq(self, _: Option<usize>) -> Result<Elements<'a>, Stop> {
        self.record_kind(Kind::List)?;
        Ok(Elements { recorder: self.enter()?, count: 0 })
    }

    /// Starts a map, which is recorded like a list: keys and values alternate.
    fn serialize_map(self, len: Option<usize>) -> Result<Elements<'a>, Stop> {
        self.serialize_seq(len)
    }

    /// Records the fields only, as a tuple has no bytes of its own.
    fn serialize_tuple(self, _: usize) -> Result<TupleFields<'a>, Stop> {
        self.enter().map(TupleFields)
    }

    /// Records the fields only, as a struct without field names is encoded like a tuple.
    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<TupleFields<'a>, Stop> {
        self.enter().map(TupleFields)
    }

    /// Records the name of the variant, then its fields.
    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<TupleFields<'a>, Stop> {
        self.record_variant(variant)?;
        self.enter().map(TupleFields)
    }

    /// Records the name of the struct and of its fields, then the fields.
    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Fields<'a>, Stop> {
        self.fields(name)
    }

    /// Records the name of the variant, then those of its fields, then the fields.
    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Fields<'a>, Stop> {
        self.record_variant(variant)?;
        self.fields(variant)
    }

    /// Must match postcard, because types may use a different representation for human-readable formats.
    fn is_human_readable(&self) -> bool {
        false
    }
}

impl Elements<'_> {
    /// Records an element, key or value if it belongs to one of the first `MAX_COMPARED_ELEMENTS` entries.
    fn record<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Stop> {
        if self.count > MAX_COMPARED_ELEMENTS {
            return Ok(());
        }
        value.serialize(&mut *self.recorder)
    }

    /// Records the end of a list or map, as the type trace does not have its length.
    fn finish(self) -> Result<(), Stop> {
        self.recorder.depth += 1;
        self.recorder.record_kind(Kind::End)
    }
}

impl SerializeSeq for Elements<'_> {
    type Ok = ();
    type Error = Stop;

    /// Records the element if it is one of the first `MAX_COMPARED_ELEMENTS`.
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Stop> {
        self.count += 1;
        self.record(value)
    }

    fn end(self) -> Result<(), Stop> {
        self.finish()
    }
}

impl SerializeMap for Elements<'_> {
    type Ok = ();
    type Error = Stop;

    /// Records the key if the entry is one of the first `MAX_COMPARED_ELEMENTS`.
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Stop> {
        self.count += 1;
        self.record(key)
    }

    /// Records the value if the entry is one of the first `MAX_COMPARED_ELEMENTS`.
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Stop> {
        self.record(value)
    }

    fn end(self) -> Result<(), Stop> {
        self.finish()
    }
}

/// Implements serde's traits for fields without names.
macro_rules! tuple_fields {
    ($($part:ident: $name:ident;)*) => {
        $(
            impl $part for TupleFields<'_> {
                type Ok = ();
                type Error = Stop;

                fn $name<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Stop> {
                    value.serialize(&mut *self.0)
                }

                /// Leaves the level of nesting. Nothing is recorded, as the number of fields is part of the type.
                fn end(self) -> Result<(), Stop> {
                    self.0.depth += 1;
                    Ok(())
                }
            }
        )*
    };
}

tuple_fields! {
    SerializeTuple: serialize_element;
    SerializeTupleStruct: serialize_field;
    SerializeTupleVariant: serialize_field;
}

impl Fields<'_> {
    /// Ends the struct.
    fn finish(mut self) -> Result<(), Stop> {
        self.recorder.depth += 1;
        self.insert_header();
        Ok(())
    }

    /// Inserts the header of the struct before its fields: its name, and the number and names of its fields so far.
    ///
    /// Every struct needs its header, even one without fields. Otherwise, the receiver would take the next header in
    /// the type trace for that of this struct.
    fn insert_header(&mut self) {
        // The number of fields has one byte.
        self.fields.truncate(u8::MAX.into());

        let mut header = vec![Kind::Struct as u8];
        put_name(&mut header, self.name);
        header.push(self.fields.len() as u8);
        for field in self.fields.drain(..) {
            put_name(&mut header, field);
        }

        self.recorder.trace.splice(self.start..self.start, header);
    }
}

/// Implements serde's traits for fields with names.
macro_rules! fields {
    ($($part:ident)*) => {
        $(
            impl $part for Fields<'_> {
                type Ok = ();
                type Error = Stop;

                /// Records the value, and keeps the name for the header.
                fn serialize_field<T: Serialize + ?Sized>(
                    &mut self,
                    name: &'static str,
                    value: &T,
                ) -> Result<(), Stop> {
                    self.fields.push(name);
                    let recorded = value.serialize(&mut *self.recorder);
                    if recorded.is_err() {
                        // The recording ends within this field, so `end` will not be called.
                        self.insert_header();
                    }
                    recorded
                }

                /// Ends the recording, as a value with a skipped field cannot be encoded.
                fn skip_field(&mut self, _: &'static str) -> Result<(), Stop> {
                    Err(Stop)
                }

                /// Inserts the names of the struct and its fields into the type trace.
                fn end(self) -> Result<(), Stop> {
                    self.finish()
                }
            }
        )*
    };
}

fields! { SerializeStruct SerializeStructVariant }
