use std::fmt;

use dchan_core::{MembershipError, TransportError};

/// The result of checking a rule.
pub type Outcome<T = ()> = Result<T, Failure>;

/// A description of how a rule was violated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure(pub String);

impl Failure {
    /// The same, and says under which circumstance.
    pub(crate) fn when(self, circumstance: &str) -> Self {
        Self(format!("{} (when {circumstance})", self.0))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<TransportError> for Failure {
    fn from(error: TransportError) -> Self {
        Self(format!("unexpected error: {error} ({error:?})"))
    }
}

impl From<MembershipError> for Failure {
    fn from(error: MembershipError) -> Self {
        Self(format!("unexpected error: {error} ({error:?})"))
    }
}

/// Fails the rule unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($why:tt)+) => {
        if !$condition {
            return Err($crate::rule::Failure(format!($($why)+)));
        }
    };
}
pub(crate) use ensure;
