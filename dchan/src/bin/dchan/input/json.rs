//! Finds the JSON values in lines: either one in each line (JSON Lines), or a stream of values that span lines.

use bytes::Bytes;
use serde::de::IgnoredAny;

use super::Message;
use crate::lines::Line;

/// Joins lines to messages, so that a part of a value never becomes a message of its own.
///
/// The input is a stream if its first value begins in one line and is completed by the following ones. A stream ends at its
/// first error, because the start of the next value is then unknown. Other input is read line by line, and goes on after an
/// error. Invalid text is passed on as a message, so that the command reports and counts it.
#[derive(Debug)]
pub(super) struct JsonSplitter {
    layout: Layout,
    open: Option<OpenValue>,
    /// The most bytes of a message.
    limit: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// The first value is not complete yet.
    Unknown,
    Lines,
    Stream,
    /// The stream has an error in the value that begins in this line.
    Broken(u64),
}

/// What a text begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prefix {
    /// A whole value, with this length.
    Value(usize),
    /// A part of a value, without an error so far.
    Incomplete,
    Invalid,
}

impl JsonSplitter {
    pub(super) fn new(limit: u64) -> Self {
        Self { layout: Layout::Unknown, open: None, limit }
    }

    /// Takes the next line, and adds the messages that it completes to `found`.
    pub(super) fn push(&mut self, number: u64, line: Line, found: &mut Vec<Message>) {
        match (self.layout, line) {
            (Layout::Broken(_), _) => {}
            (Layout::Lines, line) => self.push_to_lines(number, line, found),
            (_, Line::Whole(line)) if self.open.is_some() => {
                self.continue_value(number, &line, found)
            }
            (Layout::Stream, Line::Whole(line)) => self.begin_values(number, line, found),
            (Layout::Unknown, Line::Whole(line)) if is_blank(&line) => {}
            (Layout::Unknown, Line::Whole(line)) if prefix(&line) == Prefix::Incomplete => {
                self.begin_values(number, line, found);
            }
            (Layout::Unknown, line) => {
                self.give_up_value(found);
                self.layout = Layout::Lines;
                self.push_to_lines(number, line, found);
            }
            (Layout::Stream, Line::TooLong(len)) => {
                let mut open = self.open.take().unwrap_or_else(|| OpenValue::new(number));
                open.len += len;
                self.break_at(open.into_message(self.limit), found);
            }
        }
    }

    /// Adds what is left at the end of the input to `found`.
    pub(super) fn finish(&mut self, found: &mut Vec<Message>) {
        if self.layout == Layout::Unknown {
            self.give_up_value(found);
        }
        found.extend(self.open.take().map(|open| open.into_message(self.limit)));
    }

    /// The number of the line from which on nothing is used, if the stream has ended at an error.
    pub(super) fn broken_at(&self) -> Option<u64> {
        if let Layout::Broken(number) = self.layout {
            Some(number)
        } else {
            None
        }
    }

    /// A line is a message, unless it is blank or part of a pretty-printed value. Such a value is a line that ends with an
    /// opening bracket, the indented lines after it, and the line with the closing bracket.
    fn push_to_lines(&mut self, number: u64, line: Line, found: &mut Vec<Message>) {
        let opens = |line: &[u8]| matches!(line.trim_ascii_end().last(), Some(b'{' | b'['));
        let limit = self.limit;
        match (&mut self.open, line) {
            (Some(open), Line::Whole(line))
                if line.first().is_none_or(|first| b" \t\r}]".contains(first)) =>
            {
                open.append(&line, limit);
                if matches!(line.first(), Some(b'}' | b']')) && !opens(&line) {
                    self.finish(found);
                }
            }
            (Some(open), Line::TooLong(len)) => open.len += 1 + len,
            (Some(_), line) => {
                self.finish(found);
                self.push_to_lines(number, line, found);
            }
            (None, Line::Whole(line)) if is_blank(&line) => {}
            (None, Line::Whole(line)) if opens(&line) => {
                self.open.insert(OpenValue::new(number)).append(&line, limit);
            }
            (None, line) => found.push((number, line)),
        }
    }

    /// Takes the rest of a line in a stream, where no value is open.
    fn begin_values(&mut self, number: u64, mut rest: Bytes, found: &mut Vec<Message>) {
        while !is_blank(&rest) {
            match prefix(&rest) {
                Prefix::Value(len) => found.push((number, Line::Whole(rest.split_to(len)))),
                Prefix::Incomplete => {
                    self.open = Some(OpenValue::new(number));
                    return self.continue_value(number, &rest, found);
                }
                Prefix::Invalid => return self.break_at((number, Line::Whole(rest)), found),
            }
        }
    }

