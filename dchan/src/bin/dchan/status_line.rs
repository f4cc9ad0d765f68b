//! A progress line on the terminal.

use std::process::id;

use ratatui::crossterm::terminal::window_size;

use crate::stderr;

/// A line that each update replaces.
#[derive(Debug)]
pub(crate) enum StatusLine {
    /// Where the next text comes, which overwrites it.
    Inline { is_shown: bool },
    /// The last one of the terminal. What other processes write there stays above it.
    #[cfg_attr(not(unix), expect(dead_code, reason = "only `dchan work` has it"))]
    Last { shown: Option<Size> },
}

/// The size of a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    columns: u16,
    rows: u16,
}

impl StatusLine {
    /// Replaces the text, unless stderr is blocked or the terminal belongs to another command.
    pub(crate) fn show(&mut self, text: &str) {
        if !is_in_foreground(id()).unwrap_or(true) {
            return self.clear();
        }
        match self {
            Self::Inline { is_shown } => {
                *is_shown = true;
                stderr::print_if_idle(&format!("\r\x1b[K{text}\r"));
            }
            Self::Last { shown } => show_last(shown, size(), text),
        }
    }

    /// Removes the line.
    pub(crate) fn clear(&mut self) {
        let text = match self {
            Self::Inline { is_shown } => std::mem::take(is_shown).then(|| "\r\x1b[K".into()),
            Self::Last { shown } => shown.take().map(give_back),
        };
        if let Some(text) = text {
            stderr::print(&text);
        }
    }
}

/// Writes the text to the last line, after keeping others from there if that is new, or the size is.
fn show_last(shown: &mut Option<Size>, size: Option<Size>, text: &str) {
    if *shown != size {
        if let Some(before) = shown.take() {
            stderr::print(&give_back(before));
        }
        if let Some(size) = size {
            stderr::print(&take(size));
        }
        *shown = size;
    }
    if let Some(Size { columns, rows }) = size {
        // A text that reached the last column would begin another line.
        let text: String = text.chars().take(usize::from(columns) - 1).collect();
        stderr::print_if_idle(&format!("\x1b7\x1b[{rows};1H\x1b[K{text}\x1b8"));
    }
}

/// Lets only the lines above the last one scroll. The cursor stays where it is, or goes up from the last line.
fn take(Size { rows, .. }: Size) -> String {
    format!("\n\x1b7\x1b[1;{}r\x1b8\x1b[A", rows - 1)
}

/// Lets all lines scroll, and clears the last one.
fn give_back(Size { rows, .. }: Size) -> String {
    format!("\x1b7\x1b[r\x1b[{rows};1H\x1b[K\x1b8")
}

/// `None` if the terminal has no size, or is too small.
fn size() -> Option<Size> {
    let size = window_size().ok()?;
    (size.rows > 2 && size.columns > 1).then_some(Size { columns: size.columns, rows: size.rows })
}

/// Whether the terminal belongs to that process, and not to a shell or what that has started later. `None` if the system
/// does not tell.
fn is_in_foreground(process: u32) -> Option<bool> {
    let status = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    match terminal_of(&status)? {
        Terminal::Own { is_in_foreground } => Some(is_in_foreground),
        // In a session of its own, this process has one in front of it on the terminal.
        Terminal::None { parent } if process == id() => is_in_foreground(parent),
        Terminal::None { .. } => None,
    }
}

/// What a process has to do with a terminal.
#[derive(Debug, PartialEq, Eq)]
enum Terminal {
    Own { is_in_foreground: bool },
    None { parent: u32 },
}

/// Reads that from `/proc/PID/stat`.
fn terminal_of(status: &str) -> Option<Terminal> {
    // The name of the program, in parentheses, may have any characters.
    let (_, status) = status.rsplit_once(") ")?;
    let mut fields = status.split(' ').skip(1);
    let (parent, group, _session) = (fields.next()?, fields.next()?, fields.next()?);
    Some(match (fields.next()?, fields.next()?) {
        ("0", _) => Terminal::None { parent: parent.parse().ok()? },
        (_, foreground) => Terminal::Own { is_in_foreground: foreground == group },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_tells_who_has_the_terminal() {
        let of = |fields| terminal_of(&format!("7 (a) b) S {fields} 0 0")).unwrap();
        assert_eq!(of("5 7 5 34816 7"), Terminal::Own { is_in_foreground: true });
        assert_eq!(of("5 7 5 34816 5"), Terminal::Own { is_in_foreground: false });
        assert_eq!(of("5 7 7 0 -1"), Terminal::None { parent: 5 });
    }
}
