//! A minimal init process that runs the real `dchan` process as a child, in a new session. It is needed in two cases:
//!
//! - As PID 1 of a container, `dchan` inherits all orphaned processes. Unless it reaps them, zombies accumulate until
//!   no process can be started.
//! - On a terminal, the commands of `dchan work` and `dchan serve` run in background process groups, which the kernel
//!   suspends indefinitely if they read from the terminal. In a session without a controlling terminal, such a command
//!   either does without it or fails immediately.
//!
//! The terminal sends its signals only to the init process, which forwards them.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::unix::process::{CommandExt, parent_id},
    process::{Command, ExitCode, id},
    time::Duration,
};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, setsid, wait};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use crate::stop::handles_hangup;

/// The hidden command that begins a session. Behind it are the id of the process in front, and the arguments of `dchan`.
const IN_NEW_SESSION: &str = "in-new-session";
/// More than the commands of `dchan work` and `dchan serve` take to end after these were killed.
const END_TIMEOUT: Duration = Duration::from_secs(8);

/// Whether this process is to run `dchan` in a new session, instead of running it itself.
pub(crate) fn is_needed() -> bool {
    let args: Vec<OsString> = env::args_os().skip(1).collect();
    let command = args.iter().find(|arg| !arg.as_encoded_bytes().starts_with(b"-"));
    id() == 1
        || args.first().is_some_and(|arg| arg == IN_NEW_SESSION)
        || (command.is_some_and(|name| name == "work" || name == "serve") && has_terminal())
}

/// Runs this program in a new session, with the same arguments. Until that has ended, reaps all other processes that
/// end, and passes on SIGINT, SIGTERM, SIGHUP and SIGTSTP. Returns the exit code.
pub(crate) fn run() -> io::Result<ExitCode> {
    let args: Vec<OsString> = env::args_os().skip(1).collect();
    if args.first().is_some_and(|arg| arg == IN_NEW_SESSION) {
        let [_, front, args @ ..] = &args[..] else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        return Err(enter_session(front, args));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run_behind(&args))
}

/// Whether this process belongs to a terminal. Only Linux ends a process together with the one in front of it, so that no
/// other system runs commands behind one.
fn has_terminal() -> bool {
    cfg!(target_os = "linux") && File::open("/dev/tty").is_ok()
}

/// Runs `dchan` with these arguments behind this process.
async fn run_behind(args: &[OsString]) -> io::Result<ExitCode> {
    let mut child_ended = signal(SignalKind::child())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Ctrl-Z
    let mut suspend = signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?;
    let mut hang_up = handles_hangup().then(|| signal(SignalKind::hangup())).transpose()?;
    let mut child = Command::new(env::current_exe()?);
    let child = child.arg(IN_NEW_SESSION).arg(id().to_string()).args(args).spawn()?;
    let child = Pid::from_child(&child);
    loop {
        let passed_on = tokio::select! {
            _ = child_ended.recv() => None,
            _ = terminate.recv() => Some(Signal::TERM),
            _ = interrupt.recv() => Some(Signal::INT),
            Some(()) = async { hang_up.as_mut()?.recv().await } => Some(Signal::HUP),
            _ = suspend.recv() => {
                kill_process(child, Signal::STOP)?;
                // Returns when this process goes on.
                kill_process(getpid(), Signal::STOP)?;
                Some(Signal::CONT)
            }
        };
        if let Some(signal) = passed_on {
            kill_process(child, signal)?;
        }
        while let Some((ended, status)) = wait(WaitOptions::NOHANG)? {
            if ended != child {
                continue;
            }
            if status.signaled() {
                // The end of a container's first process ends all others at once, and commands could not clean up.
                let _late = timeout(END_TIMEOUT, reap_all(child_ended)).await;
            }
            return Ok(exit_code(status));
        }
    }
}

/// Waits until no child is left.
async fn reap_all(mut child_ended: tokio::signal::unix::Signal) {
    while let Ok(ended) = wait(WaitOptions::NOHANG) {
        if ended.is_none() {
            child_ended.recv().await;
        }
    }
}

/// Makes this process the leader of a new session, which has no terminal, and runs `dchan` in it. `front`: the id of the
/// process in front, whose end is to be the end of this one. Returns only if that fails.
fn enter_session(front: &OsStr, args: &[OsString]) -> io::Error {
    let enter = || {
        setsid()?;
        #[cfg(target_os = "linux")]
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // It may have ended before.
        if front != parent_id().to_string().as_str() {
            return Err(io::Error::other("the process that has started this one has ended"));
        }
        env::current_exe()
    };
    enter().map_or_else(|error| error, |program| Command::new(program).args(args).exec())
}

/// The exit code of a process or, as in a shell, 128 plus the number of the signal that has ended it.
fn exit_code(status: WaitStatus) -> ExitCode {
    let signal = status.terminating_signal().map(|signal| 128 + signal);
    let code = status.exit_status().or(signal).and_then(|code| u8::try_from(code).ok());
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}
