//! The beginning of a job, for people.

use dchan_core::{Headers, JobId, StoredMessage};
use serde::{Deserialize, Deserializer};

use super::{
    home::{Home, split_headers},
    store::StoreError,
};
use crate::json::JsonWriter;

/// How many characters of a job are shown.
const TEXT: usize = 80;
/// How many bytes of a job are read for that, besides its headers.
const READ: usize = 16 * 1024;

impl Home {
    /// The [`excerpt`] of a job, of which only the beginning is read.
    pub(super) fn excerpt(&self, job: JobId) -> Result<Option<String>, StoreError> {
        let Some(preview) = self.store.preview(job.0, READ + 2 * Headers::MAX)? else {
            return Ok(None);
        };
        let mut start = &preview.start[..];
        if start.len() < preview.len {
            // A text must not end within a character.
            let partial = start.iter().rev().take(4).position(|byte| byte & 0xc0 != 0x80);
            start = &start[..start.len() - partial.map_or(0, |more| more + 1)];
        }
        // Zeros stand for the rest, so that the lengths in the value are right. They are not shown.
        let mut body = vec![0; preview.len];
        body[..start.len()].copy_from_slice(start);
        Ok(split_headers(preview.schema, body.into()).map(|(_, message)| excerpt(&message)))
    }
}

/// The beginning of a job's content: a text as it is, and any other value as JSON.
pub(super) fn excerpt(message: &StoredMessage) -> String {
    let Ok(Shown(text)) = message.read() else { return String::new() };
    let mut chars = text.char_indices();
    match chars.nth(TEXT) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// The beginning of a value of any type.
struct Shown(String);

impl<'de> Deserialize<'de> for Shown {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (mut json, mut bytes) = (String::new(), None);
        let written =
            from.deserialize_byte_buf(JsonWriter::new(&mut json, TEXT * 8).with_bytes(&mut bytes));
        if let Some(bytes) = bytes {
            let most = bytes.len().min(TEXT * 8);
            return Ok(Self(String::from_utf8_lossy(&bytes[..most]).into()));
        }
        // Of a long value, the beginning is there.
        if json.is_empty() { written.map(|()| Self(json)) } else { Ok(Self(json)) }
    }
}
