//! A JSON value as a flat sequence of tokens, each in postcard.
//!
//! A tree of values can take a hundred times the memory of its text. The tokens have the size of the message that they
//! become, which is about that of the text.

use std::{cell::Cell, fmt};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
    ser::{SerializeMap, SerializeSeq},
};

/// The reason why tokens can always be decoded.
const OWN_TOKENS: &str = "the parser has written whole tokens";

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Token<'a> {
    Null,
    Bool(bool),
    Unsigned(u64),
    Negative(i64),
    Float(f64),
    Text(&'a str),
    /// Its values follow, and then `End`.
    Array,
    /// Its keys and values follow in turn, and then `End`. The keys are texts, in ascending order.
    Object,
    End,
}

/// Writes the tokens of a value while `serde_json` parses it.
pub(super) struct TokenWriter {
    tokens: Vec<u8>,
    /// The parsing fails once the tokens have more bytes.
    limit: u32,
    /// The fields of all objects that have not ended, the innermost last.
    fields: Vec<Field>,
    /// Holds the fields of an object while they are put in order.
    sorted: Vec<u8>,
    /// Whether any float was huge, including those that an equal key has replaced since.
    has_met_huge_float: bool,
}

/// Where the tokens of a key and its value are. It is small, because a field can have as little as five bytes of text.
#[derive(Clone, Copy)]
struct Field {
    start: u32,
    end: u32,
}

/// Reads tokens. It advances through a shared reference, because that is all that `Serialize` gets.
pub(super) struct TokenReader<'a>(Cell<&'a [u8]>);

/// A value whose first token has been read. It can be used once, and before anything that follows it.
pub(super) struct Part<'a> {
    first: Token<'a>,
    rest: &'a TokenReader<'a>,
}

impl TokenWriter {
    pub(super) fn new(text_len: usize, limit: u32) -> Self {
        // The tag and the length of a long string take a little more than its quotes.
        let expected_len = text_len + 4;
        Self {
            tokens: Vec::with_capacity(expected_len.min(limit as usize)),
            limit,
            fields: Vec::new(),
            sorted: Vec::new(),
            has_met_huge_float: false,
        }
    }

    /// Parses a text that has exactly one value.
    pub(super) fn parse(&mut self, text: &[u8]) -> serde_json::Result<()> {
        let mut from = serde_json::Deserializer::from_slice(text);
        self.deserialize(&mut from)?;
        from.end()
    }

    pub(super) fn is_beyond_limit(&self) -> bool {
        self.tokens.len() > self.limit as usize
    }

    /// Returns whether the value has a float of the size that an integer beyond 64 bits has.
    pub(super) fn has_huge_float(&self) -> bool {
        if !self.has_met_huge_float {
            return false;
        }

        let reader = TokenReader::new(&self.tokens);
        while !reader.0.get().is_empty() {
            if matches!(reader.next_token(), Token::Float(float) if is_huge(float)) {
                return true;
            }
        }
        false
    }

    pub(super) fn into_tokens(self) -> Box<[u8]> {
        self.tokens.into_boxed_slice()
    }

    #[inline]
    fn put<E: Error>(&mut self, token: Token<'_>) -> Result<(), E> {
        postcard::serialize_with_flavor(&token, &mut self.tokens).map_err(E::custom)?;
        if self.is_beyond_limit() {
            return Err(E::custom("too long"));
        }
        Ok(())
    }

    /// Where the next token will begin. It fits, because it is within the limit.
    fn position(&self) -> u32 {
        self.tokens.len() as u32
    }

    /// Sorts the fields of the innermost object by their keys, and keeps the last of equal keys. `outer_fields` is the
    /// number of fields that belong to other objects.
    fn sort_fields(&mut self, outer_fields: usize) {
        let Self { tokens, fields, sorted, .. } = self;
        let fields = &mut fields[outer_fields..];
        if fields.is_sorted_by(|one, next| one.key(tokens) < next.key(tokens)) {
            return;
        }

        let start = fields[0].start as usize;
        fields.sort_unstable_by_key(|field| (field.key(tokens), field.start));

        sorted.clear();
        sorted.reserve(tokens.len() - start);
        for equal in fields.chunk_by(|one, next| one.key(tokens) == next.key(tokens)) {
            let last = equal[equal.len() - 1];
            sorted.extend_from_slice(&tokens[last.start as usize..last.end as usize]);
        }

        tokens.truncate(start);
        tokens.extend_from_slice(sorted);
    }
}

