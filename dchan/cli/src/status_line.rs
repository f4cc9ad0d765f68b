//! A progress line on the terminal.

use std::process::id;

use ratatui::crossterm::terminal::window_size;

use crate::stderr;

/// Erases from the cursor to the end of its row.
const ERASE_ROW: &str = "\x1b[K";
const SAVE_CURSOR: &str = "\x1b7";
const RESTORE_CURSOR: &str = "\x1b8";
const CURSOR_UP: &str = "\x1b[A";
/// Lets the whole screen scroll.
const RESET_SCROLL_REGION: &str = "\x1b[r";

/// A line that each update replaces.
#[derive(Debug)]
pub(crate) enum StatusLine {
    /// The line is in the cursor's row, and any other output overwrites it.
    Inline { is_shown: bool },
    /// The line is in the last row of the terminal, and the output of other processes scrolls above it. `shown` is the
    /// size of the terminal for which that row is reserved.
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
        // Where the system does not tell, the line is shown.
        if !is_in_foreground(id()).unwrap_or(true) {
            self.clear();
            return;
        }

        match self {
            Self::Inline { is_shown } => {
                *is_shown = true;
                stderr::print_if_idle(&format!("\r{ERASE_ROW}{text}\r"));
            }
            Self::Last { shown } => show_last(shown, size(), text),
        }
    }

    /// Removes the line.
    pub(crate) fn clear(&mut self) {
        match self {
            Self::Inline { is_shown } => {
                if *is_shown {
                    *is_shown = false;
                    stderr::print(&format!("\r{ERASE_ROW}"));
                }
            }
            Self::Last { shown } => {
                if let Some(size) = shown.take() {
                    stderr::print(&release_last_row(size));
                }
            }
        }
    }
}

/// Writes the text to the last row of a terminal that has this `size` now, and had the size `shown` at the last update.
fn show_last(shown: &mut Option<Size>, size: Option<Size>, text: &str) {
    // The last row is reserved at the first update, and again after the terminal was resized.
    if *shown != size {
        if let Some(before) = shown.take() {
            stderr::print(&release_last_row(before));
        }
        if let Some(size) = size {
            stderr::print(&reserve_last_row(size));
        }
        *shown = size;
    }

    if let Some(Size { columns, rows }) = size {
        // A text that reached the last column would begin another line.
        let text: String = text.chars().take(usize::from(columns) - 1).collect();
        let to_last_row = move_to_row(rows);
        stderr::print_if_idle(&format!(
            "{SAVE_CURSOR}{to_last_row}{ERASE_ROW}{text}{RESTORE_CURSOR}"
        ));
    }
}

/// Returns the escape sequence that lets only the rows above the last one scroll.
fn reserve_last_row(size: Size) -> String {
    let set_scroll_region = format!("\x1b[1;{}r", size.rows - 1);

    // Setting the region moves the cursor, so the cursor is saved around that. The newline and the step up cancel out,
    // unless the cursor is in the last row: then the screen scrolls, and the cursor ends up within the region.
    format!("\n{SAVE_CURSOR}{set_scroll_region}{RESTORE_CURSOR}{CURSOR_UP}")
}

/// Returns the escape sequence that lets all rows scroll, and erases the last one.
fn release_last_row(size: Size) -> String {
    let to_last_row = move_to_row(size.rows);
    format!("{SAVE_CURSOR}{RESET_SCROLL_REGION}{to_last_row}{ERASE_ROW}{RESTORE_CURSOR}")
}

/// Returns the escape sequence that moves the cursor to the beginning of a row. Rows count from 1.
fn move_to_row(row: u16) -> String {
    format!("\x1b[{row};1H")
}

/// Returns the size of the terminal, or `None` if it has none or is too small to spare a row.
fn size() -> Option<Size> {
    let size = window_size().ok()?;
    if size.rows <= 2 || size.columns <= 1 {
        return None;
    }
    Some(Size { columns: size.columns, rows: size.rows })
}

/// Returns whether a process is in the foreground of its terminal, or `None` if the system does not tell.
fn is_in_foreground(process: u32) -> Option<bool> {
    let status = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    match terminal_of(&status)? {
        Terminal::Own { is_in_foreground } => Some(is_in_foreground),
        // If `container_init` has put this process into a session of its own, its parent is the one on the terminal.
        Terminal::None { parent } if process == id() => is_in_foreground(parent),
        Terminal::None { .. } => None,
    }
}

/// Whether a process has a controlling terminal.
#[derive(Debug, PartialEq, Eq)]
enum Terminal {
    Own { is_in_foreground: bool },
    None { parent: u32 },
}

/// Parses the content of `/proc/PID/stat`.
fn terminal_of(status: &str) -> Option<Terminal> {
    // The name of the program, in parentheses, may have any characters.
    let (_, after_name) = status.rsplit_once(") ")?;
    let mut fields = after_name.split(' ');
    let _state = fields.next()?;
    let parent = fields.next()?;
    let process_group = fields.next()?;
    let _session = fields.next()?;
    let device = fields.next()?;
    let foreground_group = fields.next()?;

    if device == "0" {
        return Some(Terminal::None { parent: parent.parse().ok()? });
    }
    Some(Terminal::Own { is_in_foreground: foreground_group == process_group })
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
