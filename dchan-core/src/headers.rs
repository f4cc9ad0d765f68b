//! Message headers: key-value strings that accompany the value of a message.
//!
//! Headers are kept in the form in which they are sent, so that sending only copies them. That form is a sequence of
//! *entries*. An entry is a key followed by its value, and each of these two *parts* is preceded by its length.

mod block;
mod buffer;

use std::fmt;

pub(crate) use self::block::{HeaderBlock, put_block};
use self::buffer::Buffer;

/// The headers of a message: a small map from string keys to string values.
///
/// Send headers with [`Sender::send_with`](crate::Sender::send_with) or [`Permit::header`](crate::Permit::header). Read
/// them with [`Delivery::headers`](crate::Delivery::headers) or [`Job::headers`](crate::Job::headers).
///
/// ```
/// # use dchan_core::Delivery;
/// fn log(order: &Delivery<String>) {
///     let shop = order.headers().get("shop").unwrap_or("unknown");
///     println!("{} from the shop {shop}", order.value);
/// }
/// ```
#[derive(Clone, Default)]
pub struct Headers {
    /// The entries, in the order in which they were set. Each part is encoded as postcard encodes a string.
    entries: Buffer,
}

/// The error returned by [`Headers::check`] for headers that cannot be sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HeadersError {
    /// The headers exceed [`Headers::MAX`] bytes.
    #[error("the headers have {size} bytes: expected at most {}", Headers::MAX)]
    TooLarge {
        /// The encoded size of the headers, in bytes.
        size: usize,
    },
    /// A key begins with the reserved prefix `dchan.`.
    #[error("the key {0:?} of a header begins with \"dchan.\", which is reserved")]
    Reserved(String),
}

impl Headers {
    /// The maximum total size of a message's headers in bytes, including one or two bytes for the length of each key
    /// and each value.
    pub const MAX: usize = 8 * 1024;

    /// The prefix of the keys that are reserved for nodes.
    pub(crate) const RESERVED: &str = "dchan.";

    /// Returns the value for `key`, or `None` if there is no such header.
    pub fn get(&self, key: &str) -> Option<&str> {
        let (_, value) = self.entries().find(|(found, _)| *found == key.as_bytes())?;
        str::from_utf8(value).ok()
    }

    /// Returns an iterator over the keys and values, in the order in which they were set.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries().map_while(as_text)
    }

    #[inline]
    fn entries(&self) -> Entries<'_> {
        Entries { rest: self.entries.as_slice() }
    }

    /// Returns the number of headers.
    pub fn len(&self) -> usize {
        self.entries().count()
    }

    /// Returns `true` if there are no headers.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns a shared, empty set of headers.
    #[inline]
    pub(crate) fn none() -> &'static Self {
        static NONE: Headers = Headers { entries: Buffer::EMPTY };
        &NONE
    }

    /// Sets the value for a key, and replaces an earlier one.
    #[inline]
    pub(crate) fn set(&mut self, key: &str, value: &str) {
        if !self.is_empty() {
            self.remove(key);
        }
        self.push(key.as_bytes(), value.as_bytes());
    }

    /// Removes the entry with this key, if there is one, by encoding all other entries again.
    fn remove(&mut self, key: &str) {
        let key = key.as_bytes();
        if !self.entries().any(|(other, _)| other == key) {
            return;
        }

        let earlier = std::mem::take(self);
        for (other, value) in earlier.entries() {
            if other != key {
                self.push(other, value);
            }
        }
    }

    /// Appends an entry. The headers must not contain its key yet.
    #[inline]
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        put_length(key.len(), |length| self.entries.extend(length));
        self.entries.extend(key);
        put_length(value.len(), |length| self.entries.extend(length));
        self.entries.extend(value);
    }

    /// Checks that a message can be sent with these headers.
    ///
    /// # Errors
    ///
    /// Returns a [`HeadersError`] if the headers are too large or use a reserved key.
    #[inline(always)]
    pub fn check(&self) -> Result<(), HeadersError> {
        let size = self.size();
        if size > Self::MAX {
            return Err(HeadersError::TooLarge { size });
        }
        if self.entries().any(|(key, _)| is_reserved(key)) {
            return Err(self.reserved_key_error());
        }
        Ok(())
    }

    /// Returns the error for the first reserved key. It is built here to keep the inlined code of `check` small.
    #[cold]
    fn reserved_key_error(&self) -> HeadersError {
        let key = self.iter().map(|(key, _)| key).find(|key| is_reserved(key.as_bytes()));
        HeadersError::Reserved(key.unwrap_or_default().into())
    }

    /// The encoded size in bytes.
    #[inline]
    pub(crate) fn size(&self) -> usize {
        self.entries.as_slice().len()
    }

    /// Returns the number of bytes that the headers add to a message, including their length prefix.
    pub(crate) fn size_in_message(&self) -> usize {
        // The prefix is a varint with 7 bits in each byte. The `| 1` gives a size of 0 its one byte.
        let significant_bits = usize::BITS - (self.size() | 1).leading_zeros();
        let prefix_len = significant_bits.div_ceil(7) as usize;
        prefix_len + self.size()
    }
}