impl<'de> DeserializeSeed<'de> for &mut TokenWriter {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut TokenWriter {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.put(Token::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.put(Token::Bool(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.put(Token::Unsigned(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.put(Token::Negative(value))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.has_met_huge_float |= is_huge(value);
        self.put(Token::Float(value))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.put(Token::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.put(Token::Array)?;
        while items.next_element_seed(&mut *self)?.is_some() {}
        self.put(Token::End)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        self.put(Token::Object)?;

        let outer_fields = self.fields.len();
        let mut start = self.position();
        while object.next_key_seed(&mut *self)?.is_some() {
            object.next_value_seed(&mut *self)?;
            let end = self.position();
            self.fields.push(Field { start, end });
            start = end;
        }

        self.sort_fields(outer_fields);
        self.fields.truncate(outer_fields);
        self.put(Token::End)
    }
}

impl Field {
    /// Returns the key as bytes, which sort as its text does and need no check for UTF-8.
    #[inline]
    fn key(self, tokens: &[u8]) -> &[u8] {
        let after_tag = &tokens[self.start as usize + 1..];
        postcard::from_bytes(after_tag).expect(OWN_TOKENS)
    }
}

fn is_huge(float: f64) -> bool {
    float.abs() >= i64::MAX as f64
}

impl<'a> TokenReader<'a> {
    /// Takes what [`TokenWriter::into_tokens`] has returned.
    pub(super) fn new(tokens: &'a [u8]) -> Self {
        Self(Cell::new(tokens))
    }

    /// Begins the next value, or returns `None` at the end of an array or object.
    #[inline]
    fn next_part(&'a self) -> Option<Part<'a>> {
        let part = self.value();
        if matches!(part.first, Token::End) {
            None
        } else {
            Some(part)
        }
    }

    /// Begins a value where one must follow.
    #[inline]
    pub(super) fn value(&'a self) -> Part<'a> {
        Part { first: self.next_token(), rest: self }
    }

    #[inline]
    fn next_token(&self) -> Token<'a> {
        let (token, rest) = postcard::take_from_bytes(self.0.get()).expect(OWN_TOKENS);
        self.0.set(rest);
        token
    }
}

impl Part<'_> {
    /// Returns the field of an object with this name, or the item of an array at this position.
    pub(super) fn child(self, name: &str) -> Option<Self> {
        match self.first {
            Token::Array => {
                for _ in 0..name.parse::<usize>().ok()? {
                    self.rest.next_part()?.skip();
                }
                self.rest.next_part()
            }
            Token::Object => {
                while self.rest.next_part()?.first != Token::Text(name) {
                    self.rest.value().skip();
                }
                Some(self.rest.value())
            }
            _ => None,
        }
    }

    fn skip(self) {
        if matches!(self.first, Token::Array | Token::Object) {
            while let Some(part) = self.rest.next_part() {
                part.skip();
            }
        }
    }
}

impl Serialize for Part<'_> {
    /// Makes the same calls as `serde_json::Value`, but announces no lengths.
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.first {
            Token::Null => to.serialize_unit(),
            Token::Bool(value) => to.serialize_bool(value),
            Token::Unsigned(value) => to.serialize_u64(value),
            Token::Negative(value) => to.serialize_i64(value),
            Token::Float(value) => to.serialize_f64(value),
            Token::Text(value) => to.serialize_str(value),
            Token::Array => {
                let mut items = to.serialize_seq(None)?;
                while let Some(item) = self.rest.next_part() {
                    items.serialize_element(&item)?;
                }
                items.end()
            }
            Token::Object => {
                let mut object = to.serialize_map(None)?;
                while let Some(key) = self.rest.next_part() {
                    object.serialize_key(&key)?;
                    object.serialize_value(&self.rest.value())?;
                }
                object.end()
            }
            Token::End => unreachable!("no value begins with an end"),
        }
    }
}
