//! Makes glibc return the memory of large jobs to the system.
//!
//! Two habits of glibc keep that memory. After a large block is freed, glibc raises its `mmap` threshold, so that later
//! blocks of that size come from its heaps and stay there. It also has a heap (an arena) for each thread, and no thread can
//! use what another has freed, so a founder would exceed its memory after a drain and a refill.
//!
//! A fixed threshold and a single heap prevent both. Without unsafe code, these can be set only through the environment
//! with which a process starts.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    env,
    ffi::{CString, OsString},
    io,
    os::unix::ffi::OsStringExt,
};

use tracing::debug;

use crate::{log::TARGET, own_program::OwnProgram};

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

    let Err(error) = restart();
    debug!(target: TARGET, %error, "cannot set {VARIABLE}, so this process may keep freed memory");
}

fn restart() -> io::Result<Infallible> {
    let program = OwnProgram::find()?;
    let mut args: Vec<OsString> = env::args_os().collect();
    args.splice(1..1, program.loader_args);

    let mut variables: BTreeMap<OsString, OsString> = env::vars_os().collect();
    variables.insert(VARIABLE.into(), THRESHOLD.into());
    variables.entry(PAD_VARIABLE.into()).or_insert(PAD.into());
    variables.entry(HEAPS_VARIABLE.into()).or_insert(HEAPS.into());

    let mut assignments = Vec::new();
    for (mut assignment, value) in variables {
        assignment.push("=");
        assignment.push(value);
        assignments.push(assignment);
    }

    // If the kernel cannot run the file, as under an emulator, this fails. `Command::exec` would hand the file to a shell
    // instead, which would end the process.
    let executable = CString::new(program.executable.into_os_string().into_vec())?;
    nix::unistd::execve(&executable, &c_strings(args)?, &c_strings(assignments)?)
        .map_err(io::Error::from)
}

fn c_strings(texts: Vec<OsString>) -> io::Result<Vec<CString>> {
    texts.into_iter().map(|text| Ok(CString::new(text.into_vec())?)).collect()
}
