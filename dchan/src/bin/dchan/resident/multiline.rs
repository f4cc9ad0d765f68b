//! Puts an object together that a command has pretty-printed over several lines.

use std::mem;

use crate::input::largest_message;

/// The lines since a brace that is still open.
#[derive(Debug, Default)]
pub(super) struct Multiline {
    text: Vec<u8>,
    depth: usize,
}

impl Multiline {
    /// Adds a line. If it closes an object that an earlier line has opened, returns all their text as one line.
    pub(super) fn push(&mut self, line: &[u8]) -> Option<Vec<u8>> {
        // Any other line ends the object, so that a stray brace in a log hides no later answer.
        let continues = self.depth > 0
            && line.first().is_none_or(|first| b" \t\r\"',]}".contains(first))
            && (self.text.len() + line.len()) as u64 <= largest_message();
        if !continues {
            *self = Self::default();
        }
        self.count_braces(line);
        if continues || self.depth > 0 {
            self.text.extend_from_slice(line.trim_ascii());
        }
        (continues && self.depth == 0).then(|| mem::take(&mut self.text))
    }

    fn count_braces(&mut self, line: &[u8]) {
        let mut quote = None;
        let mut bytes = line.iter().copied();
        while let Some(byte) = bytes.next() {
            match (quote, byte) {
                (Some(_), b'\\') => _ = bytes.next(),
                (Some(open), _) if open == byte => quote = None,
                (None, b'"' | b'\'') if self.depth > 0 => quote = Some(byte),
                (None, b'{') => self.depth += 1,
                (None, b'}') => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
        }
    }
}
