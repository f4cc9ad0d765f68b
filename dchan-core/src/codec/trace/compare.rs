//! Compares the sender's type trace with the receiver's type.
//!
//! A *type trace* is what a node without schemas sends of its type: a series of *tokens*, one for each value in a
//! sample message, with its `Kind` and, for a struct or a variant, the names.
//!
//! That message is decoded as the receiver's type, and each deserialize call is compared with the next token of the
//! type trace. `here` is what the receiver's type asks for, and `there` is what the sender has recorded. The error
//! `Stop` only ends the decoding; the result is in `Reader::differs` and `Reader::renamed`.

mod names;
mod parts;

use postcard::{Deserializer as Postcard, de_flavors::Slice};
use serde::{
    Deserialize,
    de::{DeserializeOwned, Deserializer, Visitor},
};

use self::{
    names::{Location, Renamed},
    parts::{Elements, Fields, TupleFields, Variants},
};
use super::{
    Kind, Stop,
    tokens::{SkippedList, Token, Tokens},
};
use crate::codec::{
    MAX_DEPTH, MAX_EMPTY_ELEMENTS,
    erased::{self, OwnedSeed, Target, Walk},
};

/// Whether the receiver's type fits the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TypeMatch {
    /// No difference was found.
    Fits,
    /// The types fit, but a field or variant has different names. Describes the first one.
    Renamed(String),
    /// A value would be decoded as another one. Describes the first difference.
    Differs(String),
}

/// Checks whether the receiver's type `T` is compatible with a message. Decodes the message as a `T`, and compares each
/// step with `trace`, the sender's type trace of the same message. A message that cannot be decoded counts as
/// compatible, unless a difference was found before decoding failed.
pub(crate) fn compare<T: DeserializeOwned>(trace: &[u8], message: &[u8]) -> TypeMatch {
    compare_seed(trace, message, Target::<T>::new().seed())
}

/// The part of [`compare`] that is not compiled for each message type.
fn compare_seed(trace: &[u8], message: &[u8], seed: &mut dyn OwnedSeed) -> TypeMatch {
    let mut reader = Reader {
        bytes: Postcard::from_bytes(message),
        message_len: message.len(),
        tokens: Tokens::new(trace),
        is_truncated: false,
        uncompared_lists: 0,
        is_in_text: false,
        depth: MAX_DEPTH,
        location: Location::default(),
        renamed: None,
        differs: None,
    };

    let is_decoded = erased::deserialize(seed, &mut reader, &Walk::default()).is_ok();
    if is_decoded {
        // Decoding has found any values that the sender lacks, but the sender may have further ones. The error is not
        // needed, as the difference is recorded in `reader.differs`.
        let _stop = reader.compare_kind(Kind::Last);
    }

    match (reader.differs, reader.renamed) {
        (Some(why), Some(renamed)) => TypeMatch::Differs(format!("{why}; {}", renamed.why)),
        (Some(why), None) => TypeMatch::Differs(why),
        (None, Some(Renamed { why, is_certain: true })) if is_decoded => TypeMatch::Renamed(why),
        // A message that cannot be decoded proves nothing about other messages of its type.
        (None, _) => TypeMatch::Fits,
    }
}

/// Decodes like postcard's own deserializer, and reads the type trace in step with the message.
struct Reader<'de, 't> {
    bytes: Postcard<'de, Slice<'de>>,
    /// The size of the whole message, in bytes.
    message_len: usize,
    tokens: Tokens<'t>,
    /// The type trace was truncated and ends before the message does.
    is_truncated: bool,
    /// The number of enclosing lists whose current element is beyond those that the type trace records.
    uncompared_lists: u32,
    /// The current list was sent as text or bytes, so the type trace has no tokens for its elements or its end.
    is_in_text: bool,
    /// How many more levels of nesting are allowed.
    depth: u32,
    /// The field or variant that was begun last, for the description of a difference.
    location: Location,
    /// The first difference between names.
    renamed: Option<Renamed>,
    /// The first difference between types.
    differs: Option<String>,
}

impl<'de, 't> Reader<'de, 't> {
    /// Returns whether the current part is compared, which requires that the type trace covers it.
    fn is_compared(&self) -> bool {
        !self.is_truncated && self.uncompared_lists == 0
    }

    /// Compares the kind `here`, which the receiver expects, with the next token of the type trace, and returns that
    /// token. Fails if they differ, except for a string and a list of bytes, which have the same encoding. Returns
    /// `None` if there is nothing to compare, for example because the type trace was truncated.
    fn compare_kind(&mut self, here: Kind) -> Result<Option<Token<'t>>, Stop> {
        if !self.is_compared() {
            return Ok(None);
        }
        if self.is_in_text {
            if here != Kind::Byte {
                return Err(self.fail_on_kinds(Kind::Text, here));
            }
            return Ok(None);
        }
        let Some(token) = self.tokens.next_value() else {
            self.is_truncated = true;
            return Ok(None);
        };

