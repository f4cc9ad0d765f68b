//! Makes a message of each JSON value, on one line or several. serde_json's stream finds where a value ends.
//!
//! That stream cannot go on after an error, which JSON Lines must. So each value gets a new one, and the lines that it has
//! read in vain are read again. Invalid text is sent as a message too, so that the command reports and counts it.

use std::io::{self, Read};

use bytes::Bytes;
use serde::de::IgnoredAny;
use serde_json::Deserializer;
use tracing::error;

use super::{line_reader::LineReader, text::strip};
use crate::{lines::Line, log::TARGET};

/// Finds the values in lines, and sends each with the number of its first line.
pub(super) struct JsonReader<'a, 'b> {
    lines: &'a mut LineReader<'b>,
    /// A value is reported as soon as it passes this many bytes.
    limit: u64,
    /// Lines to read again, each with its newline.
    unread: Bytes,
    /// The number of the line that was read last.
    number: u64,
}

/// How a value has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Complete,
    Invalid,
    TooLong,
}

impl<'a, 'b> JsonReader<'a, 'b> {
    pub(super) fn new(lines: &'a mut LineReader<'b>, limit: u64) -> Self {
        Self { lines, limit, unread: Bytes::new(), number: 0 }
    }

    /// Reads on after an invalid value, unless the input begins with a value of several lines.
    pub(super) fn read_all(mut self) -> io::Result<()> {
        let first = self.next_filled_line()?;
        let Some(Line::Whole(line)) = &first else {
            return self.read_lines(first);
        };
        if !is_incomplete(line) {
            return self.read_lines(first);
        }

        let number = self.number;
        match self.read_long_value(line)? {
            End::Complete => self.read_stream()?,
            End::Invalid if is_cut_line(line, &self.unread) => {
                let next = self.next_filled_line()?;
                self.read_lines(next)?;
            }
            End::Invalid | End::TooLong => report_stop(number),
        }
        Ok(())
    }

    /// Reads JSON Lines, from the line `next` on. Pretty-printed values may stand among them.
    fn read_lines(&mut self, mut next: Option<Line>) -> io::Result<()> {
        while let Some(line) = next {
            next = match line {
                Line::Whole(line) if opens_value(&line) => self.read_value_among_lines(line)?,
                // The command parses the message, so most lines need not be parsed here.
                line => {
                    self.lines.send((self.number, line));
                    self.next_filled_line()?
                }
            };
        }

        Ok(())
    }

    /// Sends the value that a line opens, and returns the line after it.
    fn read_value_among_lines(&mut self, line: Bytes) -> io::Result<Option<Line>> {
        // A value within one that has failed may be a part of it, so it is not read anew. That would also take quadratic time
        // for a file of opening brackets.
        if !self.unread.is_empty() || !is_incomplete(&line) {
            self.lines.send((self.number, Line::Whole(line.clone())));
        } else if self.read_long_value(&line)? == End::Complete {
            return self.next_filled_line();
        }

        self.skip_rest_of(&line)
    }

    /// Reads values without regard to lines. Stops at the first error, because the start of the next value is then unknown.
    fn read_stream(&mut self) -> io::Result<()> {
        while let Some(line) = self.next_filled_line()? {
            let Line::Whole(mut rest) = line else {
                self.lines.send((self.number, Line::TooLong));
                report_stop(self.number);
                break;
            };

            let number = self.number;
            while let Some(Ok(len)) = first_value(Deserializer::from_slice(&rest)) {
                self.lines.send((number, Line::Whole(rest.split_to(len))));
                // Concatenated files need not end with a newline.
                rest = rest.slice_ref(strip(&rest));
            }
            if !is_blank(&rest) && self.read_long_value(&rest)? != End::Complete {
                report_stop(number);
                break;
            }
        }

        Ok(())
    }

    /// Sends the value that begins with `first`, and reads as many lines as the parser asks for. What does not belong to a
    /// complete value is read again, apart from the first line.
    fn read_long_value(&mut self, first: &[u8]) -> io::Result<End> {
        let number = self.number;
        let mut value =
            ValueText { reader: self, text: [first, b"\n"].concat(), parsed: 0, is_cut: false };
        let parsed = first_value(Deserializer::from_reader(&mut value));
        let ValueText { text, is_cut, .. } = value;
        let mut text = Bytes::from(text);

        match parsed {
            Some(Err(error)) if error.is_io() => Err(error.into()),
            Some(Ok(len)) if len as u64 <= self.limit => {
                self.lines.send((number, Line::Whole(text.split_to(len))));
                self.read_again(text, self.number);
                Ok(End::Complete)
            }
            _ if is_cut || matches!(parsed, Some(Ok(_))) => {
                self.lines.send((number, Line::TooLong));
                Ok(End::TooLong)
            }
            _ => {
                self.read_again(text.slice(first.len() + 1..), number + 1);
                text.truncate(text.len() - 1);
                self.lines.send((number, Line::Whole(text)));
                Ok(End::Invalid)
            }
        }
    }

