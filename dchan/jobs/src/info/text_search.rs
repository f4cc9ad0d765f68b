//! Searches a job for the texts of a selection, in the form in which people are shown the job.

use std::borrow::Cow;

use bytes::Bytes;
use dchan_core::{Headers, StoredMessage};
use dchan_report::internal::{JsonText, JsonWriter, WithTextForms};
use serde::{Deserialize, Deserializer};

use super::{
    excerpt::EXCERPT_CHARS,
    selection::{Condition, Selection},
};

/// How many characters an excerpt shows before a match.
const LEADING_CHARS: usize = 20;

/// The texts that a job must contain.
pub(crate) struct TextSearch {
    needles: Vec<Needle>,
}

struct Needle {
    plain: String,
    /// The text with the escapes that JSON has for invisible characters. Quotes stay, as they may be those of the JSON.
    in_json: String,
}

/// The value of a job: a text or bytes as they are, and any other value as JSON of up to `MAX_LEN` bytes.
pub(crate) enum Shown<const MAX_LEN: usize> {
    Plain(Bytes),
    Json(String),
}

impl TextSearch {
    pub(crate) fn new(selection: &Selection) -> Self {
        let mut needles = Vec::new();
        for condition in &selection.conditions {
            if let Condition::Contains(text) = condition {
                needles.push(Needle { plain: text.clone(), in_json: escape_invisible(text) });
            }
        }
        Self { needles }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.needles.is_empty()
    }

    /// Returns an excerpt around a match if a job contains all texts. Without any texts, that is the start of the job.
    pub(crate) fn find<const MAX_LEN: usize>(
        &self,
        value: &Shown<MAX_LEN>,
        key: Option<&str>,
        headers: &Headers,
    ) -> Option<String> {
        let text = match value {
            Shown::Plain(bytes) => lossy(bytes),
            Shown::Json(json) => Cow::from(json),
        };

        let mut excerpt = None;
        for needle in &self.needles {
            let in_value = match value {
                Shown::Plain(_) => &needle.plain,
                Shown::Json(_) => &needle.in_json,
            };
            let found =
                find_in(&text, in_value).or_else(|| find_beside(key, headers, &needle.plain))?;
            excerpt = Some(found);
        }
        Some(excerpt.unwrap_or_else(|| excerpt_at(&text, 0)))
    }
}

impl<const MAX_LEN: usize> Shown<MAX_LEN> {
    /// Returns `None` if the value is too long as JSON, or cannot be read without its type.
    pub(crate) fn of(message: &StoredMessage) -> Option<Self> {
        let WithTextForms(shown) = message.read_start().ok()?;
        Some(shown)
    }
}

impl<'de, const MAX_LEN: usize> Deserialize<'de> for Shown<MAX_LEN> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // Most jobs fit, and need no further allocation.
        let mut json = String::with_capacity(512);
        let mut bytes = None;
        from.deserialize_byte_buf(JsonWriter::new(&mut json, MAX_LEN).with_bytes(&mut bytes))?;
        Ok(bytes.map_or(Self::Json(json), Self::Plain))
    }
}

/// Like `String::from_utf8_lossy`, which is much slower than a strict check for valid text.
fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => String::from_utf8_lossy(bytes),
    }
}

fn find_beside(key: Option<&str>, headers: &Headers, needle: &str) -> Option<String> {
    if let Some(found) = key.and_then(|key| find_in(key, needle)) {
        return Some(format!("(key) {found}"));
    }

    let found = headers
        .iter()
        .find_map(|(name, value)| find_in(&format!("{name}={value}"), needle))?;
    Some(format!("(header) {found}"))
}

fn find_in(text: &str, needle: &str) -> Option<String> {
    // Most jobs do not match, which `contains` finds out sooner than `find`.
    if !text.contains(needle) {
        return None;
    }
    Some(excerpt_at(text, text.find(needle)?))
}

/// Returns the characters around a position, with an ellipsis where the text goes on.
fn excerpt_at(text: &str, position: usize) -> String {
    let leading = text[..position].char_indices().rev().take(LEADING_CHARS);
    let start = leading.last().map_or(0, |(start, _)| start);
    let before = if start > 0 { "…" } else { "" };

    let rest = &text[start..];
    match rest.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{before}{}…", &rest[..end]),
        None => format!("{before}{rest}"),
    }
}

fn escape_invisible(text: &str) -> String {
    let mut escaped = String::new();
    for char in text.chars() {
        if matches!(char, '"' | '\\') {
            escaped.push(char);
        } else {
            let quoted = JsonText(char.encode_utf8(&mut [0; 4])).to_string();
            escaped += quoted.trim_matches('"');
        }
    }
    escaped
}
