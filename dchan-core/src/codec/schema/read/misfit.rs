use serde::de::{Expected, Unexpected};

/// Why a message does not fit the type of its receiver.
// The text may contain names that a peer has chosen, and no values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Misfit(pub(in crate::codec::schema) String);

/// The longest text of a [`Misfit`] that is extended by the names of the fields around it, in bytes.
const LONGEST: usize = 300;

/// So many characters of a name are shown.
pub(super) const LONGEST_NAME: usize = 64;

impl Misfit {
    /// Adds the field in which it was found.
    #[cold]
    pub(super) fn within(self, field: &str) -> Self {
        if self.0.len() + field.len() > LONGEST {
            return self;
        }
        let separator = if self.0.starts_with('`') { "." } else { ": " };
        Self(format!("`{field}`{separator}{}", self.0))
    }
}

impl serde::de::Error for Misfit {
    fn custom<T: std::fmt::Display>(why: T) -> Self {
        Self(why.to_string())
    }

    fn invalid_type(sent: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self(format!("{expected} is expected, and {} is sent", kind_of(&sent)))
    }

    fn unknown_variant(sent: &str, _: &'static [&'static str]) -> Self {
        let sent: String = sent.chars().take(LONGEST_NAME).collect();
        Self(format!(
            "unknown variant `{sent}`: if it was renamed, add `#[serde(alias = \"{sent}\")]` to the variant"
        ))
    }

    fn invalid_value(sent: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self(format!("{expected} is expected, and another {} is sent", kind_of(&sent)))
    }
}

/// Names a value without telling it: the text goes to logs.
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

impl From<postcard::Error> for Misfit {
    fn from(_: postcard::Error) -> Self {
        Self("the message ends too early, or is damaged".into())
    }
}

/// An error that says why a message does not fit.
pub(super) fn misfit<T>(why: &str) -> Result<T, Misfit> {
    Err(Misfit(why.into()))
}
