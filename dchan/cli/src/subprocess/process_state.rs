//! Reads the state of processes from `/proc`.
//!
//! A *zombie* has exited, but has not been reaped. The kernel still counts it as a member of its process group. A parent
//! that never reaps, such as an application that is PID 1 of its container, keeps zombies forever.

use std::{collections::BTreeSet, fs};

use procfs_core::{FromRead, process::Stat};

/// Returns the process groups of a session. There are none if the system has no `/proc`.
pub(super) fn groups_of_session(session: i32) -> BTreeSet<i32> {
    processes()
        .filter(|process| process.session == session)
        .map(|process| process.pgrp)
        .collect()
}

/// Whether this process is in the group that leads its session. A shell that controls jobs gives each job another group.
/// `false` if `/proc` does not tell.
pub(crate) fn is_in_leading_group() -> bool {
    // A group or session that began outside of this PID namespace has the number 0.
    Stat::from_file("/proc/self/stat").is_ok_and(|own| own.pgrp == own.session && own.pgrp != 0)
}

/// Whether a group has processes, and all of them have ended. Reads `/proc`: `false` if the system has none, or does not
/// show the processes of the group.
pub(super) fn only_zombies_left(group: i32) -> bool {
    let mut has_zombies = false;
    for process in processes().filter(|process| process.pgrp == group) {
        if !is_zombie(&process) {
            return false;
        }
        has_zombies = true;
    }

    has_zombies
}

/// Reads all processes that `/proc` shows, which are none if the system has no `/proc`.
fn processes() -> impl Iterator<Item = Stat> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit))
        // A process may have vanished meanwhile.
        .filter_map(|entry| Stat::from_file(entry.path().join("stat")).ok())
}

fn is_zombie(process: &Stat) -> bool {
    // The state is that of the first thread, which may end before others.
    matches!(process.state, 'Z' | 'X') && process.num_threads <= 1
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_a_zombie_if_its_last_thread_has_ended() {
        let own = processes().find(|process| process.pid.cast_unsigned() == std::process::id());
        let mut process = own.unwrap();
        for (state, threads, expected) in [('Z', 1, true), ('S', 1, false), ('Z', 2, false)] {
            process.state = state;
            process.num_threads = threads;
            assert_eq!(is_zombie(&process), expected, "{state} {threads}");
        }
    }
}
