use std::{
    fmt,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use dchan::json::JsonWriter;
use serde::{Deserialize, Deserializer, de};

use crate::escape::EscapedBytes;

/// The most bytes of JSON that messages in this process take together. A longer message cannot be read.
const MAX_JSON_BYTES: usize = 256 << 20;
static JSON: AtomicUsize = AtomicUsize::new(0);

/// Only texts and bytes can be read: see [`Text::refuse_values`].
static REFUSES_VALUES: AtomicBool = AtomicBool::new(false);

/// A message as it is shown: a text or bytes as they are, and any other value as JSON on one line.
#[derive(Clone, Debug, Default)]
pub(crate) struct Text {
    bytes: Bytes,
    /// `None` for texts and bytes.
    json: Option<Arc<JsonMemory>>,
}

/// So many bytes of [`JSON`], until this is dropped.
#[derive(Debug)]
struct JsonMemory(usize);

impl Drop for JsonMemory {
    fn drop(&mut self) {
        JSON.fetch_sub(self.0, Relaxed);
    }
}

impl Text {
    /// Makes a text of a value, which `write` gives to a writer of JSON. Bytes stay as they are.
    pub(super) fn write<E>(write: impl FnOnce(JsonWriter<'_>) -> Result<(), E>) -> Result<Self, E> {
        let (mut json, mut bytes) = (String::new(), None);
        let limit = MAX_JSON_BYTES.saturating_sub(JSON.load(Relaxed));
        write(JsonWriter::new(&mut json, limit).with_bytes(&mut bytes))?;
        if let Some(bytes) = bytes {
            return Ok(Self { bytes, json: None });
        }
        JSON.fetch_add(json.len(), Relaxed);
        Ok(Self { json: Some(Arc::new(JsonMemory(json.len()))), bytes: json.into() })
    }

    /// From now on, a message of another type than a text or bytes is an error, as it is for the scripts that were written for
    /// the first releases.
    pub(crate) fn refuse_values() {
        REFUSES_VALUES.store(true, Relaxed);
    }

    /// Whether the message is shown as JSON.
    pub(super) fn is_json(&self) -> bool {
        self.json.is_some()
    }
}

impl Deref for Text {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self { bytes: text.into(), json: None }
    }
}

impl From<Bytes> for Text {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, json: None }
    }
}

/// Shows the message on one line, without what does not print.
impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.json {
            // It is escaped, and to escape it again would make another text of it.
            Some(_) => f.write_str(&String::from_utf8_lossy(self)),
            None => EscapedBytes(self).fmt(f),
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    /// Expects bytes, which is what nodes of version 0.2 and earlier send. Where the type of the message is known, dchan
    /// gives other values as they are.
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = Self::write(|to| from.deserialize_byte_buf(to))?;
        if text.is_json() && REFUSES_VALUES.load(Relaxed) {
            return Err(de::Error::custom("it is neither text nor bytes: `--json` shows it"));
        }
        Ok(text)
    }
}
