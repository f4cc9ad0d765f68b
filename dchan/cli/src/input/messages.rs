//! Converts the lines of stdin into messages.

use bytes::{Buf, Bytes};
use tracing::{error, warn};

use super::{
    Format, Message,
    encoding::{BOM, WideEncoding},
    json::JsonSplitter,
};
use crate::{lines::Line, log::TARGET};

/// Numbers lines, and makes messages of them as their format requires.
#[derive(Debug)]
pub(super) struct Messages {
    /// The number of the last line, from 1.
    number: u64,
    mode: Mode,
}

#[derive(Debug)]
enum Mode {
    /// Each line is a message as it is.
    Unchanged,
    /// As `Unchanged`, but the first line that looks like text from Windows causes a warning, and ends this mode.
    WarnOfText,
    /// Each line that is not blank is a message, without a BOM and without carriage returns.
    Text,
    /// Each JSON value is a message.
    Json(JsonSplitter),
}

impl Messages {
    /// For lines that end with the byte `end`, and messages of at most `limit` bytes.
    pub(super) fn new(format: Format, end: u8, limit: u64) -> Self {
        let mode = match format {
            // Under `--null`, only the NUL bytes separate messages, whatever newlines these contain.
            _ if end != b'\n' => Mode::Unchanged,
            Format::Bytes => Mode::WarnOfText,
            Format::Text => Mode::Text,
            Format::Json => Mode::Json(JsonSplitter::new(limit)),
        };
        Self { number: 0, mode }
    }

    /// Takes the next line, and adds the messages that it completes to `found`.
    pub(super) fn push(&mut self, line: Line, found: &mut Vec<Message>) {
        self.number += 1;

        match (&mut self.mode, line) {
            (Mode::Json(values), Line::Whole(line)) => {
                values.push(self.number, Line::Whole(strip(line)), found)
            }
            (Mode::Json(values), line) => values.push(self.number, line, found),
            (Mode::Text, Line::Whole(line)) => self.push_text(&strip(line), found),
            (Mode::WarnOfText, Line::Whole(line)) => {
                if let Some(seen) = sign_of_text(self.number, &line) {
                    warn!(
                        target: TARGET,
                        "line {} {seen}. Messages are the bytes of the lines as they are: add --text to get UTF-8 without byte \
                         order marks and carriage returns",
                        self.number
                    );
                    self.mode = Mode::Unchanged;
                }
                found.push((self.number, Line::Whole(line)));
            }
            (_, line) => found.push((self.number, line)),
        }
    }

    /// Adds the lines of `text` that are not blank to `found`. A carriage return alone ends a line, too, as in exports of
    /// spreadsheets on macOS.
    fn push_text(&mut self, text: &Bytes, found: &mut Vec<Message>) {
        for (number, line) in (self.number..).zip(text.split(|byte| *byte == b'\r')) {
            self.number = number;
            if !line.trim_ascii().is_empty() {
                found.push((number, Line::Whole(text.slice_ref(line))));
            }
        }
    }

    /// Whether further lines are of no use.
    pub(super) fn has_ended(&self) -> bool {
        matches!(&self.mode, Mode::Json(values) if values.broken_at().is_some())
    }

    /// Adds the remaining messages to `found`. `last` is the last line, if the input ends without a line end.
    pub(super) fn finish(mut self, last: Option<Line>, found: &mut Vec<Message>) {
        if let Some(last) = last {
            self.push(last, found);
        }

        // Only a JSON value can be left over from earlier lines.
        let Mode::Json(mut values) = self.mode else {
            return;
        };
        values.finish(found);
        if let Some(number) = values.broken_at() {
            error!(
                target: TARGET,
                "the rest of stdin is not read: its JSON values span several lines, and the one that begins in line {number} \
                 cannot be used"
            );
        }
    }
}

/// Removes a BOM and carriage returns. Any line can have a BOM if files were concatenated.
fn strip(mut line: Bytes) -> Bytes {
    if line.starts_with(BOM) {
        line.advance(BOM.len());
    }
    while line.ends_with(b"\r") {
        line.truncate(line.len() - 1);
    }
    line
}

/// Says what [`Format::Text`] would change in a line, unless the line looks like binary data.
fn sign_of_text(number: u64, line: &[u8]) -> Option<String> {
    if number == 1
        && let Some(encoding) = WideEncoding::detect(line)
    {
        return Some(format!("looks like {encoding}"));
    }

    let seen = match (line.starts_with(BOM), line.ends_with(b"\r")) {
        (true, true) => "begins with a byte order mark and ends with a carriage return (CRLF)",
        (true, false) => "begins with a byte order mark",
        (false, true) => "ends with a carriage return (CRLF)",
        // A file whose lines end with carriage returns alone is a single line here, so only the first line is searched.
        (false, false) if number == 1 && line.contains(&b'\r') => "has a carriage return",
        (false, false) => return None,
    };

    let is_binary = line.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
    if is_binary {
        return None;
    }

    Some(seen.into())
}
