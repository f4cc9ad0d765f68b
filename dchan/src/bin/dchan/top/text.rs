//! Measures, truncates and pads text by its width in terminal columns.

use ratatui::{buffer::CellWidth, style::Style, text::Span};

use super::look::Capabilities;
use crate::escape::Escaped;

/// Makes a text of a user one that cannot command a terminal.
pub(super) fn escaped(text: &str, look: Capabilities) -> String {
    look.spell(&Escaped(text).to_string())
}

/// How many columns a text takes.
pub(super) fn width(text: &str) -> usize {
    let text = Span::raw(text);
    text.styled_graphemes(Style::new())
        .map(|one| usize::from(one.symbol.cell_width()))
        .sum()
}

/// Returns a text as it is or, if it is too wide, its beginning with `…`.
pub(super) fn cut(text: &str, most: usize, look: Capabilities) -> String {
    if width(text) <= most {
        return text.into();
    }
    let end = look.spell("…");
    let Some(room) = most.checked_sub(width(&end)) else {
        return take(text, most);
    };
    take(text, room) + &end
}

/// The beginning of a text that takes at most so many columns.
fn take(text: &str, most: usize) -> String {
    let mut taken = 0;
    let text = Span::raw(text);
    let fits = text.styled_graphemes(Style::new()).take_while(|one| {
        taken += usize::from(one.symbol.cell_width());
        taken <= most
    });
    fits.map(|one| one.symbol).collect()
}

/// On which side of its column a text is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Left,
    Right,
}

/// Returns a text that takes exactly so many columns.
pub(super) fn fill(text: &str, columns: usize, side: Side, look: Capabilities) -> String {
    let text = cut(text, columns, look);
    let rest = " ".repeat(columns - width(&text));
    if side == Side::Left { text + &rest } else { rest + &text }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPABILITIES: Capabilities = Capabilities { is_utf8: true, has_colour: true };

    #[test]
    fn texts_of_any_characters_fill_their_columns() {
        for text in [
            "",
            "a",
            "漢字漢字漢字",
            "e\u{301}e\u{301}e\u{301}e\u{301}e\u{301}e\u{301}",
            "🦀🦀🦀🦀",
            "👩‍🚀👩‍🚀👩‍🚀",
            "שלום עולם",
        ] {
            for columns in 0..12 {
                let filled = fill(text, columns, Side::Left, CAPABILITIES);
                assert_eq!(width(&filled), columns, "{filled:?}");
            }
        }
    }

    #[test]
    fn a_long_text_ends_with_dots() {
        assert_eq!(cut("漢字漢字", 8, CAPABILITIES), "漢字漢字");
        assert_eq!(cut("漢字漢字", 7, CAPABILITIES), "漢字漢…");
        assert_eq!(cut("漢字漢字", 6, CAPABILITIES), "漢字…");
        assert_eq!(cut("abcdef", 5, Capabilities { is_utf8: false, ..CAPABILITIES }), "ab...");
        assert_eq!(cut("abcdef", 2, Capabilities { is_utf8: false, ..CAPABILITIES }), "ab");
    }
}
