//! How texts are shown to people: escaped, quoted, shortened and counted.

use std::{borrow::Cow, fmt};

use unicode_segmentation::UnicodeSegmentation;

/// The longest grapheme cluster that a cut keeps whole, in bytes. Any emoji is shorter, but marks can pile up without end.
const MAX_GRAPHEME_BYTES: usize = 64;

/// Returns whether a character is escaped wherever a text is shown. `texts.js` of the dashboard has the same set.
///
/// Combining marks, joiners, variation selectors and tags are not, because scripts and emoji are written with them.
pub fn is_invisible(char: char) -> bool {
    match char {
        // These command a terminal, or break a line.
        '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' => true,
        // These change the direction of a text.
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            true
        }
        // These leave no trace, so that two different texts would look alike.
        '\u{ad}' | '\u{200b}' | '\u{2060}'..='\u{2064}' | '\u{206a}'..='\u{206f}' => true,
        '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{feff}' | '\u{ffa0}' => true,
        '\u{fff9}'..='\u{fffb}' => true,
        _ => false,
    }
}

/// Returns how many bytes at the start of a text have no quote, no backslash and no [invisible](is_invisible) character. It
/// also stops at some visible characters, and always at the start of one.
#[inline]
pub fn plain_len(text: &[u8]) -> usize {
    len_while(text, |byte| !(may_begin_invisible(byte) | (byte == b'"') | (byte == b'\\')))
}

/// Returns `true` for each byte with which an invisible character can begin.
#[inline]
fn may_begin_invisible(byte: u8) -> bool {
    let is_control = (byte < b' ') | (byte == 0x7f);
    is_control | (byte == 0xc2) | (byte == 0xd8) | matches!(byte, 0xe1..=0xe3) | (byte == 0xef)
}

/// Returns how many bytes at the start of a text pass a check, which should have no branch.
#[inline]
fn len_while(text: &[u8], passes: impl Fn(u8) -> bool) -> usize {
    const BLOCK_LEN: usize = 16;

    let mut len = 0;
    // In Japanese or Arabic, few characters are followed by one that passes.
    if text.first().is_some_and(|byte| passes(*byte)) {
        for block in text.as_chunks::<BLOCK_LEN>().0 {
            // Without an early exit, the compiler checks the whole block with a few vector instructions.
            if !block.iter().fold(true, |all, byte| all & passes(*byte)) {
                break;
            }
            len += BLOCK_LEN;
        }
    }
    len + text[len..].iter().take_while(|byte| passes(**byte)).count()
}

/// The form in which [`escape`] writes a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextForm {
    /// On one line, with escapes such as `\n` and `\u{1b}`.
    Line,
    /// Like `Line`, but line breaks and tabs stay.
    Lines,
    /// Like `Line`, and each backslash is doubled, so that a program can restore the text.
    Reversible,
    /// The text is JSON, and keeps its value. Escapes have the form `\u001b`.
    Json,
}

impl TextForm {
    fn escapes(self, char: char) -> bool {
        match (self, char) {
            (Self::Lines, '\n' | '\t') => false,
            (Self::Reversible, '\\') => true,
            // JSON has these only between its tokens.
            (Self::Json, '\n' | '\r' | '\t') => false,
            _ => is_invisible(char),
        }
    }

    /// Returns the first character that is escaped, and its position.
    fn find_in(self, text: &str) -> Option<(usize, char)> {
        let is_reversible = self == Self::Reversible;
        let is_kept = |byte| !(may_begin_invisible(byte) | (is_reversible & (byte == b'\\')));

        let mut at = 0;
        loop {
            at += len_while(&text.as_bytes()[at..], is_kept);
            let char = text[at..].chars().next()?;
            if self.escapes(char) {
                return Some((at, char));
            }
            at += char.len_utf8();
        }
    }
}

/// Escapes the [invisible](is_invisible) characters of a text.
pub fn escape(text: &str, form: TextForm) -> Cow<'_, str> {
    let mut escaped = String::new();
    let mut rest = text;
    while let Some((at, char)) = form.find_in(rest) {
        escaped += &rest[..at];
        rest = &rest[at + char.len_utf8()..];

        if form == TextForm::Json {
            // No invisible character needs more than four digits.
            escaped += &format!("\\u{:04x}", u32::from(char));
        } else if char == '\0' {
            escaped += "\\0";
        } else {
            escaped.extend(char.escape_default());
        }
    }

    if escaped.is_empty() {
        text.into()
    } else {
        (escaped + rest).into()
    }
}

/// Like [`escape`] with [`TextForm::Json`], and keeps the string if it has nothing to escape.
pub fn escape_json(json: String) -> String {
    match escape(&json, TextForm::Json) {
        Cow::Borrowed(_) => json,
        Cow::Owned(escaped) => escaped,
    }
}

/// Returns a text in double quotes. Use it in place of `{:?}`, which also escapes the vowels of Hindi and parts of emoji.
pub fn quoted(text: impl fmt::Display) -> String {
    let inside = escape(&text.to_string(), TextForm::Reversible).replace('"', "\\\"");
    format!("\"{inside}\"")
}

