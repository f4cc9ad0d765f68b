//! Raises the soft limit of open files (`RLIMIT_NOFILE`), which is often 1,024 for the sake of programs that use `select`.

use tracing::debug;

use crate::{args::Command, log::TARGET};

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

    if let Err(error) = rlimit::increase_nofile_limit(wanted) {
        debug!(target: TARGET, %error, "cannot raise the limit of open files");
    }
}