impl<K: AsRef<str>, V: AsRef<str>> FromIterator<(K, V)> for Headers {
    /// Collects key-value pairs. If a key occurs more than once, the last value wins.
    #[inline]
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut headers = Self::default();
        for (key, value) in entries {
            headers.set(key.as_ref(), value.as_ref());
        }
        headers
    }
}

impl PartialEq for Headers {
    /// Compares the keys and values, ignoring their order.
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().all(|(key, value)| other.get(key) == Some(value))
    }
}

impl Eq for Headers {}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// An iterator over the keys and values of encoded headers. Stops at the first entry that is cut off.
struct Entries<'a> {
    /// The bytes after the last entry that was returned.
    rest: &'a [u8],
}

impl<'a> Iterator for Entries<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (key, rest) = take_part(self.rest)?;
        let (value, rest) = take_part(rest)?;
        self.rest = rest;
        Some((key, value))
    }
}

/// Returns the key and the value of an entry as strings, or `None` if either is not UTF-8.
fn as_text<'a>((key, value): (&'a [u8], &'a [u8])) -> Option<(&'a str, &'a str)> {
    let key = str::from_utf8(key).ok()?;
    let value = str::from_utf8(value).ok()?;
    Some((key, value))
}

#[inline]
fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(Headers::RESERVED.as_bytes())
}

/// Returns the length-prefixed byte string at the start of `from`, without its prefix, and the bytes that follow it.
/// Returns `None` if the string is cut off.
#[inline]
fn take_part(from: &[u8]) -> Option<(&[u8], &[u8])> {
    match from {
        // Fast path: nearly all lengths fit in one byte.
        [len @ ..0x80, rest @ ..] => rest.split_at_checked(usize::from(*len)),
        [] => None,
        _ => take_long_part(from),
    }
}

/// Like [`take_part`], for a length that takes several bytes.
#[cold]
fn take_long_part(from: &[u8]) -> Option<(&[u8], &[u8])> {
    postcard::take_from_bytes(from).ok()
}

/// Writes a length as a postcard varint: 7 bits per byte, least significant first. The high bit of a byte says that
/// another byte follows.
#[inline(always)]
fn put_length(mut len: usize, mut write: impl FnMut(&[u8])) {
    while len > 0x7f {
        write(&[len as u8 | 0x80]);
        len >>= 7;
    }
    write(&[len as u8]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_a_map() {
        let mut headers = Headers::default();
        assert!(headers.is_empty() && headers.get("").is_none());
        for (key, value) in [("shop", "eu"), ("", "no key"), ("shop", "us"), ("empty", "")] {
            headers.set(key, value);
        }
        let all: Vec<_> = headers.iter().collect();
        assert_eq!(all, [("", "no key"), ("shop", "us"), ("empty", "")]);
        assert_eq!(
            (headers.get("shop"), headers.get("Shop"), headers.len()),
            (Some("us"), None, 3)
        );
        let mut others = Headers::default();
        all.iter().rev().for_each(|(key, value)| others.set(key, value));
        assert_eq!(others, headers);
        others.set("shop", "eu");
        assert_ne!(others, headers);
        assert_eq!(format!("{others:?}"), r#"{"empty": "", "": "no key", "shop": "eu"}"#);
    }

    #[test]
    fn long_texts_and_reserved_keys_are_found() {
        let of = |key: &str, len| {
            let mut headers = Headers::default();
            headers.set(key, &"ü".repeat(len / 2));
            assert_eq!(headers.get(key).map(str::len), Some(len));
            headers.check()
        };
        assert_eq!(of("k", Headers::MAX - 4), Ok(()));
        assert_eq!(of("k", Headers::MAX - 2), Err(HeadersError::TooLarge { size: 8194 }));
        assert_eq!(of("dchan", 128), Ok(()));
        assert_eq!(of("dchan.job", 2), Err(HeadersError::Reserved("dchan.job".into())));
    }
}
