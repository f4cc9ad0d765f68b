//! Searches a job for the texts of a selection, in the form in which people are shown the job.

use std::borrow::Cow;

use bytes::Bytes;
use dchan_core::{
    Headers, StoredMessage,
    internal::{floor_grapheme_boundary, is_invisible, shortened},
};
use dchan_report::internal::{JsonText, JsonWriter, WithTextForms};
use serde::{Deserialize, Deserializer};

use super::{
    excerpt::EXCERPT_CHARS,
    pasted::{Quotes, compact_json, on_one_line, resembles, spaced_json, uncut, unescape},
    selection::{Condition, Field, Selection},
};
use crate::base::content;

/// How many characters an excerpt shows before a match.
const LEADING_CHARS: usize = 20;
/// The longest JSON that a client makes of a job to search it, in bytes. The command shows no longer one.
const MAX_CLIENT_JSON_LEN: usize = 256 << 20;

/// What an excerpt begins with if the match is not in the content.
const KEY_LABEL: &str = "(key) ";
const HEADER_LABEL: &str = "(header) ";

/// The texts that a job must contain.
pub(crate) struct TextSearch {
    needles: Vec<Needle>,
    /// The texts that it must only [resemble](resembles).
    resembled: Vec<String>,
}

struct Needle {
    /// The text as it stands, and what it means if it was [pasted](super::pasted). Any of them will do.
    readings: Vec<Reading>,
    /// The text without its escapes, if it has any.
    unescaped: Option<String>,
    /// The text as the inside of a string of JSON, such as `--json` prints, if it has escaped quotes.
    unquoted: Option<String>,
    /// The readings that have white space, which a view or a text field may have changed.
    loose: Vec<LooseReading>,
}

/// A reading in which each run of white space is one space, and stands for any other run.
struct LooseReading {
    reading: Reading,
    /// Its longest run of letters and digits. A content without that need not be reshaped for a comparison.
    anchor: String,
}

struct Reading {
    plain: String,
    /// The text with the escapes that JSON has for invisible characters. Quotes stay, as they may be those of the JSON.
    in_json: String,
    /// The text had the label of a key or a header, so it is not sought in the content.
    is_beside: bool,
}

/// The value of a job: a text or bytes as they are, and any other value as JSON of up to `MAX_LEN` bytes.
pub(crate) enum Shown<const MAX_LEN: usize> {
    Plain(Bytes),
    Json(String),
}

impl TextSearch {
    pub(crate) fn new(selection: &Selection) -> Self {
        let mut needles = Vec::new();
        let mut resembled = Vec::new();
        for condition in &selection.conditions {
            match condition {
                Condition::Contains(text) => needles.push(Needle::new(text)),
                Condition::Resembles(Field::Content, text) => resembled.push(text.clone()),
                _ => {}
            }
        }
        Self { needles, resembled }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.needles.is_empty() && self.resembled.is_empty()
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
        let is_json = matches!(value, Shown::Json(_));

        for wanted in &self.resembled {
            let is_resembled = resembles(&text, wanted)
                || key.is_some_and(|key| resembles(key, wanted))
                || headers.iter().any(|(name, value)| resembles(&[name, value].concat(), wanted));
            if !is_resembled {
                return None;
            }
        }

        let mut excerpt = None;
        for needle in &self.needles {
            excerpt = Some(needle.find(&text, is_json, key, headers)?);
        }
        Some(excerpt.unwrap_or_else(|| excerpt_at(&text, 0)))
    }

    /// Like [`find`](Self::find), for a job of any size. What cannot be shown is searched as it is stored, which still has
    /// its strings.
    pub(crate) fn find_in_stored(&self, content: &Bytes, key: Option<&str>) -> Option<String> {
        type AnyValue = Shown<MAX_CLIENT_JSON_LEN>;

        let Some((headers, message)) = content::decode(content) else {
            return self.find(&AnyValue::Plain(content.clone()), key, &Headers::default());
        };
        let value = AnyValue::of(&message).unwrap_or(Shown::Plain(message.value));
        self.find(&value, key, &headers)
    }
}

