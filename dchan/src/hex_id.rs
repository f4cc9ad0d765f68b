//! Writes and reads a [`JobId`] as 32 hexadecimal digits, with `#[serde(with = "dchan::hex_id")]`.
//!
//! ```
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Accepted {
//!     #[serde(with = "dchan::hex_id")]
//!     job: dchan::JobId,
//! }
//!
//! let answer = serde_json::json!(Accepted { job: dchan::JobId(255) });
//! assert_eq!(answer["job"], "000000000000000000000000000000ff");
//! # assert_eq!(serde_json::from_value::<Accepted>(answer).unwrap().job, dchan::JobId(255));
//! ```

use dchan_core::JobId;
use serde::{Deserialize, Deserializer, Serializer, de::Error};

/// Writes the id as text.
///
/// # Errors
///
/// Returns the error of the serializer.
pub fn serialize<S: Serializer>(id: &JobId, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(id)
}

/// Reads an id from text. It may have the hyphens of a uuid.
///
/// # Errors
///
/// Fails unless the text has 32 hexadecimal digits.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<JobId, D::Error> {
    parse(&String::deserialize(from)?).map_err(D::Error::custom)
}

/// Parses exactly 32 hexadecimal digits, and ignores hyphens.
pub(crate) fn parse(text: &str) -> Result<JobId, &'static str> {
    let expected = "expected 32 hexadecimal digits";
    let digits = text.replace('-', "");
    if digits.len() != 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(expected);
    }
    digits.parse().map_err(|_| expected)
}
