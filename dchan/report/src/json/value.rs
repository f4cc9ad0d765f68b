//! Parses JSON that a user has given, and sends it as a message that receivers can read as their own types.

use serde::{
    Serialize, Serializer,
    ser::{Error, SerializeSeq},
};
use serde_json::Value;

use super::check_integers;
use crate::bom::without_bom;

/// A JSON value as a message. A receiver can read it as any type that `serde_json` could read it as.
#[derive(Clone, Debug, PartialEq)]
pub struct Json(Value);

impl From<Value> for Json {
    fn from(value: Value) -> Self {
        Self(value)
    }
}

impl Json {
    /// Reads a message, which may begin with a byte order mark. An integer must fit into 64 bits.
    ///
    /// An error says what is wrong, in words that follow the name of the message, such as `line 3`.
    pub fn read(message: &[u8]) -> Result<Self, String> {
        let message = without_bom(message);
        if message.trim_ascii().is_empty() {
            return Err("is no JSON: it is empty".into());
        }

        let value = serde_json::from_slice(message)
            .map_err(|error| format!("is no JSON: {}", describe_error(message, &error)))?;

        // Only the text tells a long integer from a float, and few messages need that second look.
        if has_huge_float(&value) {
            check_integers(&String::from_utf8_lossy(message))?;
        }
        Ok(Self(value))
    }

    /// The part at a path: names of fields, and positions in lists, with dots between them. `None` if there is none.
    pub fn at(&self, path: &str) -> Option<&Value> {
        path.split('.').try_fold(&self.0, |value, name| match value {
            Value::Array(items) => items.get(name.parse::<usize>().ok()?),
            value => value.get(name),
        })
    }
}

/// Returns whether a value has a float of the size that an integer beyond 64 bits has.
fn has_huge_float(value: &Value) -> bool {
    match value {
        Value::Number(number) => {
            number.is_f64() && number.as_f64().is_some_and(|float| float.abs() >= i64::MAX as f64)
        }
        Value::Array(items) => items.iter().any(has_huge_float),
        Value::Object(fields) => fields.values().any(has_huge_float),
        Value::Null | Value::Bool(_) | Value::String(_) => false,
    }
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
            return self.0.serialize(to);
        }

        // postcard cannot encode a list of unknown length. That failure makes dchan fall back to its encoding with
        // names. A binary format that accepts the list gets an error instead.
        to.serialize_seq(None)?.end()?;
        Err(S::Error::custom("it is JSON"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let Json(read) = Json::read(text.as_bytes()).unwrap();
            assert_eq!(read.to_string(), text);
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
            assert_eq!(Json::read(text.as_bytes()), Ok(Json(2.5e19.into())), "{text}");
        }
    }

    #[test]
    fn doubles_are_exact() {
        let mut random = fastrand::Rng::with_seed(1);
        let any = std::iter::repeat_with(|| f64::from_bits(random.u64(..)));
        let known = [-18.183216676054286, 94.95886283158103, f64::MAX, f64::MIN_POSITIVE, 5e-324];
        for number in any.filter(|number| number.is_finite()).take(5000).chain(known) {
            let Json(read) = Json::read(format!("{number:?}").as_bytes()).unwrap();
            assert_eq!(read.as_f64().map(f64::to_bits), Some(number.to_bits()), "{number:?}");
        }
    }

    #[test]
    fn a_path_leads_to_a_part() {
        let json = Json::read(br#"{"id": 7, "by": {"name": "x", "": [1, 2]}}"#).unwrap();
        assert_eq!(json.at("id"), Some(&7.into()));
        assert_eq!(json.at("by.name"), Some(&"x".into()));
        assert_eq!(json.at("by..1"), Some(&2.into()));
        for missing in ["", "name", "id.name", "by.name.x", "by..2", "by..x"] {
            assert_eq!(json.at(missing), None, "{missing}");
        }
    }
}
