//! Converts messages of any type to and from JSON.

mod answer;
mod numbers;
mod text;
mod text_forms;
mod tokens;
mod value;

use std::fmt::Write;

use bytes::Bytes;
use dchan_core::internal::{TextForm, escape, is_invisible};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

pub use self::{
    answer::JsonAnswer,
    numbers::{check_integers, fits_64_bits, numbers_in},
    text::{JsonLine, Style, Text},
    text_forms::WithTextForms,
    value::Json,
};

/// Appends a value of any type to a string as single-line JSON, in the same form as `serde_json`. Non-printable
/// characters are escaped, so that the output cannot control a terminal.
pub struct JsonWriter<'a> {
    to: &'a mut String,
    /// The maximum length of the output in bytes. A few bytes of a message can expand to many long field names.
    limit: usize,
    /// Receives the value if it consists only of a byte string. If `None`, bytes are written as an array of numbers.
    bytes: Option<&'a mut Option<Bytes>>,
}

/// The only key, in JSON form, of the map that represents serde_json's `RawValue` in a message.
const RAW_JSON_KEY: &str = "\"$serde_json::private::RawValue\"";

/// Writes a map key, which is always a string in JSON.
struct Key<'a>(JsonWriter<'a>);

impl<'a> JsonWriter<'a> {
    /// Creates a writer that fails when `to` exceeds `limit` bytes.
    pub fn new(to: &'a mut String, limit: usize) -> Self {
        Self { to, limit, bytes: None }
    }

    /// Stores the value in `bytes` instead of writing it, if the value is a byte string.
    pub fn with_bytes(self, bytes: &'a mut Option<Bytes>) -> Self {
        Self { bytes: Some(bytes), ..self }
    }

    fn without_bytes(self) -> Self {
        Self { bytes: None, ..self }
    }

    /// Returns a writer for a nested value.
    fn part(&mut self) -> JsonWriter<'_> {
        JsonWriter::new(self.to, self.limit)
    }

    /// Appends a value, and fails if the output then exceeds the limit.
    fn put<E: Error>(self, value: impl std::fmt::Display) -> Result<(), E> {
        write!(self.to, "{value}").map_err(E::custom)?;
        self.check_length()
    }

    fn check_length<E: Error>(&self) -> Result<(), E> {
        if self.to.len() <= self.limit {
            Ok(())
        } else {
            Err(E::custom("too long as JSON"))
        }
    }

    /// Writes text that is already JSON, on a single line.
    fn raw<E: Error>(self, json: &str) -> Result<(), E> {
        // In valid JSON, these characters are whitespace. All other non-printable characters are inside strings.
        for piece in pieces(json) {
            self.to
                .push_str(&escape(&piece.replace(['\n', '\r', '\t'], ""), TextForm::Json));
            self.check_length::<E>()?;
        }

        // The text is validated after it is written, because a preview has only its start, which is not valid JSON.
        serde_json::from_str::<IgnoredAny>(json).map(drop).map_err(E::custom)
    }

    /// Writes a map whose first key has already been read. `first` is that key as JSON, or `None` if the map is empty.
    pub fn map<'de, A: MapAccess<'de>>(
        mut self,
        first: Option<&str>,
        mut map: A,
    ) -> Result<(), A::Error> {
        if first == Some(RAW_JSON_KEY) {
            return self.raw(&map.next_value::<String>()?);
        }

        self.to.push('{');
        let Some(first) = first else {
            return self.put('}');
        };
        self.to.push_str(first);

        loop {
            self.to.push(':');
            map.next_value_seed(self.part())?;

            // Reading a key also writes it, so the comma comes first, and is removed if no key follows.
            let end = self.to.len();
            self.to.push(',');
            let key = map.next_key_seed(Key(self.part()))?;
            if key.is_none() {
                self.to.truncate(end);
                break;
            }
        }
        self.put('}')
    }
}

impl<'de> DeserializeSeed<'de> for JsonWriter<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(mut self, from: D) -> Result<(), D::Error> {
        let begin = self.0.to.len();
        from.deserialize_any(self.0.part())?;

        // A key of another type, such as a number, is written again as a string.
        if !self.0.to[begin..].starts_with('"') {
            let key = self.0.to.split_off(begin);
            self.0.put(JsonText(&key))?;
        }
        Ok(())
    }
}

macro_rules! numbers {
    ($($name:ident($type:ty))*) => {
        $(
            fn $name<E: Error>(self, value: $type) -> Result<(), E> {
                self.put(value)
            }
        )*
    };
}