/// Returns a text as one word of a POSIX shell, with quotes only if it needs them.
pub fn shell_quoted(text: &str) -> String {
    let is_plain = text.chars().all(|char| char.is_alphanumeric() || "-_./:".contains(char));
    if is_plain && !text.is_empty() {
        return text.into();
    }

    format!("'{}'", text.replace('\'', r#"'"'"'"#))
}

/// Returns a text as it is or, if it has more than `max_chars` characters, at most that many of them and `…`.
pub fn shortened(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", &text[..floor_grapheme_boundary(text, end)]),
        None => text.into(),
    }
}

/// Like `str::floor_char_boundary`, and does not part a letter from its marks, or split an emoji.
pub fn floor_grapheme_boundary(text: &str, index: usize) -> usize {
    if index >= text.len() {
        return text.len();
    }

    let through_index = &text[..text.ceil_char_boundary(index + 1)];
    match through_index.grapheme_indices(true).next_back() {
        Some((start, _)) if index - start <= MAX_GRAPHEME_BYTES => start,
        _ => text.floor_char_boundary(index),
    }
}

/// Returns a number with its noun: `1 job`, `1234 jobs`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{number} {}", plural(number, noun))
}

/// Returns a singular noun in the form that a number needs: `job` or `jobs`, `batch` or `batches`.
pub fn plural(number: u64, noun: &str) -> String {
    match number {
        1 => noun.into(),
        _ if noun.ends_with("ch") => format!("{noun}es"),
        _ => format!("{noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMS: [TextForm; 4] =
        [TextForm::Line, TextForm::Lines, TextForm::Reversible, TextForm::Json];
    const FAMILY: &str = "👩\u{200d}👩\u{200d}👧";
    const SCOTLAND: &str = "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}";

    #[test]
    fn scripts_and_emoji_stay_as_they_are() {
        let scripts = ["हिंदी", "ที่อยู่", "שָׁלוֹם", "می\u{200c}خواهم", "e\u{301}\u{a0}!", "東\u{3000}京"];
        let emoji = ["❤\u{fe0f}", "1\u{fe0f}\u{20e3}", FAMILY, SCOTLAND];
        for text in scripts.into_iter().chain(emoji) {
            assert_eq!(FORMS.map(|form| escape(text, form)), [text; 4]);
            assert_eq!(quoted(text), format!("\"{text}\""));
        }
    }

    #[test]
    fn each_form_escapes_all_that_is_invisible() {
        for char in '\0'..=char::MAX {
            assert!(is_invisible(char) || !char.is_control(), "{char:?}");
            if !is_invisible(char) || matches!(char, '\n' | '\r' | '\t') {
                continue;
            }

            let text = char.to_string();
            let [line, lines, reversible, json] = FORMS.map(|form| escape(&text, form));
            assert!(line.starts_with('\\') && line.bytes().all(|byte| byte.is_ascii_graphic()));
            assert_eq!([&lines, &reversible], [&line; 2]);
            assert_eq!(json.len(), r"\u0000".len(), "{json}");
        }
    }

    #[test]
    fn no_invisible_character_passes_for_plain() {
        for char in ('\0'..=char::MAX).filter(|char| is_invisible(*char)) {
            assert_eq!(plain_len(char.to_string().as_bytes()), 0, "{char:?}");
        }
    }

    #[test]
    fn a_character_is_escaped_at_any_place_in_a_long_text() {
        for len in 0..40 {
            let run = "ä".repeat(len / 2) + &"x".repeat(len % 2);
            let text = format!("{run}\u{202e}{run}の\\{run}");
            assert_eq!(
                escape(&text, TextForm::Reversible),
                format!(r"{run}\u{{202e}}{run}の\\{run}")
            );
        }
    }

    #[test]
    fn the_forms_differ_in_line_breaks_backslashes_and_notation() {
        let text = "\"\\\n\0\u{202e}";
        let expected = [
            r#""\\n\0\u{202e}"#,
            "\"\\\n\\0\\u{202e}",
            r#""\\\n\0\u{202e}"#,
            "\"\\\n\\u0000\\u202e",
        ];
        assert_eq!(FORMS.map(|form| escape(text, form)), expected);
        assert_eq!(quoted(text), format!("{text:?}"));
    }

    #[test]
    fn a_cut_splits_no_letter_and_no_emoji() {
        for unit in ["हिं", "e\u{301}", "🇮🇳", "❤\u{fe0f}", FAMILY, SCOTLAND] {
            let text = unit.repeat(3);
            let chars = unit.chars().count();
            for max_chars in 0..3 * chars {
                assert_eq!(shortened(&text, max_chars), unit.repeat(max_chars / chars) + "…");
            }
            assert_eq!(shortened(&text, 3 * chars), text);
        }
    }

    #[test]
    fn a_pile_of_marks_is_cut_too() {
        let pile = format!("e{}", "\u{301}".repeat(1000));
        assert_eq!(shortened(&pile, 80).chars().count(), 81);
    }

    #[test]
    fn only_one_is_singular() {
        let counts = [counted(0, "job"), counted(1, "batch"), counted(2, "batch")];
        assert_eq!(counts, ["0 jobs", "1 batch", "2 batches"]);
    }
}
