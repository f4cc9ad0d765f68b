//! A JSON value as a flat sequence of tokens, each in postcard.
//!
//! A tree of values can take a hundred times the memory of its text. The tokens have the size of the message that they
//! become, which is about that of the text.

use std::{cell::Cell, cmp::Ordering, fmt};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
    ser::{SerializeMap, SerializeSeq},
};

use super::RAW_VALUE_KEY;

/// The reason why tokens can always be decoded.
const OWN_TOKENS: &str = "the parser has written whole tokens";

/// The deepest nesting of arrays and objects. A message may have 128 levels, of which calls and readers need a few.
const MAX_DEPTH: u8 = 120;

// Each token begins with one of these bytes. The first five are followed by a value.
const BOOL: u8 = 0;
const UNSIGNED: u8 = 1;
const NEGATIVE: u8 = 2;
const FLOAT: u8 = 3;
const TEXT: u8 = 4;
const NULL: u8 = 5;
/// Its values follow, and then [`END`].
const ARRAY: u8 = 6;
/// Its keys and values follow in turn, and then [`END`]. The keys are texts, in ascending order.
const OBJECT: u8 = 7;
const END: u8 = 8;

/// Writes the tokens of a value while `serde_json` parses it.
pub(super) struct TokenWriter {
    tokens: Vec<u8>,
    /// The parsing fails once the tokens have more bytes.
    limit: u32,
    /// The number of arrays and objects that have not ended.
    depth: u8,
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

/// Reads tokens. Serializing it consumes the next value, through a shared reference, because that is all that `Serialize`
/// gets.
pub(super) struct TokenReader<'a>(Cell<&'a [u8]>);

impl TokenWriter {
    pub(super) fn new(text_len: usize, limit: u32) -> Self {
        // The tag and the length of a long string take a little more than its quotes.
        let expected_len = text_len + 4;
        Self {
            tokens: Vec::with_capacity(expected_len.min(limit as usize)),
            limit,
            depth: 0,
            fields: Vec::new(),
            sorted: Vec::new(),
            has_met_huge_float: false,
        }
    }

    /// Parses a text that has exactly one value.
    pub(super) fn parse(&mut self, text: &[u8]) -> serde_json::Result<()> {
        // One check of the whole text is quicker than one for each string.
        let text = str::from_utf8(text).map_err(Error::custom)?;
        let mut from = serde_json::Deserializer::from_str(text);
        self.deserialize(&mut from)?;
        from.end()
    }

    pub(super) fn is_beyond_limit(&self) -> bool {
        self.tokens.len() > self.limit as usize
    }

    /// Returns whether the value has a float of the size that an integer beyond 64 bits has.
    pub(super) fn has_huge_float(&self) -> bool {
        self.has_met_huge_float && TokenReader::new(&self.tokens).has_huge_float()
    }

    pub(super) fn into_tokens(self) -> Box<[u8]> {
        self.tokens.into_boxed_slice()
    }

    #[inline]
    fn put<E: Error>(&mut self, tag: u8, value: impl Serialize) -> Result<(), E> {
        self.tokens.push(tag);
        postcard::serialize_with_flavor(&value, &mut self.tokens).map_err(E::custom)?;
        if self.is_beyond_limit() {
            return Err(E::custom("too long"));
        }
        Ok(())
    }

    /// Begins an array or an object.
    fn begin<E: Error>(&mut self, tag: u8) -> Result<(), E> {
        if self.depth == MAX_DEPTH {
            return Err(E::custom(format!("more than {MAX_DEPTH} levels of nesting")));
        }
        self.depth += 1;
        self.put(tag, ())
    }

