//! Reads the state of processes from `/proc`.
//!
//! A *zombie* has exited, but has not been reaped. The kernel still counts it as a member of its process group. A parent
//! that never reaps, such as an application that is PID 1 of its container, keeps zombies forever.

use std::{collections::BTreeSet, fs};

/// Returns the process groups of a session. There are none if the system has no `/proc`.
pub(super) fn groups_of_session(session: i32) -> BTreeSet<i32> {
    ProcessState::all()
        .filter(|process| process.session == session)
        .map(|process| process.group)
        .collect()
}

/// Whether this process is in the group that leads its session. A shell that controls jobs gives each job another group.
/// `false` if `/proc` does not tell.
pub(crate) fn is_in_leading_group() -> bool {
    let stat = fs::read("/proc/self/stat").unwrap_or_default();
    // A group or session that began outside of this PID namespace has the number 0.
    ProcessState::parse(&stat).is_some_and(|own| own.group == own.session && own.group != 0)
}

/// Whether a group has processes, and all of them have ended. Reads `/proc`: `false` if the system has none, or does not
/// show the processes of the group.
pub(super) fn only_zombies_left(group: i32) -> bool {
    let mut has_zombies = false;
    for process in ProcessState::all().filter(|process| process.group == group) {
        if !process.is_zombie {
            return false;
        }
        has_zombies = true;
    }

    has_zombies
}

/// What `/proc/PID/stat` says of a process.
#[derive(Debug, PartialEq, Eq)]
struct ProcessState {
    group: i32,
    session: i32,
    is_zombie: bool,
}

impl ProcessState {
    /// Reads all processes that `/proc` shows, which are none if the system has no `/proc`.
    fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten();
        entries.flatten().filter_map(|entry| Self::read(&entry))
    }

    /// Reads an entry of `/proc`. `None` if the entry is no process, or if the process has vanished meanwhile.
    fn read(entry: &fs::DirEntry) -> Option<Self> {
        let is_process = entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit);
        if !is_process {
            return None;
        }

        let stat = fs::read(entry.path().join("stat")).ok()?;
        Self::parse(&stat)
    }

    fn parse(stat: &[u8]) -> Option<Self> {
        // The name comes before the last parenthesis, and may contain anything.
        let behind_name = memchr::memrchr(b')', stat)? + 1;
        let mut fields = str::from_utf8(&stat[behind_name..]).ok()?.split_ascii_whitespace();

        // In proc(5), these are the fields 3 (`state`), 5 (`pgrp`), 6 (`session`) and 20 (`num_threads`).
        let state = fields.next()?;
        let group = fields.nth(1)?.parse().ok()?;
        let session = fields.next()?.parse().ok()?;
        let threads: u32 = fields.nth(13)?.parse().ok()?;

        // The state is that of the first thread, which may end before others.
        let is_zombie = matches!(state, "Z" | "X") && threads <= 1;
        Some(Self { group, session, is_zombie })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_a_zombie_if_its_last_thread_has_ended() {
        let parse = |name: &str, state: &str, threads: u32| {
            let stat =
                format!("7 ({name}) {state} 1 42 6 0 -1 4 1 2 3 4 5 6 7 8 20 0 {threads} 0 9\n");
            ProcessState::parse(stat.as_bytes()).map(|process| (process.group, process.is_zombie))
        };
        assert_eq!(parse("cat", "Z", 1), Some((42, true)));
        assert_eq!(parse("a) Z 1 9 (b", "S", 1), Some((42, false)));
        assert_eq!(parse("cat", "Z", 2), Some((42, false)));
        assert_eq!(ProcessState::parse(b"7 (cat"), None);
    }
}
