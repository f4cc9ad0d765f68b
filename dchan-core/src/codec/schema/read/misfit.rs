//! The error for a message that does not fit the receiver's type.

use serde::de::{Expected, Unexpected};

use crate::{codec::ReadError, text::shortened};

/// The error returned when a message cannot be decoded as the receiver's type. Its text gives the reason.
// The text may contain names that a peer has chosen, but never values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
#[expect(
    clippy::box_collection,
    reason = "each value that is read returns a result, which then fits into a register"
)]
pub struct Misfit(Box<String>);

/// The length in bytes beyond which no more enclosing field names are added to the text of a [`Misfit`].
const MAX_MISFIT_BYTES: usize = 300;

/// The maximum length in bytes of the reason that a `Deserialize` gives. It may quote a name of any length from the
/// message, and [erasure](crate::codec::erased) copies it at each level of nesting.
const MAX_REASON_BYTES: usize = 4096;

/// The maximum number of characters of a name that an error shows.
const MAX_SHOWN_NAME_CHARS: usize = 64;

impl Misfit {
    #[cold]
    pub(in crate::codec::schema) fn new(why: String) -> Self {
        Self(Box::new(why))
    }

    /// Prefixes the error with the name of the field in which it occurred. `field` is empty if the value is not a
    /// field.
    #[cold]
    pub(super) fn within(self, field: &str) -> Self {
        if field.is_empty() || self.0.len() + field.len() > MAX_MISFIT_BYTES {
            return self;
        }

        // The names of nested fields are joined by dots, and a colon separates them from the reason.
        let separator = if self.0.starts_with('`') { "." } else { ": " };
        Self::new(format!("`{field}`{separator}{}", self.0))
    }
}

impl serde::de::Error for Misfit {
    fn custom<T: std::fmt::Display>(why: T) -> Self {
        let mut why = why.to_string();
        why.truncate(why.floor_char_boundary(MAX_REASON_BYTES));
        Self::new(why)
    }

    fn invalid_type(sent: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(format!("{expected} is expected, and {} is sent", kind_of(&sent)))
    }

    fn unknown_variant(sent: &str, _: &'static [&'static str]) -> Self {
        let sent = shortened(sent, MAX_SHOWN_NAME_CHARS);
        Self::new(format!(
            "unknown variant `{sent}`: the receiver is probably older than the sender. If it was renamed, add `#[serde(alias = \"{sent}\")]` to the variant"
        ))
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(format!(
            "missing field `{field}`. If it was renamed, add `#[serde(alias)]` with its other name"
        ))
    }

    fn invalid_value(sent: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(format!("{expected} is expected, and another {} is sent", kind_of(&sent)))
    }
}

/// Returns the kind of a value without revealing its content, because the text is logged.
fn kind_of(value: &Unexpected<'_>) -> &'static str {
    match value {
        Unexpected::Bool(_) => "bool",
        Unexpected::Unsigned(_) | Unexpected::Signed(_) | Unexpected::Float(_) => "number",
        Unexpected::Char(_) | Unexpected::Str(_) => "text",
        Unexpected::Bytes(_) => "text of bytes",
        Unexpected::Unit | Unexpected::Option => "empty value",
        Unexpected::NewtypeStruct => "newtype",
        Unexpected::Seq => "list",
        Unexpected::Map => "map or struct",
        Unexpected::Enum
        | Unexpected::UnitVariant
        | Unexpected::NewtypeVariant
        | Unexpected::TupleVariant
        | Unexpected::StructVariant => "variant",
        Unexpected::Other(_) => "value",
    }
}

impl From<ReadError> for Misfit {
    fn from(_: ReadError) -> Self {
        Self::new("the message ends too early, or is damaged".into())
    }
}

/// Returns a [`Misfit`] error with the given reason.
pub(super) fn misfit<T>(why: &str) -> Result<T, Misfit> {
    Err(Misfit::new(why.into()))
}
