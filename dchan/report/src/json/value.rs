//! Parses JSON that a user has given, and sends it as a message that receivers can read as their own types.

use bytes::Bytes;
use serde::{
    Serialize, Serializer,
    ser::{Error, SerializeSeq},
};
use serde_json::Value;

use super::{
    check_integers,
    tokens::{TokenReader, TokenWriter},
};
use crate::bom::without_bom;

/// A JSON value as a message. A receiver can read it as any type that `serde_json` could read it as.
///
/// Keys are sorted, and the last of equal keys wins. It takes as much memory as the encoded message, and clones share that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Json {
    tokens: Bytes,
}

impl Json {
    /// Reads a message, which may begin with a byte order mark. An integer must fit into 64 bits.
    ///
    /// An error says what is wrong, in words that follow the name of the message, such as `line 3`.
    pub fn read(message: &[u8]) -> Result<Self, String> {
        Self::read_within(message, u64::MAX)
    }

    /// Like [`read`](Self::read), and fails as soon as the encoded value passes `limit` bytes. The length of the text cannot
    /// tell that, because white space takes no room, and a float takes nine bytes.
    pub fn read_within(message: &[u8], limit: u64) -> Result<Self, String> {
        let message = without_bom(message);
        let writer = parse(message, u32::try_from(limit).unwrap_or(u32::MAX))?;

        // Only the text tells a long integer from a float, and few messages need that second look.
        if writer.has_huge_float() {
            check_integers(&String::from_utf8_lossy(message))?;
        }
        Ok(Self { tokens: writer.into_tokens().into() })
    }

    /// Like [`read`](Self::read), for a caller that checks the numbers itself: an integer beyond 64 bits becomes a float.
    pub fn read_rounded(message: &[u8]) -> Result<Self, String> {
        let writer = parse(without_bom(message), u32::MAX)?;
        Ok(Self { tokens: writer.into_tokens().into() })
    }

    /// Returns bytes that are equal only for equal values. They are in no format that anything else reads.
    pub fn as_bytes(&self) -> &[u8] {
        &self.tokens
    }

    /// The part at a path: names of fields, and positions in lists, with dots between them. `None` if there is none.
    pub fn at(&self, path: &str) -> Option<Value> {
        let reader = TokenReader::new(&self.tokens);
        path.split('.').try_for_each(|name| reader.enter(name))?;
        serde_json::to_value(reader).ok()
    }
}

/// Parses a message into at most `limit` bytes of tokens.
fn parse(message: &[u8], limit: u32) -> Result<TokenWriter, String> {
    if message.trim_ascii().is_empty() {
        return Err("is no JSON: it is empty".into());
    }

    let mut writer = TokenWriter::new(message.len(), limit);
    let parsed = writer.parse(message);
    if writer.is_beyond_limit() {
        return Err(format!("is too long: expected at most {limit} bytes once it is encoded"));
    }
    parsed.map_err(|error| format!("is no JSON: {}", describe_error(message, &error)))?;
    Ok(writer)
}

/// Says why a message is not JSON, and where.
fn describe_error(message: &[u8], error: &serde_json::Error) -> String {
    // JSON begins with an ASCII character, which has a NUL byte in UTF-16. A byte order mark may precede it.
    if message.iter().take(4).any(|byte| *byte == 0) {
        return "it has NUL bytes, like UTF-16: expected UTF-8".into();
    }
    if let Err(not_utf8) = str::from_utf8(message) {
        let byte = message[not_utf8.valid_up_to()];
        return format!(
            "it is not UTF-8, as it has the byte {byte:#04x}: if it is Windows-1252 or Latin-1, convert it with \
             `iconv -f WINDOWS-1252 -t UTF-8`"
        );
    }

    // serde_json ends its text with the position. That is replaced, so that the first line of a message is not named.
    let text = error.to_string();
    let why = text.split(" at line ").next().unwrap_or_default();
    let line = error.line();
    let column = error.column();
    let hint = hint(message, line, column).unwrap_or_default();
    match line {
        0 | 1 => format!("{why} at column {column}{hint}"),
        _ => format!("{why} at column {column} of its line {line}{hint}"),
    }
}

