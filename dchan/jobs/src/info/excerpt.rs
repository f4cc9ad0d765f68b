//! Short, human-readable previews of jobs.

use bytes::Bytes;
use dchan_core::{StoredMessage, internal::shortened};
use dchan_report::internal::{JsonWriter, WithTextForms};
use serde::{Deserialize, Deserializer};

/// The number of characters in an excerpt.
pub(super) const EXCERPT_CHARS: usize = 80;
/// The bytes of text that are produced for each character that is shown. A character needs at most half of that.
const BYTES_PER_CHAR: usize = 8;

/// Extends the start of a job to the job's length with zeros. That keeps the length prefixes in the
/// value valid. The padding is not shown.
pub(crate) fn padded(mut start: &[u8], len: usize) -> Bytes {
    if start.len() < len {
        // Text must not end in the middle of a UTF-8 character. So the last character is dropped, whole or not: its
        // first byte, and up to three continuation bytes, which have the form 10xxxxxx.
        let continuations = start.iter().rev().take(4).position(|byte| byte & 0xc0 != 0x80);
        if let Some(continuations) = continuations {
            start = &start[..start.len() - continuations - 1];
        }
    }

    let mut body = vec![0; len];
    body[..start.len()].copy_from_slice(start);
    body.into()
}

/// Returns the start of a job's content: text unchanged, and any other value as JSON.
pub fn excerpt(message: &StoredMessage) -> String {
    start_of::<EXCERPT_CHARS>(message).unwrap_or_default()
}

/// Like [`excerpt`], with this number of characters. Returns `None` if the content cannot be read without its type.
pub fn start_of<const CHARS: usize>(message: &StoredMessage) -> Option<String> {
    let WithTextForms(Shown::<CHARS>(text)) = message.read_start().ok()?;
    Some(shortened(&text, CHARS))
}

/// The start of a value of any type, as text.
struct Shown<const CHARS: usize>(String);

impl<'de, const CHARS: usize> Deserialize<'de> for Shown<CHARS> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let max_len = CHARS * BYTES_PER_CHAR;
        let mut json = String::new();
        let mut bytes = None;
        let writer = JsonWriter::new(&mut json, max_len).with_bytes(&mut bytes);
        let written = from.deserialize_byte_buf(writer);

        // A value that is only a string of bytes is shown as text, and not as JSON.
        if let Some(bytes) = bytes {
            let len = bytes.len().min(max_len);
            return Ok(Self(String::from_utf8_lossy(&bytes[..len]).into()));
        }

        // A long value ends with an error, but its start has been written by then.
        if json.is_empty() {
            written?;
        }
        Ok(Self(json))
    }
}
