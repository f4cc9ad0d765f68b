//! A progress line on the terminal.

use std::process::id;

use procfs_core::{FromRead, process::Stat};
use ratatui::crossterm::{
    cursor::{MoveTo, MoveUp, RestorePosition, SavePosition},
    terminal::{Clear, ClearType, window_size},
};

use crate::stderr;

/// Erases from the cursor to the end of its row.
const ERASE_ROW: Clear = Clear(ClearType::UntilNewLine);
/// Lets the whole screen scroll. crossterm has no commands for the region that scrolls.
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
        let to_last_row = MoveTo(0, rows - 1);
        stderr::print_if_idle(&format!(
            "{SavePosition}{to_last_row}{ERASE_ROW}{text}{RestorePosition}"
        ));
    }
}

/// Returns the escape sequence that lets only the rows above the last one scroll.
fn reserve_last_row(size: Size) -> String {
    let set_scroll_region = format!("\x1b[1;{}r", size.rows - 1);

    // Setting the region moves the cursor, so the cursor is saved around that. The newline and the step up cancel out,
    // unless the cursor is in the last row: then the screen scrolls, and the cursor ends up within the region.
    format!("\n{SavePosition}{set_scroll_region}{RestorePosition}{}", MoveUp(1))
}

/// Returns the escape sequence that lets all rows scroll, and erases the last one.
fn release_last_row(size: Size) -> String {
    let to_last_row = MoveTo(0, size.rows - 1);
    format!("{SavePosition}{RESET_SCROLL_REGION}{to_last_row}{ERASE_ROW}{RestorePosition}")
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
    let stat = Stat::from_file(format!("/proc/{process}/stat")).ok()?;
    if stat.tty_nr != 0 {
        return Some(stat.tpgid == stat.pgrp);
    }

    // If `container_init` has put this process into a session of its own, its parent is the one on the terminal.
    if process == id() {
        return is_in_foreground(stat.ppid.cast_unsigned());
    }
    None
}
