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
    process::{ExitCode, id},
    time::Duration,
};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, setsid, wait};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use crate::{
    own_program::OwnProgram,
    stop::handles_hangup,
    subprocess::{ProcessGroup, is_in_leading_group},
};

/// The hidden subcommand with which the init process starts its child. The id of the init process and the arguments of
/// `dchan` follow it.
const IN_NEW_SESSION: &str = "in-new-session";
/// Longer than the commands of `dchan work` and `dchan serve` need to end after their `dchan` process was killed.
const END_TIMEOUT: Duration = Duration::from_secs(8);
/// A shell reports a process that a signal has ended with this number plus that of the signal.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Returns whether this process must call [`run`] instead of running the command: as the init process, or as its child
/// that has yet to enter the new session.
pub(crate) fn is_needed() -> bool {
    let args: Vec<OsString> = env::args_os().skip(1).collect();
    let is_new_child = args.first().is_some_and(|arg| arg == IN_NEW_SESSION);
    let subcommand = args.iter().find(|arg| !arg.as_encoded_bytes().starts_with(b"-"));
    let runs_commands = subcommand.is_some_and(|name| name == "work" || name == "serve");

    id() == 1 || is_new_child || (runs_commands && has_terminal())
}

/// Runs this program in a new session, with the same arguments. Until that has ended, reaps all other processes that
/// end, and passes on SIGINT, SIGTERM, SIGHUP and SIGTSTP. Returns the exit code.
pub(crate) fn run() -> io::Result<ExitCode> {
    let args: Vec<OsString> = env::args_os().skip(1).collect();

    // The child comes here first, and then executes `dchan` again without the hidden subcommand.
    if args.first().is_some_and(|arg| arg == IN_NEW_SESSION) {
        let [_, init_id, args @ ..] = &args[..] else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        enter_session(init_id)?;

        // `exec` returns only with an error.
        return Err(OwnProgram::find()?.command().args(args).exec());
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(supervise(&args))
}

/// Returns whether this process has a controlling terminal. It is always `false` on other systems than Linux, because
/// they cannot make the child end together with the init process.
fn has_terminal() -> bool {
    cfg!(target_os = "linux") && File::open("/dev/tty").is_ok()
}

/// Runs `dchan` with these arguments as a child, forwards signals to it, and reaps processes until the child has ended.
async fn supervise(args: &[OsString]) -> io::Result<ExitCode> {
    // The handlers are installed before the child starts, so that its end cannot be missed.
    let mut child_ended = signal(SignalKind::child())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Ctrl-Z sends SIGTSTP.
    let mut suspend = signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?;
    let mut hang_up = if handles_hangup() {
        Some(signal(SignalKind::hangup())?)
    } else {
        None
    };

    let process = OwnProgram::find()?
        .command()
        .arg(IN_NEW_SESSION)
        .arg(id().to_string())
        .args(args)
        .spawn()?;
    let child = Pid::from_child(&process);

    loop {
        let to_forward = tokio::select! {
            _ = child_ended.recv() => None,
            _ = terminate.recv() => Some(Signal::TERM),
            _ = interrupt.recv() => Some(Signal::INT),
            Some(()) = async { hang_up.as_mut()?.recv().await } => Some(Signal::HUP),
            _ = suspend.recv() => {
                suspend_with(child)?;
                None
            }
        };
        if let Some(signal) = to_forward {
            kill_process(child, signal)?;
        }

        // One SIGCHLD can stand for several processes. All but the child are orphans, which only need to be reaped.
        while let Some((ended, status)) = wait(WaitOptions::NOHANG)? {
            if ended != child {
                continue;
            }
            if status.signaled() {
                // The end of a container's first process kills all others at once. The commands of the killed child get
                // time to clean up before that.
                let _late = timeout(END_TIMEOUT, reap_all(child_ended)).await;
            }
            return Ok(exit_code(status));
        }
    }
}

/// Stops the child, its commands and this process, so that to the shell they behave as one job. Returns when the shell has
/// continued them.
fn suspend_with(child: Pid) -> io::Result<()> {
    // No shell would continue them. The kernel ignores Ctrl-Z for other programs then, too.
    if is_in_leading_group() {
        return Ok(());
    }

    // The child stops first, so that it starts no further command.
    kill_process(child, Signal::STOP)?;
    ProcessGroup::signal_session(child, Signal::STOP);

    kill_process(getpid(), Signal::STOP)?;

    ProcessGroup::signal_session(child, Signal::CONT);
    Ok(kill_process(child, Signal::CONT)?)
}

/// Waits until no child is left.
async fn reap_all(mut child_ended: tokio::signal::unix::Signal) {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_reaped)) => {}
            // Some children are still running.
            Ok(None) => {
                child_ended.recv().await;
            }
            // `wait` fails when there is no child.
            Err(_) => return,
        }
    }
}

/// Makes this process the leader of a new session, which has no terminal, and ties its life to the init process `init_id`.
fn enter_session(init_id: &OsStr) -> io::Result<()> {
    setsid()?;
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;

    // If the init process has ended before the signal was set, that signal never comes.
    if init_id != parent_id().to_string().as_str() {
        return Err(io::Error::other("the process that has started this one has ended"));
    }
    Ok(())
}

/// The exit code of a process or, as in a shell, 128 plus the number of the signal that has ended it.
fn exit_code(status: WaitStatus) -> ExitCode {
    let signal = status.terminating_signal().map(|signal| SIGNAL_EXIT_BASE + signal);
    let code = status.exit_status().or(signal).and_then(|code| u8::try_from(code).ok());
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}
