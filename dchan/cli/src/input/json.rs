//! Finds the JSON values in lines: either one in each line (JSON Lines), or a stream of values that span lines.
//!
//! A value is *open* while it has begun in an earlier line, and its end has not arrived. The methods add each message
//! that they complete to `found`, with the number of its first line. A value is reported as soon as it passes the limit.

use bytes::Bytes;
use serde::de::IgnoredAny;

use super::Message;
use crate::lines::Line;

/// An open value is parsed after each of its first lines, up to this many.
const EAGERLY_PARSED_LINES: u64 = 4;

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
    /// Each line is a value of its own, apart from pretty-printed values among them.
    Lines,
    /// The values follow each other without regard to lines.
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
        match self.layout {
            Layout::Unknown => self.push_to_first_value(number, line, found),
            Layout::Lines => self.push_to_lines(number, line, found),
            Layout::Stream => self.push_to_stream(number, line, found),
            Layout::Broken(_) => {}
        }
    }

    /// Adds what is left at the end of the input to `found`.
    pub(super) fn finish(&mut self, found: &mut Vec<Message>) {
        if self.layout == Layout::Unknown {
            self.give_up_value(found);
        }
        self.close_value(found);
    }

    /// The number of the line from which on nothing is used, if the stream has ended at an error.
    pub(super) fn broken_at(&self) -> Option<u64> {
        if let Layout::Broken(number) = self.layout {
            Some(number)
        } else {
            None
        }
    }

    /// Takes a line while the layout is unknown.
    fn push_to_first_value(&mut self, number: u64, line: Line, found: &mut Vec<Message>) {
        match line {
            Line::Whole(line) if self.open.is_some() => self.continue_value(number, &line, found),
            Line::Whole(line) if is_blank(&line) => {}
            Line::Whole(line) if prefix(&line) == Prefix::Incomplete => {
                self.begin_values(number, line, found);
            }
            // The line is a whole value, is invalid or is too long. The input is no stream then.
            line => {
                self.give_up_value(found);
                self.layout = Layout::Lines;
                self.push_to_lines(number, line, found);
            }
        }
    }

    /// A line is a message, unless it is blank or part of a pretty-printed value. Such a value is a line that ends with an
    /// opening bracket, the indented lines after it, and the line with the closing bracket.
    fn push_to_lines(&mut self, number: u64, line: Line, found: &mut Vec<Message>) {
        let limit = self.limit;
        match (&mut self.open, line) {
            (Some(open), Line::Whole(line)) if can_continue_value(&line) => {
                open.append(&line, limit);
                open.report_excess(limit, found);
                // A line such as `}, {` closes one bracket, but the value goes on.
                if begins_with_closing_bracket(&line) && !ends_with_opening_bracket(&line) {
                    self.close_value(found);
                }
            }
            (Some(open), Line::TooLong) => open.refuse(found),
            // The open value lacks its end. It is passed on as it is, and this line begins the next message.
            (Some(_), line) => {
                self.close_value(found);
                self.push_to_lines(number, line, found);
            }
            (None, Line::Whole(line)) if is_blank(&line) => {}
            (None, Line::Whole(line)) if ends_with_opening_bracket(&line) => {
                let mut open = OpenValue::new(number);
                open.append(&line, limit);
                self.open = Some(open);
            }
            (None, line) => found.push((number, line)),
        }
    }

    /// Takes a line of a stream.
    fn push_to_stream(&mut self, number: u64, line: Line, found: &mut Vec<Message>) {
        match line {
            Line::Whole(line) if self.open.is_some() => self.continue_value(number, &line, found),
            Line::Whole(line) => self.begin_values(number, line, found),
            // The text of this line is lost, so the start of the next value cannot be found.
            Line::TooLong => {
                let first_line = self.open.as_ref().map_or(number, |open| open.first_line);
                self.break_at((first_line, Line::TooLong), found);
            }
        }
    }

    /// Takes the rest of a line in a stream, where no value is open.
    fn begin_values(&mut self, number: u64, mut rest: Bytes, found: &mut Vec<Message>) {
        while !is_blank(&rest) {
            match prefix(&rest) {
                Prefix::Value(len) => {
                    let value = rest.split_to(len);
                    found.push((number, Line::Whole(value)));
                }
                Prefix::Incomplete => {
                    self.open = Some(OpenValue::new(number));
                    self.continue_value(number, &rest, found);
                    return;
                }
                Prefix::Invalid => {
                    self.break_at((number, Line::Whole(rest)), found);
                    return;
                }
            }
        }
    }

    /// Adds a line to the open value of a stream, or to the first value while the layout is unknown.
    fn continue_value(&mut self, number: u64, line: &Bytes, found: &mut Vec<Message>) {
        let Some(open) = &mut self.open else {
            return;
        };

        // The text is kept beyond the limit, as it may have to be read again as lines.
        open.append(line, u64::MAX);
        let is_too_long = open.len > self.limit;
        let seems_closed = open.count_brackets(line);

        // Parsing after each line would take quadratic time. Parsing only at the closing bracket would miss an error that
        // leaves a bracket open, which would then hold up a pipe. So the value is also parsed at growing intervals.
        let is_due = open.lines <= EAGERLY_PARSED_LINES || open.lines.is_power_of_two();
        if !(seems_closed || is_due || is_too_long) {
            return;
        }

        match prefix(&open.text) {
            Prefix::Value(len) => {
                // Further values may follow in the same line.
                let rest_len = open.text.len() - len;
                let rest = line.slice(line.len().saturating_sub(rest_len)..);
                open.text.truncate(len);
                open.len = len as u64;

                // If this was the first value, it has shown that the input is a stream.
                self.layout = Layout::Stream;
                self.close_value(found);
                self.begin_values(number, rest, found);
            }
            Prefix::Incomplete if is_too_long => {
                let message = (open.first_line, Line::TooLong);
                self.break_at(message, found);
            }
            Prefix::Incomplete => {}
            Prefix::Invalid => self.give_up_value(found),
        }
    }

    /// Passes the open value on as a message, whether or not it is complete, unless it was refused already.
    fn close_value(&mut self, found: &mut Vec<Message>) {
        if let Some(open) = self.open.take()
            && !open.is_refused
        {
            found.push(open.into_message(self.limit));
        }
    }

    /// Handles an open value that cannot be completed. If it is the first one, the input is no stream, and its lines are read
    /// again.
    fn give_up_value(&mut self, found: &mut Vec<Message>) {
        let Some(open) = self.open.take() else {
            return;
        };
        if self.layout == Layout::Stream {
            self.break_at(open.into_message(self.limit), found);
            return;
        }

        self.layout = Layout::Lines;
        let text = Bytes::from(open.text);
        for (number, line) in (open.first_line..).zip(text.split(|byte| *byte == b'\n')) {
            self.push_to_lines(number, Line::Whole(text.slice_ref(line)), found);
        }
    }

    /// Ends the stream with this message, which is invalid or too long.
    fn break_at(&mut self, message: Message, found: &mut Vec<Message>) {
        let (first_line, _) = message;
        self.layout = Layout::Broken(first_line);
        self.open = None;
        found.push(message);
    }
}

