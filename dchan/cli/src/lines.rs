//! Splits a stream of bytes into lines, without buffering those that are too long.
//!
//! tokio-util's `AnyDelimiterCodec` does the same, but searches byte by byte, which is several times slower than `memchr`.

use bytes::{Bytes, BytesMut};

/// Splits a stream of bytes into lines, which end with a newline or another byte.
#[derive(Debug)]
pub(crate) struct LineSplitter {
    /// The byte that ends a line.
    end: u8,
    /// The length of the longest line that is kept.
    limit: u64,
    /// The beginning of a line whose end has not arrived.
    partial: BytesMut,
    /// Whether the unfinished line was reported as too long. `partial` is empty while this is set.
    is_skipping: bool,
}

/// A line without the byte that ends it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line {
    Whole(Bytes),
    /// The line has passed the limit. This does not wait for its end, which may never come.
    TooLong,
}

impl LineSplitter {
    /// Lines end with the byte `end`, and are kept if they have at most `limit` bytes.
    pub(crate) fn new(end: u8, limit: u64) -> Self {
        Self { end, limit, partial: BytesMut::new(), is_skipping: false }
    }

    /// Adds the lines that end or pass the limit in `chunk` to `lines`.
    pub(crate) fn push(&mut self, mut chunk: Bytes, lines: &mut Vec<Line>) {
        while let Some(at) = memchr::memchr(self.end, &chunk) {
            let mut line = chunk.split_to(at + 1);
            line.truncate(at);
            self.end_line(line, lines);
        }
        self.append_partial(&chunk, lines);
    }

    /// Returns the rest of the stream as a line, unless the stream ended with `end`, or that line was too long.
    pub(crate) fn finish(self) -> Option<Line> {
        (!self.partial.is_empty()).then(|| Line::Whole(self.partial.freeze()))
    }

    /// Adds a part to the line whose end has not arrived. If the line passes the limit, reports and drops it.
    fn append_partial(&mut self, part: &[u8], lines: &mut Vec<Line>) {
        if self.is_skipping {
            return;
        }

        if (self.partial.len() + part.len()) as u64 > self.limit {
            self.is_skipping = true;
            self.partial = BytesMut::new();
            lines.push(Line::TooLong);
        } else {
            self.partial.extend_from_slice(part);
        }
    }

    /// Completes a line with its last part.
    fn end_line(&mut self, rest: Bytes, lines: &mut Vec<Line>) {
        // A line that lies within one chunk is not copied.
        if !self.is_skipping && self.partial.is_empty() && rest.len() as u64 <= self.limit {
            lines.push(Line::Whole(rest));
            return;
        }

        self.append_partial(&rest, lines);
        if !self.is_skipping {
            lines.push(Line::Whole(self.partial.split().freeze()));
        }
        self.is_skipping = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(text: &'static [u8], size: usize, limit: u64) -> Vec<Line> {
        cut_at(b'\n', text, size, limit)
    }

    fn cut_at(end: u8, text: &'static [u8], size: usize, limit: u64) -> Vec<Line> {
        let (mut lines, mut found) = (LineSplitter::new(end, limit), Vec::new());
        for chunk in text.chunks(size) {
            lines.push(Bytes::from_static(chunk), &mut found);
        }
        found.extend(lines.finish());
        found
    }

    fn whole(text: &'static str) -> Line {
        Line::Whole(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn lines_are_found_wherever_they_are_cut() {
        for size in 1..12 {
            let found = cut(b"one\n\ntwo\nthree", size, 5);
            assert_eq!(found, [whole("one"), whole(""), whole("two"), whole("three")]);
            assert_eq!(cut(b"\n", size, 5), [whole("")]);
            assert_eq!(cut(b"", size, 5), []);
        }
    }

    #[test]
    fn other_ends_make_newlines_a_part_of_it() {
        for size in 1..12 {
            assert_eq!(cut_at(0, b"a\nb\0\0c", size, 5), [whole("a\nb"), whole(""), whole("c")]);
        }
    }

    #[test]
    fn a_line_that_is_too_long_is_reported_once_and_the_next_is_whole() {
        for size in 1..16 {
            let found = cut(b"four\n123456789\nfive", size, 4);
            assert_eq!(found, [whole("four"), Line::TooLong, whole("five")]);
            assert_eq!(cut(b"123456", size, 5), [Line::TooLong]);
        }
    }
}
