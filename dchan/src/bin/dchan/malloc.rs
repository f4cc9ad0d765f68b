//! Makes glibc return the memory of large jobs to the system.
//!
//! After a large block is freed, glibc serves blocks of that size from its heaps, and keeps them. A fixed threshold
//! prevents that. glibc also has a heap for each thread, and none can use what another has freed, so a founder would exceed
//! its memory after a drain and a refill. Without unsafe code, only the environment at the start of a process can change
//! either.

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

/// Replaces the process by itself with the variables set. Returns if the user has set a threshold, or if that fails.
pub(crate) fn restart_with_fixed_threshold() {
    let is_tuned = env::var("GLIBC_TUNABLES").is_ok_and(|all| all.contains("mmap_threshold"));
    if is_tuned || env::var_os(VARIABLE).is_some() {
        return;
    }
    let mut args = env::args_os();
    let error = match env::current_exe() {
        Ok(program) => Command::new(program)
            .arg0(args.next().unwrap_or_default())
            .args(args)
            .env(VARIABLE, THRESHOLD)
            .env(PAD_VARIABLE, env::var_os(PAD_VARIABLE).unwrap_or(PAD.into()))
            .env(HEAPS_VARIABLE, env::var_os(HEAPS_VARIABLE).unwrap_or("1".into()))
            .exec(),
        Err(error) => error,
    };
    debug!(target: TARGET, %error, "cannot set {VARIABLE}, so this process may keep freed memory");
}
