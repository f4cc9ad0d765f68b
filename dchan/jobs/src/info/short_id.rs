//! A job's id as a narrow list shows it.

use std::{fmt, str::FromStr};

use dchan_core::JobId;
use serde::{Deserialize, Serialize};

/// A shorter text is more likely a mistake than the beginning of an id.
const MIN_DIGITS: usize = 4;

/// The first digits of an id and perhaps its last ones, such as `4f2a9c…07e1`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShortId {
    first: String,
    last: String,
}

impl ShortId {
    pub(crate) fn check(&self) -> Result<(), String> {
        let digits = format!("{}{}", self.first, self.last);
        let is_hexadecimal = digits.chars().all(|digit| digit.is_ascii_hexdigit());
        if !is_hexadecimal || self.first.len() < MIN_DIGITS || digits.len() > 32 {
            return Err(format!(
                "expected 32 hexadecimal digits, or at least the first {MIN_DIGITS}"
            ));
        }
        Ok(())
    }

    /// Returns how many digits it has.
    pub fn digits(&self) -> usize {
        self.first.len() + self.last.len()
    }

    pub(crate) fn matches(&self, id: JobId) -> bool {
        let digits = id.to_string();
        digits.starts_with(&self.first) && digits.ends_with(&self.last)
    }
}

impl FromStr for ShortId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.to_ascii_lowercase().replace('-', "").replace("...", "…");
        let (first, last) = text.split_once('…').unwrap_or((&text, ""));

        let id = Self { first: first.into(), last: last.into() };
        id.check()?;
        Ok(id)
    }
}

impl fmt::Display for ShortId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}…{}", self.first, self.last)
    }
}