impl<'de> Visitor<'de> for JsonWriter<'_> {
    type Value = ();

    numbers! {
        visit_bool(bool) visit_i8(i8) visit_i16(i16) visit_i32(i32) visit_i64(i64) visit_i128(i128)
        visit_u8(u8) visit_u16(u16) visit_u32(u32) visit_u64(u64) visit_u128(u128)
    }

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("any value")
    }

    fn visit_f32<E: Error>(self, value: f32) -> Result<(), E> {
        self.put(serde_json::to_string(&value).map_err(E::custom)?)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.put(serde_json::to_string(&value).map_err(E::custom)?)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        // A text that exceeds the limit is cut just behind it. The write still fails, but does not escape the whole
        // text, which could take six times its size.
        let end = value.ceil_char_boundary(self.limit);
        self.put(JsonText(&value[..end]))
    }

    fn visit_bytes<E: Error>(self, value: &[u8]) -> Result<(), E> {
        match self.bytes {
            Some(bytes) => {
                *bytes = Some(Bytes::copy_from_slice(value));
                Ok(())
            }
            None => {
                // As with a text, bytes beyond the limit need not be converted for the write to fail.
                let start = &value[..value.len().min(self.limit)];
                self.put(serde_json::to_string(start).map_err(E::custom)?)
            }
        }
    }

    fn visit_none<E: Error>(self) -> Result<(), E> {
        self.put("null")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.put("null")
    }

    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        value.deserialize_any(self)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        value.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut seq: A) -> Result<(), A::Error> {
        self.to.push('[');

        // Each element is followed by a comma. `end` is where the last comma begins, which is removed.
        let mut end = self.to.len();
        while seq.next_element_seed(self.part())?.is_some() {
            end = self.to.len();
            self.to.push(',');
        }

        self.to.truncate(end);
        self.put(']')
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        // The first key is read aside, because it tells whether the map stands for a `RawValue`.
        let mut first = String::new();
        match map.next_key_seed(Key(JsonWriter::new(&mut first, self.limit))) {
            Ok(key) => self.map(key.map(|()| &first[..]), map),
            Err(error) => {
                // A preview shows the start of a key that is too long.
                self.put(format_args!("{{{first}"))?;
                Err(error)
            }
        }
    }
}

/// Displays text as a JSON string, with its invisible characters escaped.
pub struct JsonText<'a>(pub &'a str);

impl std::fmt::Display for JsonText<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_char('"')?;

        // What needs no escape is written in long runs. The current one begins at `written`.
        let text = self.0;
        let mut written = 0;
        let mut at = plain_len(text.as_bytes());
        while let Some(char) = text[at..].chars().next() {
            let next = at + char.len_utf8();
            if char.is_ascii() || is_invisible(char) {
                f.write_str(&text[written..at])?;
                write_escape(char, f)?;
                written = next;
            }
            at = next + plain_len(&text.as_bytes()[next..]);
        }

        f.write_str(&text[written..])?;
        f.write_char('"')
    }
}

/// Returns how many bytes at the start of a text are [plain](is_plain).
fn plain_len(text: &[u8]) -> usize {
    const BLOCK_LEN: usize = 16;

    let mut len = 0;
    // In Japanese or Arabic, few characters are followed by a plain one.
    if text.first().is_some_and(|byte| is_plain(*byte)) {
        for block in text.as_chunks::<BLOCK_LEN>().0 {
            // Without an early exit, the compiler checks the whole block with a few vector instructions.
            if !block.iter().fold(true, |all, byte| all & is_plain(*byte)) {
                break;
            }
            len += BLOCK_LEN;
        }
    }
    len + text[len..].iter().take_while(|byte| is_plain(**byte)).count()
}

/// Returns `false` for each byte with which a character that needs an escape can begin.
fn is_plain(byte: u8) -> bool {
    let is_escaped_ascii = (byte < b' ') | (byte == b'"') | (byte == b'\\') | (byte == 0x7f);
    let may_begin_invisible =
        (byte == 0xc2) | (byte == 0xd8) | matches!(byte, 0xe1..=0xe3) | (byte == 0xef);
    !(is_escaped_ascii | may_begin_invisible)
}

