//! Finds out whether an answer is an `Err`.
//!
//! The type of an answer is generic, so only serde can tell: a serializer looks at the outermost value, and stops there.

use serde::{
    Serialize, Serializer,
    ser::{self, Impossible},
};

/// Whether `answer` serializes as `Result::Err`, also inside a `Box` or a newtype. The contents are not visited.
pub(super) fn is_err(answer: &impl Serialize) -> bool {
    answer.serialize(ErrProbe).is_ok()
}

/// Succeeds for `Result::Err`, and fails for any other value.
struct ErrProbe;

#[derive(Debug, thiserror::Error)]
#[error("the value is not an `Err`")]
struct OtherValue;

impl ser::Error for OtherValue {
    fn custom<T: std::fmt::Display>(_: T) -> Self {
        Self
    }
}

/// Implements methods of [`Serializer`] that fail at once.
macro_rules! other_values {
    ($($method:ident($($argument:ty),*) -> $output:ty;)*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$output, OtherValue> {
            Err(OtherValue)
        })*
    };
}

impl Serializer for ErrProbe {
    type Ok = ();
    type Error = OtherValue;
    type SerializeSeq = Impossible<(), OtherValue>;
    type SerializeTuple = Impossible<(), OtherValue>;
    type SerializeTupleStruct = Impossible<(), OtherValue>;
    type SerializeTupleVariant = Impossible<(), OtherValue>;
    type SerializeMap = Impossible<(), OtherValue>;
    type SerializeStruct = Impossible<(), OtherValue>;
    type SerializeStructVariant = Impossible<(), OtherValue>;

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _index: u32,
        variant: &'static str,
        _value: &T,
    ) -> Result<(), OtherValue> {
        if name == "Result" && variant == "Err" {
            Ok(())
        } else {
            Err(OtherValue)
        }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        value: &T,
    ) -> Result<(), OtherValue> {
        value.serialize(self)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, _value: &T) -> Result<(), OtherValue> {
        Err(OtherValue)
    }

    /// The default would format the value first.
    fn collect_str<T: std::fmt::Display + ?Sized>(self, _value: &T) -> Result<(), OtherValue> {
        Err(OtherValue)
    }

    /// As in a message, so that the value takes the same form.
    fn is_human_readable(&self) -> bool {
        false
    }

    other_values! {
        serialize_bool(bool) -> ();
        serialize_i8(i8) -> ();
        serialize_i16(i16) -> ();
        serialize_i32(i32) -> ();
        serialize_i64(i64) -> ();
        serialize_u8(u8) -> ();
        serialize_u16(u16) -> ();
        serialize_u32(u32) -> ();
        serialize_u64(u64) -> ();
        serialize_f32(f32) -> ();
        serialize_f64(f64) -> ();
        serialize_char(char) -> ();
        serialize_str(&str) -> ();
        serialize_bytes(&[u8]) -> ();
        serialize_none() -> ();
        serialize_unit() -> ();
        serialize_unit_struct(&'static str) -> ();
        serialize_unit_variant(&'static str, u32, &'static str) -> ();
        serialize_seq(Option<usize>) -> Self::SerializeSeq;
        serialize_tuple(usize) -> Self::SerializeTuple;
        serialize_tuple_struct(&'static str, usize) -> Self::SerializeTupleStruct;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Self::SerializeTupleVariant;
        serialize_map(Option<usize>) -> Self::SerializeMap;
        serialize_struct(&'static str, usize) -> Self::SerializeStruct;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Self::SerializeStructVariant;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Stored = Result<u8, &'static str>;

    #[derive(Serialize)]
    struct Wrapped(Stored);

    #[derive(Serialize)]
    enum Level {
        Err(u8),
    }

    #[test]
    fn only_an_outermost_err_is_found() {
        let failed: Stored = Err("full");
        assert!(is_err(&failed));
        assert!(is_err(&Box::new(failed)));
        assert!(is_err(&Wrapped(failed)));

        assert!(!is_err(&Stored::Ok(1)));
        assert!(!is_err(&Wrapped(Ok(1))));
        assert!(!is_err(&Ok::<Stored, ()>(failed)));
        assert!(!is_err(&[failed]));
        assert!(!is_err(&Level::Err(1)));
        assert!(!is_err(&"Err"));
        assert!(!is_err(&u128::MAX));
        assert!(!is_err(&()));
    }
}