    /// Skips what is left of an unusable value whose first line is `first`, so that no part of it becomes a message.
    /// Returns the line after it.
    fn skip_rest_of(&mut self, first: &[u8]) -> io::Result<Option<Line>> {
        if !opens_value(first) {
            return self.next_filled_line();
        }

        loop {
            let line = match self.next_filled_line()? {
                Some(Line::Whole(line)) if indent(&line) <= indent(first) => line,
                Some(_) => continue,
                None => return Ok(None),
            };

            if !matches!(line.trim_ascii_start(), [b'}' | b']', ..]) {
                return Ok(Some(Line::Whole(line)));
            }
            // A line such as `}, {` closes one bracket, but the value goes on.
            if !opens_value(&line) {
                return self.next_filled_line();
            }
        }
    }

    /// Puts lines back, of which the first has this number.
    fn read_again(&mut self, lines: Bytes, number: u64) {
        self.unread = lines;
        self.number = number - 1;
    }

    /// Returns the next line that is not blank.
    fn next_filled_line(&mut self) -> io::Result<Option<Line>> {
        loop {
            match self.next_line()? {
                Some(Line::Whole(line)) if is_blank(&line) => {}
                line => return Ok(line),
            }
        }
    }

    fn next_line(&mut self) -> io::Result<Option<Line>> {
        let mut line = if self.unread.is_empty() {
            self.lines.next()?.map(|(_, line)| line)
        } else {
            let end = self.unread.iter().take_while(|byte| **byte != b'\n').count();
            Some(Line::Whole(self.unread.split_to(end + 1).slice(..end)))
        };
        self.number += 1;

        if let Some(Line::Whole(text)) = &mut line
            && strip(text).len() < text.len()
        {
            *text = text.slice_ref(strip(text));
        }
        Ok(line)
    }
}

/// The text of a value, which gets another line whenever the parser has read all of it.
struct ValueText<'r, 'a, 'b> {
    reader: &'r mut JsonReader<'a, 'b>,
    /// Each line has its newline.
    text: Vec<u8>,
    /// How much of `text` the parser has read.
    parsed: usize,
    /// Whether the text ends because of the limit.
    is_cut: bool,
}

impl Read for ValueText<'_, '_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.parsed == self.text.len() {
            self.is_cut |= self.text.len() as u64 > self.reader.limit;
            if self.is_cut {
                return Ok(0);
            }

            match self.reader.next_line()? {
                Some(Line::Whole(line)) => {
                    self.text.extend_from_slice(&line);
                    self.text.push(b'\n');
                }
                Some(Line::TooLong) => self.is_cut = true,
                None => {}
            }
        }

        let len = (&self.text[self.parsed..]).read(buffer)?;
        self.parsed += len;
        Ok(len)
    }
}

fn report_stop(number: u64) {
    error!(
        target: TARGET,
        "the rest of stdin is not read: its JSON values span several lines, and the one that begins in line {number} cannot be \
         used"
    );
}

/// Returns the offset at which the first value of a text ends. `None` if the text is blank.
fn first_value<'de>(
    text: Deserializer<impl serde_json::de::Read<'de>>,
) -> Option<serde_json::Result<usize>> {
    let mut values = text.into_iter::<IgnoredAny>();
    let value = values.next()?;
    Some(value.map(|_| values.byte_offset()))
}

/// Whether a line is the beginning of a value, without an error so far.
fn is_incomplete(line: &[u8]) -> bool {
    matches!(first_value(Deserializer::from_slice(line)), Some(Err(error)) if error.is_eof())
}

/// Whether an incomplete line is one of JSON Lines that was cut off, and not the first of a value of several lines. `after`
/// has the lines that the parser has read after it.
fn is_cut_line(line: &[u8], after: &[u8]) -> bool {
    if !opens_value(line) {
        return true;
    }

    let next = after.split(|byte| *byte == b'\n').find(|line| !is_blank(line));
    let is_value_next = next.is_none_or(|next| serde_json::from_slice::<IgnoredAny>(next).is_ok());
    is_value_next && line.trim_ascii_end().ends_with(b",")
}

/// Whether a line looks like the first of a pretty-printed value.
fn opens_value(line: &[u8]) -> bool {
    matches!(line.trim_ascii(), [.., b'{' | b'['] | [b'{' | b'[', .., b','])
}

fn indent(line: &[u8]) -> usize {
    line.len() - line.trim_ascii_start().len()
}

fn is_blank(line: &[u8]) -> bool {
    line.trim_ascii_start().is_empty()
}