impl Needle {
    fn new(text: &str) -> Self {
        let labelled = text.strip_prefix(KEY_LABEL).or_else(|| text.strip_prefix(HEADER_LABEL));
        let whole = uncut(labelled.unwrap_or(text));
        let unescaped = unescape(whole, Quotes::Kept);

        // `dchan jobs NAME ID` indents the lines of a content.
        let mut meanings = vec![whole.to_owned(), unescaped.clone(), whole.replace("\n  ", "\n")];
        meanings.extend(compact_json(whole));

        let mut readings = vec![Reading::new(text.into(), false)];
        for meaning in meanings {
            let is_new = readings.iter().all(|reading| reading.plain != meaning);
            if is_new && !meaning.trim_matches(' ').is_empty() {
                readings.push(Reading::new(meaning, labelled.is_some()));
            }
        }

        let has_escapes = labelled.is_none() && unescaped != whole;
        let mut loose = Vec::new();
        if labelled.is_none() && whole.contains(char::is_whitespace) {
            loose.extend(LooseReading::new(whole));
            if has_escapes {
                loose.extend(LooseReading::new(&unescaped));
            }
        }

        let unquoted = whole.contains("\\\"").then(|| unescape(whole, Quotes::Unescaped));
        Self { readings, unescaped: has_escapes.then_some(unescaped), unquoted, loose }
    }

    /// Returns an excerpt around a match. `text` is the content.
    fn find(
        &self,
        text: &str,
        is_json: bool,
        key: Option<&str>,
        headers: &Headers,
    ) -> Option<String> {
        for reading in &self.readings {
            let in_content = if is_json { &reading.in_json } else { &reading.plain };
            if !reading.is_beside
                && let Some(found) = find_in(text, in_content)
            {
                return Some(found);
            }
            if let Some(found) = find_beside(key, headers, &reading.plain) {
                return Some(found);
            }
        }

        if let Some(found) = self.loose.iter().find_map(|loose| loose.find(text, is_json)) {
            return Some(found);
        }

        // Within JSON, an escaped quote must not find the quotes around a string. Only the start cannot be mistaken.
        if let Some(unquoted) = &self.unquoted
            && (text.starts_with(unquoted) || !(is_json || looks_like_json(text)))
            && let Some(found) = find_in(text, unquoted)
        {
            return Some(found);
        }

        // Not all views double a backslash. The content's own ones are then read as escapes on both sides.
        let needle = self.unescaped.as_ref().filter(|_| !is_json && text.contains('\\'))?;
        find_in(&unescape(text, Quotes::Kept), needle)
    }
}

impl Reading {
    fn new(plain: String, is_beside: bool) -> Self {
        Self { in_json: as_in_json(&plain), plain, is_beside }
    }
}

impl LooseReading {
    /// Returns `None` for a text of only white space, which would match nearly any job.
    fn new(text: &str) -> Option<Self> {
        if text.trim().is_empty() {
            return None;
        }

        let words = text.split(|char: char| !char.is_alphanumeric());
        let anchor = words.max_by_key(|word| word.len()).unwrap_or_default().into();
        Some(Self { reading: Reading::new(on_one_line(text), false), anchor })
    }

    /// Returns an excerpt around a match. `text` is the content.
    fn find(&self, text: &str, is_json: bool) -> Option<String> {
        let Reading { plain, in_json, .. } = &self.reading;
        let needle = if is_json { in_json } else { plain };

        if !text.contains(&self.anchor) {
            return None;
        }
        if let Some(found) = find_in(&on_one_line(text), needle) {
            return Some(found);
        }

        // A text that is JSON is indented too.
        if !looks_like_json(text) {
            return None;
        }
        find_in(&spaced_json(text), needle)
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

fn looks_like_json(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
}

fn find_beside(key: Option<&str>, headers: &Headers, needle: &str) -> Option<String> {
    if let Some(found) = key.and_then(|key| find_in(key, needle)) {
        return Some(format!("{KEY_LABEL}{found}"));
    }

    let found = headers
        .iter()
        .find_map(|(name, value)| find_in(&format!("{name}={value}"), needle))?;
    Some(format!("{HEADER_LABEL}{found}"))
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
    let start = floor_grapheme_boundary(text, leading.last().map_or(0, |(start, _)| start));
    let before = if start > 0 { "…" } else { "" };
    format!("{before}{}", shortened(&text[start..], EXCERPT_CHARS))
}

/// Returns a text with its invisible characters as the JSON of a job has them.
fn as_in_json(text: &str) -> String {
    let mut escaped = String::new();
    for char in text.chars() {
        if is_invisible(char) {
            escaped += JsonText(&char.to_string()).to_string().trim_matches('"');
        } else {
            escaped.push(char);
        }
    }
    escaped
}