    fn end<E: Error>(&mut self) -> Result<(), E> {
        self.depth -= 1;
        self.put(END, ())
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
        if fields.is_sorted_by(|one, next| one.compare(*next, tokens).is_lt()) {
            return;
        }

        let start = fields[0].start as usize;
        fields.sort_unstable_by(|one, other| {
            one.compare(*other, tokens).then(one.start.cmp(&other.start))
        });

        sorted.clear();
        sorted.reserve(tokens.len() - start);
        for equal in fields.chunk_by(|one, next| one.compare(*next, tokens).is_eq()) {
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
        self.put(NULL, ())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.put(BOOL, value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.put(UNSIGNED, value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.put(NEGATIVE, value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.has_met_huge_float |= is_huge(value);
        self.put(FLOAT, value)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.put(TEXT, value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.begin(ARRAY)?;
        while items.next_element_seed(&mut *self)?.is_some() {}
        self.end()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        self.begin(OBJECT)?;

        let outer_fields = self.fields.len();
        let mut start = self.position();
        while object.next_key_seed(&mut *self)?.is_some() {
            object.next_value_seed(&mut *self)?;
            let end = self.position();
            let field = Field { start, end };
            // A reader would take the object for serde_json's `RawValue`, and show another value in its place.
            if field.key(&self.tokens) == RAW_VALUE_KEY.as_bytes() {
                return Err(Error::custom(format!("the key {RAW_VALUE_KEY:?} is reserved")));
            }
            self.fields.push(field);
            start = end;
        }

        self.sort_fields(outer_fields);
        self.fields.truncate(outer_fields);
        self.end()
    }
}

impl Field {
    /// Compares the keys of two fields.
    #[inline]
    fn compare(self, other: Self, tokens: &[u8]) -> Ordering {
        let own = self.key(tokens);
        let other = other.key(tokens);
        // Most keys differ in their first letter, which needs no call of `memcmp`.
        own.first().cmp(&other.first()).then_with(|| own.cmp(other))
    }

    /// Returns the key as bytes, which sort as its text does and need no check for UTF-8.
    #[inline]
    fn key(self, tokens: &[u8]) -> &[u8] {
        let after_tag = &tokens[self.start as usize + 1..];
        match *after_tag {
            [len @ ..0x80, ref rest @ ..] => &rest[..usize::from(len)],
            _ => postcard::from_bytes(after_tag).expect(OWN_TOKENS),
        }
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

    /// Moves into the next value, to the field of an object with this name, or to the item of an array at this position.
    pub(super) fn enter(&self, name: &str) -> Option<()> {
        match self.take() {
            ARRAY => {
                for _ in 0..name.parse::<usize>().ok()? {
                    self.has_more().then(|| self.skip())?;
                }
                self.has_more().then_some(())
            }
            OBJECT => {
                while self.has_more() {
                    if self.take::<(u8, &str)>() == (TEXT, name) {
                        return Some(());
                    }
                    self.skip();
                }
                None
            }
            _ => None,
        }
    }

    /// Skips the next value.
    fn skip(&self) {
        match self.take() {
            BOOL => _ = self.take::<bool>(),
            UNSIGNED => _ = self.take::<u64>(),
            NEGATIVE => _ = self.take::<i64>(),
            FLOAT => _ = self.take::<f64>(),
            TEXT => _ = self.take::<&[u8]>(),
            ARRAY | OBJECT => {
                while self.has_more() {
                    self.skip();
                }
            }
            _ => {}
        }
    }

    /// Reads on until a huge float, and returns whether there is one.
    fn has_huge_float(&self) -> bool {
        while let Some(&tag) = self.0.get().first() {
            match tag {
                FLOAT => {
                    let (_tag, float) = self.take::<(u8, f64)>();
                    if is_huge(float) {
                        return true;
                    }
                }
                ARRAY | OBJECT | END => _ = self.take::<u8>(),
                _ => self.skip(),
            }
        }
        false
    }

    /// Returns whether an array or an object goes on. If not, its end is consumed.
    #[inline]
    fn has_more(&self) -> bool {
        let rest = self.0.get().strip_prefix(&[END]);
        rest.inspect(|rest| self.0.set(rest)).is_none()
    }

    #[inline]
    fn take<T: Deserialize<'a>>(&self) -> T {
        let (value, rest) = postcard::take_from_bytes(self.0.get()).expect(OWN_TOKENS);
        self.0.set(rest);
        value
    }
}

impl Serialize for TokenReader<'_> {
    /// Makes the same calls as `serde_json::Value`, but announces no lengths.
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.take() {
            NULL => to.serialize_unit(),
            BOOL => to.serialize_bool(self.take()),
            UNSIGNED => to.serialize_u64(self.take()),
            NEGATIVE => to.serialize_i64(self.take()),
            FLOAT => to.serialize_f64(self.take()),
            TEXT => to.serialize_str(self.take()),
            ARRAY => {
                let mut items = to.serialize_seq(None)?;
                while self.has_more() {
                    items.serialize_element(self)?;
                }
                items.end()
            }
            OBJECT => {
                let mut object = to.serialize_map(None)?;
                while self.has_more() {
                    object.serialize_key(self)?;
                    object.serialize_value(self)?;
                }
                object.end()
            }
            _ => unreachable!("{OWN_TOKENS}"),
        }
    }
}
