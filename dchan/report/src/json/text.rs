//! Reads a message of any type for display, within a limit on the memory that all such JSON takes in the process.

use std::{
    ops::Deref,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, de::Visitor};

use super::{JsonWriter, WithTextForms};

/// The most bytes of JSON that messages in this process take together. A longer message cannot be read.
const MAX_JSON_BYTES: usize = 256 << 20;
/// The bytes of JSON that all [`Text`]s in this process take now.
static USED_JSON_BYTES: AtomicUsize = AtomicUsize::new(0);

static STYLE: OnceLock<Style> = OnceLock::new();

/// A deviation from the usual way to read a [`Text`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Uuids and addresses are strings.
    TextForms,
    /// Each message is a [`JsonLine`], with uuids and addresses as strings.
    OnlyJson,
}

/// A message as it is shown: a text or bytes as they are, and any other value as JSON on one line.
#[derive(Clone, Debug, Default)]
pub struct Text {
    bytes: Bytes,
    /// `None` for texts and bytes.
    json: Option<Arc<JsonMemory>>,
}

/// A share of [`USED_JSON_BYTES`], which is given back on drop.
#[derive(Debug)]
struct JsonMemory(usize);

impl Drop for JsonMemory {
    fn drop(&mut self) {
        USED_JSON_BYTES.fetch_sub(self.0, Relaxed);
    }
}

impl Text {
    /// Returns what `write` passes to a JSON writer. A byte string stays as it is, and any other value becomes JSON.
    pub(super) fn write<E>(write: impl FnOnce(JsonWriter<'_>) -> Result<(), E>) -> Result<Self, E> {
        let mut json = String::new();
        let mut bytes = None;
        let limit = MAX_JSON_BYTES.saturating_sub(USED_JSON_BYTES.load(Relaxed));
        write(JsonWriter::new(&mut json, limit).with_bytes(&mut bytes))?;

        if let Some(bytes) = bytes {
            return Ok(Self { bytes, json: None });
        }

        USED_JSON_BYTES.fetch_add(json.len(), Relaxed);
        let memory = Arc::new(JsonMemory(json.len()));
        Ok(Self { bytes: json.into(), json: Some(memory) })
    }

    /// Chooses how this process reads each message as a `Text`. Only the first call has an effect.
    pub fn set_style(style: Style) {
        STYLE.get_or_init(|| style);
    }

    /// Whether the message is shown as JSON.
    pub fn is_json(&self) -> bool {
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

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = match STYLE.get() {
            None => TextOrJson::deserialize(from)?.0,
            Some(Style::TextForms) => WithTextForms::<TextOrJson>::deserialize(from)?.0.0,
            Some(Style::OnlyJson) => WithTextForms::<JsonLine>::deserialize(from)?.0.0,
        };
        Ok(text)
    }
}

/// A text or bytes as they are, and any other value as JSON, whatever the [`Style`] of the process is.
pub(super) struct TextOrJson(pub(super) Text);

impl<'de> Deserialize<'de> for TextOrJson {
    /// Expects bytes if the type of the message is unknown, as for a job that was stored without its schema. Otherwise
    /// dchan gives other values as they are.
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Text::write(|to| from.deserialize_byte_buf(to)).map(Self)
    }
}

/// Any message as JSON on one line. Bytes, which the command line sends, are a string if they are UTF-8.
#[derive(Debug)]
pub struct JsonLine(pub Text);

impl<'de> Deserialize<'de> for JsonLine {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let read = Text::write(|to| from.deserialize_any(to))?;
        if read.is_json() {
            return Ok(Self(read));
        }

        // The message is a byte string. It becomes a JSON string if it is UTF-8, and otherwise an array of numbers.
        let json = match str::from_utf8(&read) {
            Ok(text) => Text::write(|to| to.visit_str(text))?,
            Err(_) => Text::write(|to| to.without_bytes().visit_bytes(&read))?,
        };
        Ok(Self(json))
    }
}
