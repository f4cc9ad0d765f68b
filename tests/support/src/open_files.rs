//! The limit of open files, which all tests of an executable share.

use crate::not_tested;

/// Enough for a few tests with hundreds of sockets, beside the others. Linux has this hard limit by default.
const MANY_FILES: u64 = 4096;

/// Returns whether a test may open hundreds of files or sockets.
pub fn allows_many_files() -> bool {
    limit().is_none_or(|limit| limit >= MANY_FILES)
}

/// Returns whether a test with hundreds of files or sockets must be left out. If so, it says that.
pub fn left_out_for_few_files() -> bool {
    if allows_many_files() {
        return false;
    }
    not_tested(&format!("it needs a limit of {MANY_FILES} open files (`ulimit -Hn`)"));
    true
}

/// `None` is unlimited.
#[cfg(unix)]
fn limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

#[cfg(not(unix))]
fn limit() -> Option<u64> {
    None
}
