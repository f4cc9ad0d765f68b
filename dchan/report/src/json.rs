//! Converts messages of any type to and from JSON.

mod answer;
mod numbers;
mod text;
mod text_forms;
mod tokens;
mod value;

use std::fmt::Write;

use bytes::Bytes;
use dchan_core::internal::{TextForm, escape, is_invisible, plain_len};
use serde::{
    Serialize,
    de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};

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

/// The only key of the map that represents serde_json's `RawValue` in a message.
const RAW_VALUE_KEY: &str = "$serde_json::private::RawValue";
/// That key in JSON form.
const RAW_JSON_KEY: &str = "\"$serde_json::private::RawValue\"";

/// The length of the longest number, which is `i128::MIN`.
const MAX_SCALAR_LEN: usize = 40;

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

    /// Appends JSON, and fails if the output then exceeds the limit.
    fn put<E: Error>(self, json: &str) -> Result<(), E> {
        self.to.push_str(json);
        self.check_length()
    }

    /// Like [`put`](Self::put), for a number or a bool.
    fn put_scalar<E: Error>(self, value: impl Serialize) -> Result<(), E> {
        let mut buffer = [0; MAX_SCALAR_LEN];
        let mut unused = &mut buffer[..];
        serde_json::to_writer(&mut unused, &value).map_err(E::custom)?;

        let len = MAX_SCALAR_LEN - unused.len();
        self.put(str::from_utf8(&buffer[..len]).map_err(E::custom)?)
    }

    /// Like [`put`](Self::put), for a text that becomes a string.
    fn put_text<E: Error>(self, text: &str) -> Result<(), E> {
        JsonText(text).write_to(self.to).map_err(E::custom)?;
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
    pub fn map<'de, A: MapAccess<'de>>(self, first: Option<&str>, map: A) -> Result<(), A::Error> {
        let start = self.to.len();
        self.to.push('{');
        self.to.push_str(first.unwrap_or_default());
        self.finish_map(start, map)
    }

    /// Writes the rest of a map. From `start` on, the output has its brace and, unless the map is empty, its first key.
    fn finish_map<'de, A: MapAccess<'de>>(
        mut self,
        start: usize,
        mut map: A,
    ) -> Result<(), A::Error> {
        match &self.to[start + 1..] {
            "" => return self.put("}"),
            RAW_JSON_KEY => {
                self.to.truncate(start);
                return self.raw(&map.next_value::<String>()?);
            }
            _ => {}
        }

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
        self.put("}")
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
            self.0.put_text(&key)?;
        }
        Ok(())
    }
}

macro_rules! numbers {
    ($($name:ident($type:ty))*) => {
        $(
            fn $name<E: Error>(self, value: $type) -> Result<(), E> {
                self.put_scalar(value)
            }
        )*
    };
}

impl<'de> Visitor<'de> for JsonWriter<'_> {
    type Value = ();

    numbers! {
        visit_bool(bool) visit_i8(i8) visit_i16(i16) visit_i32(i32) visit_i64(i64) visit_i128(i128)
        visit_u8(u8) visit_u16(u16) visit_u32(u32) visit_u64(u64) visit_u128(u128) visit_f32(f32)
        visit_f64(f64)
    }

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("any value")
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        // A text that exceeds the limit is cut just behind it. The write still fails, but does not escape the whole
        // text, which could take six times its size.
        let end = value.ceil_char_boundary(self.limit);
        self.put_text(&value[..end])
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
                self.put(&serde_json::to_string(start).map_err(E::custom)?)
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
        self.put("]")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let start = self.to.len();
        self.to.push('{');

        // The key of a `RawValue` is removed again, so it may pass the limit.
        let limit = self.limit.saturating_add(RAW_JSON_KEY.len());
        map.next_key_seed(Key(JsonWriter::new(self.to, limit)))?;
        self.finish_map(start, map)
    }
}

/// Displays text as a JSON string, with its invisible characters escaped.
pub struct JsonText<'a>(pub &'a str);

impl std::fmt::Display for JsonText<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.write_to(f)
    }
}

impl JsonText<'_> {
    /// Writing to a `String` is much quicker than through a formatter.
    fn write_to(&self, f: &mut impl Write) -> std::fmt::Result {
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

/// Writes a character as `serde_json` would escape it.
fn write_escape(char: char, f: &mut impl Write) -> std::fmt::Result {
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
    fn the_longest_numbers_are_written() {
        let mut text = String::new();
        JsonWriter::new(&mut text, 100)
            .visit_i128::<serde_json::Error>(i128::MIN)
            .unwrap();
        JsonWriter::new(&mut text, 100)
            .visit_f64::<serde_json::Error>(-f64::MIN_POSITIVE)
            .unwrap();
        assert_eq!(text, format!("{}-2.2250738585072014e-308", i128::MIN));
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
