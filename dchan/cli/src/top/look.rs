//! Terminal capabilities and text styles.

use ratatui::style::{Color, Modifier, Style};

use crate::terminal::shows_colour;

/// For what is of less interest, such as zeros and labels.
pub(super) const DIM: Style = Style::new().add_modifier(Modifier::DIM);
pub(super) const BOLD: Style = Style::new().add_modifier(Modifier::BOLD);
/// For the selected line, and for what must catch the eye.
pub(super) const REVERSED: Style = Style::new().add_modifier(Modifier::REVERSED);

/// The level of a critical trouble. A warning has 1, and a hint 0.
pub(super) const CRITICAL: u8 = 2;

/// The characters beyond ASCII that this program uses itself, and their substitutes.
const ASCII_SPELLINGS: [(char, &str); 7] =
    [('→', "->"), ('…', "..."), ('–', "-"), ('“', "\""), ('”', "\""), ('↑', "Up "), ('↓', "Down")];

/// The style of a trouble with this level. Colour only repeats what the mark says, because not every terminal has it.
pub(super) fn of_level(level: u8) -> Style {
    match level {
        0 => Style::new(),
        1 => BOLD.fg(Color::Yellow),
        _ => BOLD.fg(Color::LightRed),
    }
}

/// What a terminal can show.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capabilities {
    pub(super) is_utf8: bool,
    pub(super) has_colour: bool,
}

impl Capabilities {
    /// Reads from the environment what the user's terminal can show.
    pub(super) fn of_terminal() -> Self {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(variable);

        Self {
            // Without any locale, as in most containers, terminals understand UTF-8 all the same.
            is_utf8: locale.is_none_or(|locale| names_utf8(&locale)),
            has_colour: shows_colour(std::io::stdout()),
        }
    }

    /// Returns a text for this terminal. Without UTF-8, the characters in [`ASCII_SPELLINGS`] are replaced.
    pub(super) fn spell(self, text: &str) -> String {
        let mut spelled = text.to_owned();
        if !self.is_utf8 {
            for (char, substitute) in ASCII_SPELLINGS {
                spelled = spelled.replace(char, substitute);
            }
        }

        spelled
    }
}

/// Whether this is the name of a locale with UTF-8.
fn names_utf8(locale: &str) -> bool {
    let locale = locale.to_lowercase();
    locale.contains("utf-8") || locale.contains("utf8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_locale_without_utf8_has_other_characters() {
        assert!(["C.UTF-8", "de_DE.utf8"].into_iter().all(names_utf8));
        assert!(!["C", "POSIX", "de_DE.ISO-8859-1"].into_iter().any(names_utf8));
        let spelled = |is_utf8| Capabilities { is_utf8, has_colour: true }.spell("“a…” → ä");
        assert_eq!([spelled(true), spelled(false)], ["“a…” → ä", "\"a...\" -> ä"]);
    }
}