        let there = token.kind();
        match (there, here) {
            _ if there == here => {}
            // The branch for `is_in_text` above checks that each element of the receiver's list is a byte.
            (Kind::Text, Kind::List) => self.is_in_text = true,
            // The receiver reads the sender's whole list in one call, so the tokens of its elements are used up here.
            (Kind::List, Kind::Text) => match self.tokens.skip_bytes() {
                SkippedList::OnlyBytes => {}
                SkippedList::OtherElement => return Err(self.fail_on_kinds(there, here)),
                SkippedList::Truncated => self.is_truncated = true,
            },
            _ => return Err(self.fail_on_kinds(there, here)),
        }
        Ok(Some(token))
    }

    /// Records that a part is of the kind `there` at the sender and `here` at the receiver. Returns the error that ends
    /// the comparison.
    fn fail_on_kinds(&mut self, there: Kind, here: Kind) -> Stop {
        let location = self.location;
        let here_is = here.name();
        let there_is = there.name();
        let why = match (there, here) {
            (Kind::End | Kind::Last, _) => format!("{location} is {here_is} here, and is not sent"),
            (_, Kind::End | Kind::Last) => {
                format!("the type of the sender is longer: {location} is followed by {there_is}")
            }
            _ => format!("{location} is {here_is} here, and {there_is} there"),
        };
        self.fail(why)
    }

    /// Records a difference, unless there was one before, and returns the error that ends the comparison.
    fn fail(&mut self, why: String) -> Stop {
        self.differs.get_or_insert(why);
        Stop
    }

    /// Runs `run` one level deeper, or fails if the value is nested too deeply.
    fn nested<R>(&mut self, run: impl FnOnce(&mut Self) -> Result<R, Stop>) -> Result<R, Stop> {
        self.depth = self.depth.checked_sub(1).ok_or(Stop)?;
        let result = run(self)?;
        self.depth += 1;
        Ok(result)
    }

    /// Compares a list or a map with the type trace, and decodes its elements with `read`, which gets their number.
    fn list<R>(
        &mut self,
        read: impl FnOnce(&mut Self, usize) -> Result<R, Stop>,
    ) -> Result<R, Stop> {
        self.compare_kind(Kind::List)?;

        let len = usize::deserialize(&mut self.bytes)?;
        // Without this limit, a few bytes could keep a thread busy for ever.
        if len > self.message_len.max(MAX_EMPTY_ELEMENTS) {
            return Err(Stop);
        }

        self.nested(|reader| {
            let result = read(reader, len)?;
            if reader.is_compared() && reader.is_in_text {
                // The type trace has no token for the end of a text.
                reader.is_in_text = false;
            } else {
                reader.compare_kind(Kind::End)?;
            }
            Ok(result)
        })
    }
}

/// Implements the methods for primitive values, each with the method of the visitor, and the [`Kind`] that it expects.
macro_rules! primitives {
    ($($name:ident => $visit:ident($type:ty), $kind:ident;)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
                self.compare_kind(Kind::$kind)?;
                let value = <$type>::deserialize(&mut self.bytes)?;
                visitor.$visit(value)
            }
        )*
    };
}

/// Implements the methods that need a self-describing format. They fail, as postcard does not store the kinds of
/// values.
macro_rules! unsupported {
    ($($name:ident)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Stop> {
                Err(Stop)
            }
        )*
    };
}

impl<'de> Deserializer<'de> for &mut Reader<'de, '_> {
    type Error = Stop;

    primitives! {
        deserialize_bool => visit_bool(bool), Bool;
        deserialize_i8 => visit_i8(i8), Byte;
        deserialize_i16 => visit_i16(i16), Signed;
        deserialize_i32 => visit_i32(i32), Signed;
        deserialize_i64 => visit_i64(i64), Signed;
        deserialize_i128 => visit_i128(i128), Signed;
        deserialize_u8 => visit_u8(u8), Byte;
        deserialize_u16 => visit_u16(u16), Unsigned;
        deserialize_u32 => visit_u32(u32), Unsigned;
        deserialize_u64 => visit_u64(u64), Unsigned;
        deserialize_u128 => visit_u128(u128), Unsigned;
        deserialize_f32 => visit_f32(f32), F32;
        deserialize_f64 => visit_f64(f64), F64;
        deserialize_char => visit_char(char), Text;
        deserialize_str => visit_borrowed_str(&'de str), Text;
        deserialize_string => visit_borrowed_str(&'de str), Text;
        deserialize_bytes => visit_borrowed_bytes(&'de [u8]), Text;
        deserialize_byte_buf => visit_borrowed_bytes(&'de [u8]), Text;
    }

    unsupported! { deserialize_any deserialize_ignored_any deserialize_identifier }

    /// Compares the option with the type trace, then decodes it.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.compare_kind(Kind::Option)?;
        match u8::deserialize(&mut self.bytes)? {
            0 => visitor.visit_none(),
            1 => self.nested(|reader| visitor.visit_some(reader)),
            _ => Err(Stop),
        }
    }

    /// Reads nothing, as a unit has no bytes and is not in the type trace.
    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_unit()
    }

    /// Reads nothing, as a unit has no bytes and is not in the type trace.
    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        visitor.visit_unit()
    }

    /// Decodes the content only, as a newtype has no bytes of its own and is not in the type trace.
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.nested(|reader| visitor.visit_newtype_struct(reader))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.list(|reader, len| visitor.visit_seq(&mut Elements::new(reader, len)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.list(|reader, len| visitor.visit_map(&mut Elements::new(reader, len)))
    }

    /// Decodes the fields only, as a tuple has no bytes of its own and is not in the type trace.
    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Stop> {
        self.nested(|reader| visitor.visit_seq(TupleFields::new(reader, None, len)))
    }

    /// Decodes the fields only. Differences are described by the name of the struct and the position of the field.
    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.nested(|reader| visitor.visit_seq(TupleFields::new(reader, Some(name), len)))
    }

    /// Compares the names of the fields with the type trace, then decodes the fields.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.nested(|reader| Fields::read(reader, name, fields, visitor))
    }

    /// Compares the kind with the type trace, then decodes the variant and compares its name with that at the sender.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let sent_name = match self.compare_kind(Kind::Variant)? {
            Some(Token::Variant(sent_name)) => Some(sent_name),
            _ => None,
        };
        self.nested(|reader| visitor.visit_enum(Variants { reader, name, variants, sent_name }))
    }

    /// Must match postcard, because types may use a different representation for human-readable formats.
    fn is_human_readable(&self) -> bool {
        false
    }
}
