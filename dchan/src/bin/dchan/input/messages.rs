//! Makes messages of the lines of stdin.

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
    /// As `Unchanged`. The first line that looks like text from Windows causes a warning.
    Watched,
    /// Each line is a message, without a BOM and without a carriage return at its end.
    Text,
    Json(JsonSplitter),
}

impl Messages {
    /// For lines that end with the byte `end`, and messages of at most `limit` bytes.
    pub(super) fn new(format: Format, end: u8, limit: u64) -> Self {
        let mode = match format {
            _ if end != b'\n' => Mode::Unchanged,
            Format::Bytes => Mode::Watched,
            Format::Text => Mode::Text,
            Format::Json => Mode::Json(JsonSplitter::new(limit)),
        };
        Self { number: 0, mode }
    }

    /// Takes the next line, and adds the messages that it completes to `found`.
    pub(super) fn push(&mut self, mut line: Line, found: &mut Vec<Message>) {
        self.number += 1;
        match (&mut self.mode, &mut line) {
            (Mode::Watched, Line::Whole(bytes)) => {
                if let Some(seen) = sign_of_text(self.number, bytes) {
                    warn!(
                        target: TARGET,
                        "line {} {seen}. Messages are the bytes of the lines as they are: add --text to get UTF-8 without byte \
                         order marks and carriage returns",
                        self.number
                    );
                    self.mode = Mode::Unchanged;
                }
            }
            (Mode::Text | Mode::Json(_), Line::Whole(bytes)) => strip(bytes),
            _ => {}
        }
        match &mut self.mode {
            Mode::Json(values) => values.push(self.number, line, found),
            _ => found.push((self.number, line)),
        }
    }

    /// Whether further lines are of no use.
    pub(super) fn has_ended(&self) -> bool {
        matches!(&self.mode, Mode::Json(values) if values.broken_at().is_some())
    }

    /// Takes the last line if nothing ends it, and adds the remaining messages to `found`.
    pub(super) fn finish(mut self, last: Option<Line>, found: &mut Vec<Message>) {
        // An empty file may have a BOM.
        let is_empty = |line: &Line| matches!((&self.mode, line), (Mode::Text, Line::Whole(bytes)) if bytes == BOM);
        if let Some(last) = last.filter(|last| !is_empty(last)) {
            self.push(last, found);
        }
        let Mode::Json(mut values) = self.mode else { return };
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
fn strip(line: &mut Bytes) {
    if line.starts_with(BOM) {
        line.advance(BOM.len());
    }
    while line.ends_with(b"\r") {
        line.truncate(line.len() - 1);
    }
}

/// Says what [`Format::Text`] would change in a line, unless the line looks like binary data.
fn sign_of_text(number: u64, line: &[u8]) -> Option<String> {
    if number == 1
        && let Some(encoding) = WideEncoding::detect(line)
    {
        return Some(format!("looks like {encoding}"));
    }
    let is_binary =
        || line.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
    let seen = match (line.starts_with(BOM), line.ends_with(b"\r")) {
        (false, false) => return None,
        _ if is_binary() => return None,
        (true, true) => "begins with a byte order mark and ends with a carriage return (CRLF)",
        (true, false) => "begins with a byte order mark",
        (false, true) => "ends with a carriage return (CRLF)",
    };
    Some(seen.into())
}