/// The lines of a value whose end has not arrived.
#[derive(Debug)]
struct OpenValue {
    /// The number of the line in which the value begins.
    first_line: u64,
    /// How many lines the value has so far.
    lines: u64,
    /// The lines with newlines between them, as far as they are within the limit.
    text: Vec<u8>,
    /// The length of all lines, including those that `text` lacks.
    len: u64,
    /// How many brackets are open.
    depth: u64,
    /// Whether the value was reported as too long, so that its further lines are only skipped.
    is_refused: bool,
}

impl OpenValue {
    fn new(first_line: u64) -> Self {
        Self { first_line, lines: 0, text: Vec::new(), len: 0, depth: 0, is_refused: false }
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

    /// Refuses the value if it has passed the limit.
    fn report_excess(&mut self, limit: u64, found: &mut Vec<Message>) {
        if self.len > limit {
            self.refuse(found);
        }
    }

    /// Reports the value as too long, but only once.
    fn refuse(&mut self, found: &mut Vec<Message>) {
        if !self.is_refused {
            self.is_refused = true;
            found.push((self.first_line, Line::TooLong));
        }
    }

    /// Updates the depth by the brackets of the next line. Returns whether the line closes the outermost bracket.
    fn count_brackets(&mut self, line: &[u8]) -> bool {
        // No string of JSON spans lines, so each line begins outside a string.
        let mut is_in_string = false;
        let mut bytes = line.iter();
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
            Line::TooLong
        } else {
            Line::Whole(self.text.into())
        };
        (self.first_line, line)
    }
}

/// Parses the first value of a text.
fn prefix(text: &[u8]) -> Prefix {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => Prefix::Value(values.byte_offset()),
        Some(Err(error)) if error.is_eof() => Prefix::Incomplete,
        Some(Err(_)) | None => Prefix::Invalid,
    }
}

/// Whether a line is empty, is indented or begins with a closing bracket, as the later lines of a pretty-printed value do.
fn can_continue_value(line: &[u8]) -> bool {
    line.first().is_none_or(|first| b" \t\r}]".contains(first))
}

fn begins_with_closing_bracket(line: &[u8]) -> bool {
    matches!(line.first(), Some(b'}' | b']'))
}

fn ends_with_opening_bracket(line: &[u8]) -> bool {
    matches!(line.trim_ascii_end().last(), Some(b'{' | b'['))
}

fn is_blank(line: &[u8]) -> bool {
    line.trim_ascii_start().is_empty()
}