    /// Adds a line to the open value of a stream, or of what may be one.
    fn continue_value(&mut self, number: u64, line: &Bytes, found: &mut Vec<Message>) {
        let Some(open) = &mut self.open else {
            return;
        };
        // The text is kept beyond the limit, as it may have to be read again as lines.
        open.append(line, u64::MAX);
        let is_too_long = open.len > self.limit;
        // Parsing after each line would take quadratic time. Without any before the end, an error that leaves a bracket open
        // would hold up a pipe unnoticed.
        let is_due = open.lines <= 4 || open.lines.is_power_of_two();
        if !(open.is_closed_by(line) || is_due || is_too_long) {
            return;
        }
        match prefix(&open.text) {
            Prefix::Value(len) => {
                let rest = line.slice(line.len().saturating_sub(open.text.len() - len)..);
                open.text.truncate(len);
                open.len = len as u64;
                self.layout = Layout::Stream;
                self.finish(found);
                self.begin_values(number, rest, found);
            }
            Prefix::Incomplete if is_too_long => {
                let message = (open.first_line, Line::TooLong(open.len));
                self.break_at(message, found);
            }
            Prefix::Incomplete => {}
            Prefix::Invalid => self.give_up_value(found),
        }
    }

    /// Handles an open value that cannot be completed. If it is the first one, the input is no stream, and its lines are read
    /// again.
    fn give_up_value(&mut self, found: &mut Vec<Message>) {
        let Some(open) = self.open.take() else {
            return;
        };
        if self.layout == Layout::Stream {
            return self.break_at(open.into_message(self.limit), found);
        }
        self.layout = Layout::Lines;
        let text = Bytes::from(open.text);
        for (number, line) in (open.first_line..).zip(text.split(|byte| *byte == b'\n')) {
            self.push_to_lines(number, Line::Whole(text.slice_ref(line)), found);
        }
    }

    fn break_at(&mut self, message: Message, found: &mut Vec<Message>) {
        (self.layout, self.open) = (Layout::Broken(message.0), None);
        found.push(message);
    }
}

/// The lines of a value whose end has not arrived.
#[derive(Debug)]
struct OpenValue {
    first_line: u64,
    lines: u64,
    /// The lines with newlines between them, as far as they are within the limit.
    text: Vec<u8>,
    /// The length of all lines.
    len: u64,
    /// How many brackets are open.
    depth: u64,
}

impl OpenValue {
    fn new(first_line: u64) -> Self {
        Self { first_line, lines: 0, text: Vec::new(), len: 0, depth: 0 }
    }

    fn append(&mut self, line: &[u8], limit: u64) {
        let newline: &[u8] = if self.lines > 0 { b"\n" } else { b"" };
        self.lines += 1;
        self.len += (newline.len() + line.len()) as u64;
        if self.len <= limit {
            self.text.extend_from_slice(newline);
            self.text.extend_from_slice(line);
        }
    }

    /// Counts the brackets of the next line. Returns whether it closes the outermost one. No string of JSON spans lines.
    fn is_closed_by(&mut self, line: &[u8]) -> bool {
        let (mut bytes, mut is_in_string) = (line.iter(), false);
        while let Some(byte) = bytes.next() {
            match (byte, is_in_string) {
                (b'"', _) => is_in_string = !is_in_string,
                (b'\\', true) => _ = bytes.next(),
                (b'{' | b'[', false) => self.depth += 1,
                (b'}' | b']', false) if self.depth <= 1 => return true,
                (b'}' | b']', false) => self.depth -= 1,
                _ => {}
            }
        }
        false
    }

    fn into_message(self, limit: u64) -> Message {
        let line = if self.len > limit {
            Line::TooLong(self.len)
        } else {
            Line::Whole(self.text.into())
        };
        (self.first_line, line)
    }
}

fn prefix(text: &[u8]) -> Prefix {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => Prefix::Value(values.byte_offset()),
        Some(Err(error)) if error.is_eof() => Prefix::Incomplete,
        Some(Err(_)) | None => Prefix::Invalid,
    }
}

fn is_blank(line: &[u8]) -> bool {
    line.trim_ascii_start().is_empty()
}
