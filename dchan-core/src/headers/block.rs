//! The wire format of headers: a block before the message, which holds its length and then the entries.
//!
//! The application's headers come first. The *node entries* follow: the sending node adds them, and their keys begin
//! with `dchan.`. Receivers ignore node entries that they do not know.

use super::{Entries, Headers, as_text, is_reserved, put_length, take_part};

/// The maximum size of the entries that a peer may send. It exceeds [`Headers::MAX`], because the sending node adds
/// entries.
const MAX_BLOCK_BYTES: usize = 2 * Headers::MAX;

/// The encoded entries that precede a message from a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeaderBlock<'a>(&'a [u8]);

/// Encodes a block, and passes its bytes to `write` in several slices.
#[inline]
pub(crate) fn put_block(headers: &Headers, node_entries: &Headers, mut write: impl FnMut(&[u8])) {
    debug_assert!(node_entries.size() <= HeaderBlock::NODE, "{node_entries:?}");

    put_length(headers.size() + node_entries.size(), &mut write);
    write(headers.entries.as_slice());
    if !node_entries.is_empty() {
        write(node_entries.entries.as_slice());
    }
}

impl<'a> HeaderBlock<'a> {
    /// The number of bytes by which the sending node's own entries may push a message over its size limit.
    pub(crate) const NODE: usize = 1024;

    /// Splits a message into the block before it and its value. `None` if the block is damaged or too large.
    #[inline]
    pub(crate) fn split(message: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (block, value) = Self::split_validated(message)?;
        if block.is_valid_ascii() || block.is_valid() {
            Some((block, value))
        } else {
            None
        }
    }

    /// Recognizes the usual valid block quickly: one whose bytes are all ASCII. Its texts are then valid UTF-8, and
    /// each length is a single byte. If this returns `false`, the block may still be [valid](Self::is_valid).
    #[inline]
    fn is_valid_ascii(self) -> bool {
        // This steps from length to length, over keys and values in turn. It assumes lengths of one byte, which the
        // check for ASCII confirms below.
        let mut offset = 0;
        let mut lacks_value = false;
        while let Some(len) = self.0.get(offset) {
            offset += 1 + usize::from(*len);
            lacks_value = !lacks_value;
        }

        !lacks_value && offset == self.0.len() && offset <= MAX_BLOCK_BYTES && self.0.is_ascii()
    }

    /// Returns whether the block consists of whole entries in UTF-8, and is not too large.
    #[inline(never)]
    fn is_valid(self) -> bool {
        let mut entries = Entries { rest: self.0 };
        let is_text = entries.all(|entry| as_text(entry).is_some());
        // The iterator stops before an entry that is cut off, so that entry is left over.
        is_text && entries.rest.is_empty() && self.0.len() <= MAX_BLOCK_BYTES
    }

    /// Like [`split`](Self::split), but does not check the entries. This is for a message that was validated when it
    /// arrived.
    #[inline]
    pub(crate) fn split_validated(message: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (block, value) = take_part(message)?;
        Some((Self(block), value))
    }

    /// Returns the value of an entry, without copying any.
    pub(crate) fn get(self, key: &str) -> Option<&'a str> {
        let entry = Entries { rest: self.0 }.find(|(found, _)| *found == key.as_bytes())?;
        as_text(entry).map(|(_, value)| value)
    }

    /// Returns the headers that the application set, and the entries that the sending node added.
    pub(crate) fn entries(self) -> (Headers, Headers) {
        // The node entries begin at the first reserved key.
        let mut entries = Entries { rest: self.0 };
        let mut node_len = self.0.len();
        while let Some((key, _)) = entries.next()
            && !is_reserved(key)
        {
            node_len = entries.rest.len();
        }

        let (headers, node_entries) = self.0.split_at(self.0.len() - node_len);
        (Headers { entries: headers.into() }, Headers { entries: node_entries.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(entries: &[(&str, &str)]) -> Headers {
        entries.iter().copied().collect()
    }

    fn block(headers: &Headers, node: &Headers) -> Vec<u8> {
        let mut block = Vec::new();
        put_block(headers, node, |part| block.extend_from_slice(part));
        block
    }

    #[test]
    fn a_block_is_split_from_its_message() {
        let long = "x".repeat(300);
        let headers = headers(&[("shop", "eu"), ("", &long)]);
        for node in [Headers::default(), self::headers(&[("dchan.a", "1"), ("b", "2")])] {
            let mut message = block(&headers, &node);
            assert_eq!(message.len() - node.size(), headers.size_in_message());
            message.extend_from_slice(b"value");
            let (block, value) = HeaderBlock::split(&message).unwrap();
            assert_eq!((block.entries(), value), ((headers.clone(), node), &b"value"[..]));
        }
    }

    #[test]
    fn a_damaged_block_is_refused() {
        let whole = block(&headers(&[("shop", "eu"), ("key", "value")]), &Headers::default());
        assert!(HeaderBlock::split(&whole).is_some());
        for end in 0..whole.len() {
            assert!(HeaderBlock::split(&whole[..end]).is_none(), "{end}");
        }
        let ends_within_entry = [2, 1, b'k', 1, b'v'];
        let not_text = [4, 1, 0xff, 1, b'v'];
        let longer_than_memory = [0xff; 10];
        for damaged in [&ends_within_entry[..], &not_text, &longer_than_memory] {
            assert!(HeaderBlock::split(damaged).is_none(), "{damaged:?}");
        }
        let too_large = headers(&[("k", &"x".repeat(MAX_BLOCK_BYTES))]);
        assert!(HeaderBlock::split(&block(&too_large, &Headers::default())).is_none());
    }
}
