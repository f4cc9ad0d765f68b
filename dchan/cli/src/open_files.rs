//! Raises the soft limit of open files (`RLIMIT_NOFILE`), which is often 1,024 for the sake of programs that use `select`.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::debug;

use crate::{args::Command, log::TARGET};

/// A limit that macOS accepts even if it refuses the hard limit (`OPEN_MAX`).
const PORTABLE_LIMIT: u64 = 10_240;
/// The files that `work` and `serve` need for their node.
const FILES_PER_NODE: u64 = 256;
/// The files that `work` and `serve` need for each running command: its stdin, stdout and stderr.
const FILES_PER_COMMAND: u64 = 3;

/// Raises the soft limit to the hard limit. `work` and `serve` raise it only as far as `--at-once` requires, because
/// the commands that they run inherit it.
pub(crate) fn raise_limit(command: &Command) {
    let for_commands = |at_once| FILES_PER_NODE + FILES_PER_COMMAND * u64::from(at_once);
    let wanted = match command {
        Command::Work(args) => for_commands(args.at_once),
        Command::Serve(args) => for_commands(args.at_once),
        _ => u64::MAX,
    };

    // `None` is unlimited.
    let Rlimit { current: Some(current), maximum } = getrlimit(Resource::Nofile) else {
        return;
    };

    // If the system refuses the wanted limit, the portable one is tried.
    let wanted = wanted.min(maximum.unwrap_or(u64::MAX));
    for limit in [wanted, wanted.min(PORTABLE_LIMIT)] {
        if limit <= current {
            return;
        }
        match setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum }) {
            Ok(()) => return,
            Err(error) => {
                debug!(target: TARGET, limit, %error, "cannot raise the limit of open files")
            }
        }
    }
}