/// Writes a character as `serde_json` would escape it.
fn write_escape(char: char, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
    match char {
        '"' => f.write_str(r#"\""#),
        '\\' => f.write_str(r"\\"),
        '\n' => f.write_str(r"\n"),
        '\r' => f.write_str(r"\r"),
        '\t' => f.write_str(r"\t"),
        '\u{8}' => f.write_str(r"\b"),
        '\u{c}' => f.write_str(r"\f"),
        // No invisible character needs more than four digits.
        _ => write!(f, "\\u{:04x}", u32::from(char)),
    }
}

/// Splits a text, so that it can be escaped without a copy of the whole, which could take six times its size.
fn pieces(mut text: &str) -> impl Iterator<Item = &str> {
    const MAX_PIECE_BYTES: usize = 4096;

    std::iter::from_fn(move || {
        let (piece, rest) = text.split_at(text.floor_char_boundary(MAX_PIECE_BYTES));
        text = rest;
        (!piece.is_empty()).then_some(piece)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dchan_core::internal::escape_json;
    use serde::Serialize;

    use super::*;

    /// Writes what serde_json reads, which calls the writer as dchan does.
    fn written(json: &str, limit: usize) -> Result<String, serde_json::Error> {
        let mut text = String::new();
        let mut from = serde_json::Deserializer::from_str(json);
        JsonWriter::new(&mut text, limit).deserialize(&mut from)?;
        Ok(text)
    }

    #[test]
    fn values_are_written_as_serde_json_writes_them() {
        #[derive(Serialize)]
        struct All<'a> {
            numbers: (u64, i64, f64, f32, f64),
            nothing: Option<()>,
            empty: ([u8; 0], BTreeMap<u8, u8>),
            text: &'a str,
            map: BTreeMap<&'a str, [bool; 2]>,
        }
        let all = All {
            numbers: (u64::MAX, i64::MIN, 1.0, 0.1, f64::NAN),
            nothing: None,
            empty: Default::default(),
            text: "a \"b\" \\ /\n\r\t \x08 ü 漢 हिंदी 👩\u{200d}🚀",
            map: BTreeMap::from([("a", [true, false]), ("b\n", [false, true])]),
        };
        let json = serde_json::to_string(&all).unwrap();
        assert_eq!(written(&json, json.len()).unwrap(), json);
        assert!(written(&json, json.len() - 1).is_err());
    }

    #[test]
    fn what_commands_a_terminal_is_escaped_and_stays_the_same_text() {
        let text = "\u{1b}[2J\u{7f}\u{9b}\u{202e}\u{feff}\0 it's";
        let json = JsonText(text).to_string();
        let expected = r#""\u001b[2J\u007f\u009b\u202e\ufeff\u0000 it's""#;
        assert_eq!(json, expected);
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }

    #[test]
    fn no_invisible_character_passes_for_plain() {
        for char in ('\0'..=char::MAX).filter(|char| is_invisible(*char)) {
            assert_eq!(plain_len(char.to_string().as_bytes()), 0, "{char:?}");
        }
    }

    #[test]
    fn each_character_is_escaped_as_in_all_other_json() {
        // The plain runs between them have each length up to that of two blocks.
        let mut text = String::new();
        for (number, char) in ('\0'..='\u{10100}').enumerate() {
            text.push(char);
            text.push_str(&"x".repeat(number % 33));
        }

        let expected = escape_json(serde_json::to_string(&text).unwrap());
        assert!(JsonText(&text).to_string() == expected);
    }

    #[test]
    fn a_long_text_is_escaped_whole() {
        let text = "\"漢\u{202e}".repeat(5000);
        let expected = format!("\"{}\"", r#"\"漢\u202e"#.repeat(5000));
        assert_eq!(JsonText(&text).to_string(), expected);
    }

    #[test]
    fn a_raw_value_is_written_as_the_json_that_it_is() {
        let sent = |json: &str| format!("[{{{RAW_JSON_KEY}:{}}}]", JsonText(json));
        let raw = "{\n\"n\": 123456789012345678901234567890, \"text\": \"a\\n\u{202e}\"}";
        let expected = r#"[{"n": 123456789012345678901234567890, "text": "a\n\u202e"}]"#;
        assert_eq!(written(&sent(raw), 100).unwrap(), expected);
        assert!(written(&sent(raw), 20).is_err());
        assert!(written(&sent("1]\u{1b}[2J"), 100).is_err());
    }

    #[test]
    fn keys_are_texts() {
        use serde::de::value::{Error, MapDeserializer};

        let mut text = String::new();
        let map = MapDeserializer::<_, Error>::new([(7u32, true), (8, false)].into_iter());
        JsonWriter::new(&mut text, 100).deserialize(map).unwrap();
        assert_eq!(text, r#"{"7":true,"8":false}"#);
    }
}
