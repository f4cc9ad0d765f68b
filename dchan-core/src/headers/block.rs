//! The wire format of headers: a block before the message, which holds its length and then the entries.
//!
//! Entries whose keys begin with `dchan.` are added by the sending node, and come last. Receivers ignore such entries
//! if they do not know them.

use super::{Entries, Headers, as_text, is_reserved, put_length, take_part};

/// The maximum size of the entries that a peer may send. It exceeds [`Headers::MAX`], because later versions may add
/// entries.
const MAX_BLOCK_BYTES: usize = 2 * Headers::MAX;

/// The encoded entries that precede a message from a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeaderBlock<'a>(&'a [u8]);

/// Encodes a block, and passes its parts to `write`.
#[inline]
pub(crate) fn put_block(headers: &Headers, node: &Headers, mut write: impl FnMut(&[u8])) {
    debug_assert!(node.size() <= HeaderBlock::NODE, "{node:?}");
    put_length(headers.size() + node.size(), &mut write);
    write(headers.entries.as_slice());
    if !node.is_empty() {
        write(node.entries.as_slice());
    }
}

impl<'a> HeaderBlock<'a> {
    /// The number of bytes by which the sending node's own entries may push a message over its size limit.
    pub(crate) const NODE: usize = 1024;

    /// Splits a message into the block before it and its value. `None` if the block is damaged or too large.
    #[inline]
    pub(crate) fn split(message: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (block, value) = Self::split_checked(message)?;
        (block.is_short_ascii() || block.is_valid()).then_some((block, value))
    }

    /// Recognizes the usual valid block quickly. In an ASCII block, each length is a single byte.
    #[inline]
    fn is_short_ascii(self) -> bool {
        let (mut at, mut is_whole) = (0, true);
        while let Some(len) = self.0.get(at) {
            (at, is_whole) = (at + 1 + usize::from(*len), !is_whole);
        }
        is_whole && at == self.0.len() && at <= MAX_BLOCK_BYTES && self.0.is_ascii()
    }

    #[inline(never)]
    fn is_valid(self) -> bool {
        let mut entries = Entries(self.0);
        let is_text = entries.all(|entry| as_text(entry).is_some());
        is_text && entries.0.is_empty() && self.0.len() <= MAX_BLOCK_BYTES
    }

    /// Like [`split`](Self::split), for a message that was validated when it arrived.
    #[inline]
    pub(crate) fn split_checked(message: &'a [u8]) -> Option<(Self, &'a [u8])> {
        take_part(message).map(|(block, value)| (Self(block), value))
    }

    /// Returns the headers that the application set, and the entries that the sending node added.
    pub(crate) fn entries(self) -> (Headers, Headers) {
        let (mut rest, mut node) = (Entries(self.0), self.0);
        while let Some((key, _)) = rest.next()
            && !is_reserved(key)
        {
            node = rest.0;
        }
        let (headers, node) = self.0.split_at(self.0.len() - node.len());
        (Headers { entries: headers.into() }, Headers { entries: node.into() })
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
