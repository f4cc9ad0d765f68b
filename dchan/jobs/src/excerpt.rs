//! Short, human-readable previews of jobs.

use bytes::Bytes;
use dchan_core::StoredMessage;
use dchan_report::json::{JsonWriter, WithTextForms};
use serde::{Deserialize, Deserializer};

/// The number of characters in an excerpt.
const EXCERPT_CHARS: usize = 80;

/// Extends the start of a job to the job's length with zeros. That keeps the length prefixes in the
/// value valid. The padding is not shown.
pub fn padded(mut start: &[u8], len: usize) -> Bytes {
    if start.len() < len {
        // Text must not be cut in the middle of a UTF-8 character.
        let partial = start.iter().rev().take(4).position(|byte| byte & 0xc0 != 0x80);
        start = &start[..start.len() - partial.map_or(0, |more| more + 1)];
    }
    let mut body = vec![0; len];
    body[..start.len()].copy_from_slice(start);
    body.into()
}

/// Returns the start of a job's content: text unchanged, and any other value as JSON.
pub fn excerpt(message: &StoredMessage) -> String {
    let Ok(WithTextForms(Shown(text))) = message.read() else { return String::new() };
    let mut chars = text.char_indices();
    match chars.nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// The start of a value of any type, as text.
struct Shown(String);

impl<'de> Deserialize<'de> for Shown {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (mut json, mut bytes) = (String::new(), None);
        let written = from.deserialize_byte_buf(
            JsonWriter::new(&mut json, EXCERPT_CHARS * 8).with_bytes(&mut bytes),
        );
        if let Some(bytes) = bytes {
            let most = bytes.len().min(EXCERPT_CHARS * 8);
            return Ok(Self(String::from_utf8_lossy(&bytes[..most]).into()));
        }
        // A long value ends with an error, but its start has been written by then.
        if json.is_empty() { written.map(|()| Self(json)) } else { Ok(Self(json)) }
    }
}