/// Names what other languages allow and JSON does not, if that is at the position of an error. Positions begin at 1.
fn hint(message: &[u8], line: usize, column: usize) -> Option<&'static str> {
    let text = message.split(|byte| *byte == b'\n').nth(line.checked_sub(1)?)?;
    match text.get(column.checked_sub(1)?..)? {
        rest if rest.starts_with(b"NaN") || rest.starts_with(b"Infinity") => {
            Some(" (JSON has no NaN or Infinity)")
        }
        [b'#', ..] | [b'/', b'/' | b'*', ..] => Some(" (JSON has no comments)"),
        [b'\'', ..] => Some(" (strings in JSON have double quotes)"),
        _ if text[..column - 1].ends_with(b"\r") => {
            Some(" (lines must end with a newline, and not with a carriage return alone)")
        }
        _ => None,
    }
}

impl Serialize for Json {
    /// Writes the value for text formats, and only for them: dchan then sends it with names, by which any type that fits
    /// can read it.
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            return TokenReader::new(&self.tokens).serialize(to);
        }

        // postcard cannot encode a list of unknown length. That failure makes dchan fall back to its encoding with
        // names. A binary format that accepts the list gets an error instead.
        to.serialize_seq(None)?.end()?;
        Err(S::Error::custom("it is JSON"))
    }
}

#[cfg(test)]
mod tests {
    use dchan_core::StoredMessage;

    use super::*;

    fn value_of(text: &str) -> Value {
        serde_json::to_value(Json::read(text.as_bytes()).unwrap()).unwrap()
    }

