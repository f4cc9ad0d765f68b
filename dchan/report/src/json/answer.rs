//! Reads the answer of a server of any type as JSON, and tells a returned `Err` from a success.

use std::fmt;

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer,
    de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};

use super::{JsonText, JsonWriter, Key, Text, WithTextForms, text::TextOrJson};

/// The JSON of a successful answer, or the text of the server's error.
type Answer = Result<Bytes, String>;

/// The answer of a server of any type, as JSON. A `Result` is unwrapped: `Ok` gives its content, and `Err` gives
/// the error as a text.
#[derive(Debug)]
pub struct JsonAnswer(Answer);

impl JsonAnswer {
    fn done(json: impl fmt::Display) -> Self {
        Self(Ok(json.to_string().into()))
    }

    fn failed(error: &Text) -> Self {
        Self(Err(String::from_utf8_lossy(error).into_owned()))
    }

    /// Keeps JSON as it is, and turns anything else into a JSON string. Bytes, such as the output of a command, count
    /// as JSON if they parse.
    fn from_output(output: &Text) -> Self {
        let is_json = output.is_json() || serde_json::from_slice::<IgnoredAny>(output).is_ok();
        let text = String::from_utf8_lossy(output);
        if is_json {
            Self::done(text.trim_end())
        } else {
            Self::done(JsonText(&text))
        }
    }
}

impl From<JsonAnswer> for Answer {
    fn from(answer: JsonAnswer) -> Self {
        answer.0
    }
}

impl From<WithTextForms<JsonAnswer>> for Answer {
    fn from(WithTextForms(answer): WithTextForms<JsonAnswer>) -> Self {
        answer.0
    }
}

impl<'de> Deserialize<'de> for JsonAnswer {
    /// Asks for bytes, so that a text differs from the name of a variant, such as `Err`.
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_byte_buf(AsAnswer)
    }
}

/// The content of an `Ok`. It is read as it was sent, so that a text becomes a JSON string and bytes stay bytes.
struct Content(Text);

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Text::write(|to| from.deserialize_any(to)).map(Self)
    }
}

/// The visitor that builds a [`JsonAnswer`].
struct AsAnswer;

macro_rules! values {
    ($($name:ident($($value:ident: $type:ty)?))*) => {
        $(
            fn $name<E: Error>(self, $($value: $type)?) -> Result<JsonAnswer, E> {
                Text::write(|to| to.$name($($value)?)).map(|text| JsonAnswer::from_output(&text))
            }
        )*
    };
}

impl<'de> Visitor<'de> for AsAnswer {
    type Value = JsonAnswer;

    values! {
        visit_bool(value: bool) visit_i8(value: i8) visit_i16(value: i16) visit_i32(value: i32)
        visit_i64(value: i64) visit_i128(value: i128) visit_u8(value: u8) visit_u16(value: u16)
        visit_u32(value: u32) visit_u64(value: u64) visit_u128(value: u128) visit_f32(value: f32)
        visit_f64(value: f64) visit_none() visit_unit()
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an answer")
    }

    /// Receives texts as well as bytes, because the answer is requested as bytes.
    fn visit_bytes<E: Error>(self, text: &[u8]) -> Result<JsonAnswer, E> {
        Ok(JsonAnswer::done(JsonText(&String::from_utf8_lossy(text))))
    }

    /// Receives the name of a variant without content.
    fn visit_str<E: Error>(self, name: &str) -> Result<JsonAnswer, E> {
        Ok(match name {
            "Ok" => JsonAnswer::done("null"),
            "Err" => JsonAnswer::failed(&"the server has returned an error".to_owned().into()),
            _ => JsonAnswer::done(JsonText(name)),
        })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<JsonAnswer, A::Error> {
        Text::write(|to| to.visit_seq(seq)).map(|text| JsonAnswer::from_output(&text))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<JsonAnswer, A::Error> {
        // A `Result` arrives as a map whose only key is `Ok` or `Err`.
        let mut first = String::new();
        let key = map.next_key_seed(Key(JsonWriter::new(&mut first, usize::MAX)))?;
        let answer = match &first[..] {
            r#""Ok""# => JsonAnswer::from_output(&map.next_value::<Content>()?.0),
            r#""Err""# => JsonAnswer::failed(&map.next_value::<TextOrJson>()?.0),
            _ => {
                let json = Text::write(|to| to.map(key.map(|()| &first[..]), map))?;
                return Ok(JsonAnswer::from_output(&json));
            }
        };

        match map.next_key::<IgnoredAny>()? {
            None => Ok(answer),
            Some(_) => Err(A::Error::custom("it begins as a `Result`, and goes on")),
        }
    }
}
