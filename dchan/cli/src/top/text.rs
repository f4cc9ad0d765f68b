//! Measures, truncates and pads text by its width in terminal columns.

use ratatui::{buffer::CellWidth, style::Style, text::Span};

use super::look::Capabilities;
use crate::escape::Escaped;

/// Prepares a text from the cluster for the terminal. Control characters are escaped, so that it cannot command the terminal.
pub(super) fn escaped(text: &str, terminal: Capabilities) -> String {
    terminal.spell(&Escaped(text).to_string())
}

/// How many columns a text takes.
pub(super) fn width(text: &str) -> usize {
    let span = Span::raw(text);
    span.styled_graphemes(Style::new())
        .map(|grapheme| usize::from(grapheme.symbol.cell_width()))
        .sum()
}

/// Returns a text as it is or, if it is too wide, its beginning with `…`.
pub(super) fn cut(text: &str, max_width: usize, terminal: Capabilities) -> String {
    if width(text) <= max_width {
        return text.into();
    }

    let ellipsis = terminal.spell("…");
    match max_width.checked_sub(width(&ellipsis)) {
        Some(width_left) => take(text, width_left) + &ellipsis,
        // Not even the ellipsis fits.
        None => take(text, max_width),
    }
}

/// The longest beginning of a text that takes at most `max_width` columns.
fn take(text: &str, max_width: usize) -> String {
    let span = Span::raw(text);
    let mut taken = String::new();
    let mut taken_width = 0;

    for grapheme in span.styled_graphemes(Style::new()) {
        taken_width += usize::from(grapheme.symbol.cell_width());
        if taken_width > max_width {
            break;
        }
        taken.push_str(grapheme.symbol);
    }

    taken
}

/// On which side of its column a text is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Left,
    Right,
}

/// Cuts or pads a text, so that it takes exactly so many columns.
pub(super) fn fill(text: &str, columns: usize, side: Side, terminal: Capabilities) -> String {
    let text = cut(text, columns, terminal);
    let padding = " ".repeat(columns - width(&text));
    match side {
        Side::Left => text + &padding,
        Side::Right => padding + &text,
    }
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
