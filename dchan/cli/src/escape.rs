//! Escapes user-supplied text, so that it is safe to print to a terminal.

use std::fmt;

use dchan::core::internal::{escaped, is_unprintable};
use serde::Serialize;

/// Shows a text in quotes, on one line and without control characters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}'", Escaped(self.0))
    }
}

/// Shows a text on one line and without control characters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Escaped<'a>(pub(crate) &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `escaped` also escapes quotes, which should stay as they are, so it gets only the text between them.
        let is_quote = |char| matches!(char, '\'' | '"');
        for part in self.0.split_inclusive(is_quote) {
            let text = part.trim_end_matches(is_quote);
            let quote = &part[text.len()..];
            write!(f, "{}{quote}", escaped(text))?;
        }
        Ok(())
    }
}

/// Shows a text with its line breaks, and without other characters that command a terminal or reorder a text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lines<'a>(pub(crate) &'a str);

impl fmt::Display for Lines<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for char in self.0.chars() {
            match char {
                '\n' | '\t' => write!(f, "{char}")?,
                _ if is_unprintable(char) => write!(f, "{}", char.escape_debug())?,
                _ => write!(f, "{char}")?,
            }
        }
        Ok(())
    }
}

/// Shows bytes as text. Those that are not UTF-8 are shown as `\xff`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EscapedBytes<'a>(pub(crate) &'a [u8]);

impl fmt::Display for EscapedBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for part in self.0.utf8_chunks() {
            write!(f, "{}", Escaped(part.valid()))?;
            for byte in part.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        Ok(())
    }
}

/// Shows a message in quotes. A long message is cut off.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Excerpt<'a>(pub(crate) &'a [u8]);

impl fmt::Display for Excerpt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_BYTES: usize = 80;

        if self.0.len() <= MAX_BYTES {
            return write!(f, "'{}'", EscapedBytes(self.0));
        }

        // An error without a length means that the cut has split a character, which is then left out.
        let mut part = &self.0[..MAX_BYTES];
        if let Err(error) = str::from_utf8(part)
            && error.error_len().is_none()
        {
            part = &part[..error.valid_up_to()];
        }
        write!(f, "'{}…'", EscapedBytes(part))
    }
}

/// Formats a value as indented JSON that ends with a newline.
pub(crate) fn to_json(value: &impl Serialize) -> String {
    // Texts and numbers can always be written.
    escape_json(serde_json::to_string_pretty(value).unwrap_or_default()) + "\n"
}

/// Escapes the unprintable characters that JSON allows in its strings. The value stays the same.
pub(crate) fn escape_json(json: String) -> String {
    if json.is_ascii() && memchr::memchr(0x7f, json.as_bytes()).is_none() {
        return json;
    }

    let mut escaped = String::with_capacity(json.len());
    for char in json.chars() {
        if is_unprintable(char) && !char.is_ascii_whitespace() {
            escaped += &format!("\\u{:04x}", u32::from(char));
        } else {
            escaped.push(char);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_that_do_not_print_are_escaped() {
        assert_eq!(Quoted("\"e\u{301}\"").to_string(), "'\"e\u{301}\"'");
        assert_eq!(Quoted("bücher 漢字 it's").to_string(), "'bücher 漢字 it's'");
        assert_eq!(Quoted("a\x1b[2J\n\u{202e}b\\").to_string(), "'a\\u{1b}[2J\\n\\u{202e}b\\\\'");
    }

    #[test]
    fn bytes_that_are_not_text_are_shown_as_numbers() {
        assert_eq!(EscapedBytes(b"a\xff\t\xc3\xa4\0").to_string(), "a\\xff\\tä\\0");
    }

    #[test]
    fn a_long_message_is_cut() {
        assert_eq!(Excerpt(b"a b").to_string(), "'a b'");
        let long = format!("{}ä{}", "x".repeat(79), "y".repeat(9));
        assert_eq!(Excerpt(long.as_bytes()).to_string(), format!("'{}…'", "x".repeat(79)));
        assert_eq!(
            Excerpt(&long.as_bytes()[..80]).to_string(),
            format!("'{}\\xc3'", "x".repeat(79))
        );
    }
}
