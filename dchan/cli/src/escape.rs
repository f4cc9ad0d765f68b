//! Escapes user-supplied text, so that it is safe to print to a terminal.

use std::fmt;

use dchan_core::internal::{TextForm, escape, escape_json, floor_grapheme_boundary};
use serde::Serialize;

/// Shows a text in quotes, on one line, with its invisible characters and its backslashes escaped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}'", Escaped(self.0))
    }
}

/// Shows a text on one line, with its invisible characters and its backslashes escaped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Escaped<'a>(pub(crate) &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape(self.0, TextForm::Reversible))
    }
}

/// Shows a name in a table. It gets quotes if it has white space at either end, which would pass for padding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Name<'a>(pub(crate) &'a str);

impl fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escaped = escape(self.0, TextForm::Reversible);
        if escaped.trim() == escaped {
            f.write_str(&escaped)
        } else {
            write!(f, "'{escaped}'")
        }
    }
}

/// Shows a text with its line breaks, and with its other invisible characters escaped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lines<'a>(pub(crate) &'a str);

impl fmt::Display for Lines<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape(self.0, TextForm::Lines))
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

        // Whether a letter or an emoji goes on shows only in the next character.
        let start = &self.0[..self.0.len().min(MAX_BYTES + char::MAX_LEN_UTF8)];
        let mut end = 0;
        for part in start.utf8_chunks() {
            let room = MAX_BYTES - end;
            if part.valid().len() > room {
                end += floor_grapheme_boundary(part.valid(), room);
                break;
            }
            end = MAX_BYTES.min(end + part.valid().len() + part.invalid().len());
        }
        write!(f, "'{}…'", EscapedBytes(&start[..end]))
    }
}

/// Formats a value as indented JSON that ends with a newline.
pub(crate) fn to_json(value: &impl Serialize) -> String {
    // Texts and numbers can always be written.
    escape_json(serde_json::to_string_pretty(value).unwrap_or_default()) + "\n"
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
    fn a_cut_splits_no_emoji_and_no_letter() {
        for unit in ["👩\u{200d}🚀", "हिं"] {
            let long = [b"\xff", unit.repeat(20).as_bytes()].concat();
            let expected = format!("'\\xff{}…'", unit.repeat(79 / unit.len()));
            assert_eq!(Excerpt(&long).to_string(), expected);
        }
        assert_eq!(Excerpt(&[0xff; 90]).to_string(), format!("'{}…'", r"\xff".repeat(80)));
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