    /// Returns JSON whose objects have keys in any order, some of them equal although they are written differently.
    fn random_json(random: &mut fastrand::Rng, depth: u8) -> String {
        const KEYS: [&str; 8] = ["", "a", r"\u0061", "aa", "b", "B", "ä", r"\ud83e\udd80"];
        const NUMBERS: [&str; 7] = ["0", "-0", "-7", "300", "0.5", "1e30", "18446744073709551615"];
        const OTHERS: [&str; 5] = ["null", "true", "false", r#""""#, r#""ü\n\"""#];

        let mut parts = Vec::new();
        match random.u8(if depth == 0 { 0..3 } else { 0..8 }) {
            0 => random.choice(NUMBERS).unwrap().into(),
            1 => random.choice(OTHERS).unwrap().into(),
            2 => format!("\"{}\"", "x".repeat(random.usize(..200))),
            3 | 4 => {
                for _ in 0..random.u8(..4) {
                    parts.push(random_json(random, depth - 1));
                }
                format!("[{}]", parts.join(", "))
            }
            _ => {
                for _ in 0..random.u8(..6) {
                    let key = random.choice(KEYS).unwrap();
                    parts.push(format!("\"{key}\": {}", random_json(random, depth - 1)));
                }
                format!("{{{}}}", parts.join(",\n"))
            }
        }
    }

    #[test]
    fn the_message_is_that_of_a_value_and_takes_no_more_memory() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let text = random_json(&mut random, 4);
            let value: Value = serde_json::from_str(&text).unwrap();
            let json = Json::read(text.as_bytes()).unwrap();

            let message = StoredMessage::new(&json).unwrap();
            assert_eq!(message, StoredMessage::with_names(&value).unwrap(), "{text}");
            assert_eq!(json.tokens.len(), message.value.len(), "{text}");

            for path in ["b", "b.a", "1", "ä.2", "2.aa.0"] {
                let pointer = format!("/{}", path.replace('.', "/"));
                assert_eq!(json.at(path).as_ref(), value.pointer(&pointer), "{path} of {text}");
            }
        }
    }

    #[test]
    fn long_keys_are_sorted_too() {
        let long = "k".repeat(200);
        let sorted = format!(r#"{{"a":1,"{long}a":2,"{long}b":3}}"#);
        let json = Json::read(format!(r#"{{"{long}b":3,"a":1,"{long}a":2}}"#).as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&json).unwrap(), sorted);
    }

    #[test]
    fn the_last_of_many_equal_keys_wins() {
        let fields = Vec::from_iter((0..1000).map(|number| format!("\"{}\":{number}", number % 2)));
        let text = format!("{{{}}}", fields.join(","));
        assert_eq!(value_of(&text).to_string(), r#"{"0":998,"1":999}"#);

        // An integer that is replaced cannot arrive as a float.
        assert_eq!(value_of(r#"{"a": 25000000000000000001, "a": 1}"#).to_string(), r#"{"a":1}"#);
    }

    #[test]
    fn the_limit_is_for_the_encoded_value_and_ends_the_reading() {
        let padded = format!("[0.5,{}0.5]", " ".repeat(100));
        assert!(Json::read_within(padded.as_bytes(), 20).is_ok());

        let too_long = Err("is too long: expected at most 19 bytes once it is encoded".into());
        assert_eq!(Json::read_within(b"[0.5,0.5]", 19), too_long);
        assert_eq!(Json::read_within(b"[0.5,0.5,0.5, this is not read", 19), too_long);
    }

    #[test]
    fn nesting_is_limited() {
        let nested = |levels| "[".repeat(levels) + &"]".repeat(levels);
        assert!(Json::read(nested(120).as_bytes()).is_ok());

        let why = Json::read(nested(121).as_bytes()).unwrap_err();
        assert!(why.contains("more than 120 levels of nesting"), "{why}");
    }

    #[test]
    fn the_key_of_a_raw_value_is_refused() {
        let why = Json::read(br#"[{"$serde_json::private::RawValue": "[1]"}]"#).unwrap_err();
        assert!(why.contains("is reserved"), "{why}");
    }

    #[test]
    fn an_error_names_the_line_ends_or_the_encoding_of_another_system() {
        for (message, cause) in [(&b"{}\r{}"[..], "carriage return"), (b"\xff\xfe1\0", "UTF-16")] {
            let why = Json::read(message).unwrap_err();
            assert!(why.contains(cause), "{why}");
        }
    }

    #[test]
    fn an_error_says_where_it_is() {
        let why = |text: &str| Json::read(text.as_bytes()).unwrap_err();
        assert_eq!(why(r#"{"a": 1,}"#), "is no JSON: trailing comma at column 9");
        assert_eq!(why("{\n\"a\" 1}"), "is no JSON: expected `:` at column 5 of its line 2");
        assert_eq!(why(" "), "is no JSON: it is empty");
        assert_eq!(why("1 2"), "is no JSON: trailing characters at column 3");
    }

    #[test]
    fn an_error_names_what_only_other_languages_allow() {
        for (text, named) in [
            ("[1,\n NaN]", "NaN"),
            ("-Infinity", "Infinity"),
            ("# orders", "comments"),
            ("[1 // one\n]", "comments"),
            ("{'a': 1}", "double quotes"),
        ] {
            let why = Json::read(text.as_bytes()).unwrap_err();
            assert!(why.contains(named), "{why}");
        }
    }

    #[test]
    fn an_error_names_another_encoding() {
        let why = Json::read(b"\"K\xe4se\"").unwrap_err();
        assert!(why.starts_with("is no JSON: it is not UTF-8, as it has the byte 0xe4: "), "{why}");
    }

    #[test]
    fn an_integer_is_exact_or_refused() {
        for text in ["18446744073709551615", "-9223372036854775808", r#"["25000000000000000001"]"#]
        {
            assert_eq!(value_of(text).to_string(), text);
        }

        for text in [
            "18446744073709551616",
            "-9223372036854775809",
            "100000000000000000000000",
            r#"{"a": [0.5, {"b": 25000000000000000001}]}"#,
        ] {
            let why = Json::read(text.as_bytes()).unwrap_err();
            assert!(why.starts_with("has an integer of "), "{text}: {why}");
        }
    }

    #[test]
    fn a_huge_number_may_be_written_as_a_float() {
        for text in ["2.5e19", "25E18", "25000000000000000001.0"] {
            assert_eq!(value_of(text), 2.5e19, "{text}");
        }
    }

    #[test]
    fn doubles_are_exact() {
        let mut random = fastrand::Rng::with_seed(1);
        let any = std::iter::repeat_with(|| f64::from_bits(random.u64(..)));
        let known = [-18.183216676054286, 94.95886283158103, f64::MAX, f64::MIN_POSITIVE, 5e-324];
        for number in any.filter(|number| number.is_finite()).take(5000).chain(known) {
            let read = value_of(&format!("{number:?}"));
            assert_eq!(read.as_f64().map(f64::to_bits), Some(number.to_bits()), "{number:?}");
        }
    }

    #[test]
    fn a_path_leads_to_a_part() {
        let json = Json::read(br#"{"id": 7, "by": {"name": "x", "": [1, 2]}}"#).unwrap();
        assert_eq!(json.at("id"), Some(7.into()));
        assert_eq!(json.at("by.name"), Some("x".into()));
        assert_eq!(json.at("by..1"), Some(2.into()));
        for missing in ["", "name", "x", "by..3", "id.name", "by.name.x", "by..2", "by..x"] {
            assert_eq!(json.at(missing), None, "{missing}");
        }
    }
}
