//! Makes glibc return the memory of large jobs to the system.
//!
//! Two habits of glibc keep that memory. After a large block is freed, glibc raises its `mmap` threshold, so that later
//! blocks of that size come from its heaps and stay there. It also has a heap (an arena) for each thread, and no thread can
//! use what another has freed, so a founder would exceed its memory after a drain and a refill.
//!
//! A fixed threshold and a single heap prevent both. Without unsafe code, these can be set only through the environment
//! with which a process starts.

use std::{env, os::unix::process::CommandExt, process::Command};

use tracing::debug;

use crate::log::TARGET;

const VARIABLE: &str = "MALLOC_MMAP_THRESHOLD_";
/// The threshold with which glibc begins, in bytes.
const THRESHOLD: &str = "131072";

const PAD_VARIABLE: &str = "MALLOC_TOP_PAD_";
/// The free bytes that a heap keeps at its end. Without them, each batch of jobs would fault in fresh pages.
const PAD: &str = "16777216";

const HEAPS_VARIABLE: &str = "MALLOC_ARENA_MAX";
/// The number of heaps, which all threads share.
const HEAPS: &str = "1";

/// Executes this program again in the same process, with the variables set. Returns only if a threshold is set already,
/// or if the restart fails.
pub(crate) fn restart_with_fixed_threshold() {
    // The restarted process finds the variable too, so it does not restart again.
    let is_tuned = env::var("GLIBC_TUNABLES").is_ok_and(|all| all.contains("mmap_threshold"));
    if is_tuned || env::var_os(VARIABLE).is_some() {
        return;
    }

    // `exec` returns only with an error.
    let mut args = env::args_os();
    let error = match env::current_exe() {
        Ok(program) => Command::new(program)
            .arg0(args.next().unwrap_or_default())
            .args(args)
            .env(VARIABLE, THRESHOLD)
            .env(PAD_VARIABLE, env::var_os(PAD_VARIABLE).unwrap_or(PAD.into()))
            .env(HEAPS_VARIABLE, env::var_os(HEAPS_VARIABLE).unwrap_or(HEAPS.into()))
            .exec(),
        Err(error) => error,
    };
    debug!(target: TARGET, %error, "cannot set {VARIABLE}, so this process may keep freed memory");
}
