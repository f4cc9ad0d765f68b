//! Joins an object that a command has pretty-printed over several lines. No single line of such an answer has both the id
//! and the outcome, so its task would never be settled.

use std::mem;

use crate::input::largest_message;

/// The lines since a brace that is still open.
#[derive(Debug, Default)]
pub(super) struct Multiline {
    text: Vec<u8>,
    /// How many braces are open.
    depth: usize,
}

impl Multiline {
    /// Adds a line. If it closes an object that an earlier line has opened, returns all their text as one line.
    pub(super) fn push(&mut self, line: &[u8]) -> Option<Vec<u8>> {
        let is_continuation = self.is_continued_by(line);
        if !is_continuation {
            // The open object is given up, so that a stray brace in a log line hides no later answer.
            *self = Self::default();
        }

        self.count_braces(line);
        if is_continuation || self.depth > 0 {
            self.text.extend_from_slice(line.trim_ascii());
        }

        if is_continuation && self.depth == 0 {
            Some(mem::take(&mut self.text))
        } else {
            None
        }
    }

    /// Whether an object is open, and `line` begins as the inner and last lines of a pretty-printed object do.
    fn is_continued_by(&self, line: &[u8]) -> bool {
        self.depth > 0
            && line.first().is_none_or(|first| b" \t\r\"',]}".contains(first))
            && (self.text.len() + line.len()) as u64 <= largest_message()
    }

    /// Updates the depth by the braces of a line that are not within a string.
    fn count_braces(&mut self, line: &[u8]) {
        // The quote that has opened the current string.
        let mut quote = None;
        let mut bytes = line.iter().copied();
        while let Some(byte) = bytes.next() {
            match (quote, byte) {
                (Some(_), b'\\') => _ = bytes.next(),
                (Some(open), _) if open == byte => quote = None,
                // Outside an object, a quote is ordinary text, such as an apostrophe.
                (None, b'"' | b'\'') if self.depth > 0 => quote = Some(byte),
                (None, b'{') => self.depth += 1,
                (None, b'}') => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
        }
    }
}
