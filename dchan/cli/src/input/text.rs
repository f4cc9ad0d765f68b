//! Makes a message of each line, as it is or as text.

use std::io;

use dchan_report::internal::without_bom;
use tracing::warn;

use super::{
    Format,
    encoding::{WideEncoding, lacks_mark},
    line_reader::LineReader,
};
use crate::{lines::Line, log::TARGET};

/// Sends each line as it is. With `warns`, the first line that looks like text from Windows causes a warning.
pub(super) fn read_bytes(lines: &mut LineReader<'_>, mut warns: bool) -> io::Result<()> {
    while let Some((number, line)) = lines.next()? {
        if warns
            && let Line::Whole(line) = &line
            && let Some(seen) = sign_of_text(number, line)
        {
            warn!(
                target: TARGET,
                "line {number} {seen}. Messages are the bytes of the lines as they are: add --text to get UTF-8 without byte order \
                 marks and carriage returns"
            );
            warns = false;
        }

        lines.send((number, line));
    }

    Ok(())
}

/// Sends each line that is not blank, without a byte order mark and carriage returns. Fails at a line in another encoding.
pub(super) fn read_text(lines: &mut LineReader<'_>) -> io::Result<()> {
    let mut number = 0;
    while let Some((_, line)) = lines.next()? {
        let Line::Whole(line) = line else {
            number += 1;
            lines.send((number, Line::TooLong));
            continue;
        };

        // A carriage return alone ends a line, too, as in exports of spreadsheets on macOS.
        for part in strip(&line).split(|byte| *byte == b'\r') {
            number += 1;
            check_encoding(number, part)?;
            if !part.trim_ascii().is_empty() {
                lines.send((number, Line::Whole(line.slice_ref(part))));
            }
        }
    }

    Ok(())
}

/// Fails unless a line is text in UTF-8.
fn check_encoding(number: u64, line: &[u8]) -> io::Result<()> {
    let cause = if line.contains(&0) {
        "has NUL bytes, like UTF-16 without a byte order mark: convert it first, as with `iconv -f UTF-16LE -t UTF-8`"
    } else if str::from_utf8(line).is_err() {
        "is not UTF-8: if it is Windows-1252 or Latin-1, convert it first with `iconv -f WINDOWS-1252 -t UTF-8`"
    } else {
        return Ok(());
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("line {number} {cause}")))
}

/// Removes a byte order mark and the carriage returns at the end. Any line can have a mark if files were concatenated.
pub(super) fn strip(line: &[u8]) -> &[u8] {
    let mut line = without_bom(line);
    while let [rest @ .., b'\r'] = line {
        line = rest;
    }
    line
}

/// Says what [`Format::Text`] would change in a line, unless the line looks like binary data.
fn sign_of_text(number: u64, line: &[u8]) -> Option<String> {
    if number == 1 {
        if let Some(encoding) = WideEncoding::of(line) {
            return Some(format!("looks like {}", encoding.name));
        }
        if lacks_mark(line, Format::Bytes) {
            return Some("looks like UTF-16 or UTF-32".into());
        }
    }

    let has_mark = without_bom(line).len() < line.len();
    let seen = match (has_mark, line.ends_with(b"\r")) {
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
