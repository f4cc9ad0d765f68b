//! A watchdog process that terminates the commands of `dchan work` or `dchan serve` when its parent exits, even if the
//! parent is killed by SIGKILL.
//!
//! The parent writes a line to the watchdog's stdin for each change: the id of a process group that has started, or the
//! negated id of one that has ended. When that pipe closes, the watchdog terminates the groups that are left.

use std::{
    collections::HashSet,
    io::{self, BufRead, Write},
    os::unix::process::CommandExt,
    pin::pin,
    process::{Child, Stdio},
    time::Duration,
};

use anyhow::{Context, anyhow};
use parking_lot::RwLock;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::timeout,
};
use tracing::warn;

use super::{process_group::ProcessGroup, runner::wait_for_exit};
use crate::{
    exit::{Exit, Failure},
    log::TARGET,
    own_program::OwnProgram,
    stop::Stop,
};

/// The hidden command of `dchan` that the process runs.
pub(crate) const COMMAND_NAME: &str = "end-with-parent";

/// How long to wait for the watchdog process to end all commands. It is longer than [`ProcessGroup::terminate`] takes.
const END_TIMEOUT: Duration = Duration::from_secs(8);

/// How long the outcomes of commands that a second signal has ended may delay the exit.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_millis(500);

/// The watchdog process, and the pipe that tells it which commands are running. `None` once it ends them.
#[derive(Debug)]
pub(crate) struct Watchdog(RwLock<Option<Child>>);

impl Watchdog {
    /// Starts the watchdog process. Once this process has ended, it ends the commands that still run, and then itself.
    pub(crate) fn start() -> Result<Self, Failure> {
        let watchdog = spawn_watchdog()
            .context("cannot start the process that ends commands with this one")
            .map_err(|error| Failure::new(Exit::Start, error))?;
        Ok(Self(RwLock::new(Some(watchdog))))
    }

    /// Runs `working`, which starts commands. When it returns, or when this process is to stop at once, ends the commands
    /// that still run, and waits for them.
    ///
    /// That cannot be left until after the exit: a container or systemd may then kill the commands at once, without time to
    /// clean up.
    pub(crate) async fn end_commands_after(
        &self,
        stop: &Stop,
        working: impl Future<Output = Result<Exit, Failure>>,
    ) -> Result<Exit, Failure> {
        let _delay = stop.delay_exit();

        // `working` is kept until the commands have ended. Dropping it would let another worker get their jobs.
        let mut working = pin!(working);
        let done = tokio::select! {
            done = &mut working => Some(done),
            () = stop.requested_at_once() => None,
        };
        self.end_commands().await;

        if let Some(done) = done {
            return done;
        }
        // The jobs of these commands get their outcomes. The exit code tells of the signal, whatever else has happened.
        let _ended = timeout(SETTLE_TIMEOUT, working).await;
        Ok(Exit::Interrupted)
    }

    /// Ends the commands that still run: SIGTERM, and after 5 s SIGKILL. From now on, none can be [started](Self::watch).
    async fn end_commands(&self) {
        let Some(mut watchdog) = self.0.write().take() else {
            return;
        };

        // The end of its stdin makes the watchdog end all commands, and then exit.
        drop(watchdog.stdin.take());

        let ending = async {
            let mut child_exits = signal(SignalKind::child())?;
            wait_for_exit(&mut watchdog, &mut child_exits).await
        };
        match timeout(END_TIMEOUT, ending).await {
            Ok(Ok(_status)) => {}
            Ok(Err(error)) => warn!(target: TARGET, "commands may still run: {error}"),
            Err(_) => warn!(target: TARGET, "commands may still run"),
        }
    }

    /// Whether the commands have been told to end, or are about to be.
    pub(crate) fn is_ending_commands(&self) -> bool {
        self.0.read().is_none()
    }

    /// Starts a command with `spawn`, and tells the watchdog of its group. Returns `None`, and starts nothing, if the
    /// commands are being ended.
    pub(crate) fn watch<T>(
        &self,
        spawn: impl FnOnce() -> io::Result<T>,
        group_of: impl FnOnce(&T) -> ProcessGroup,
    ) -> io::Result<Option<T>> {
        // The lock keeps this process from ending its commands while the watchdog does not know the new one.
        let watchdog = self.0.read();
        let Some(watchdog) = &*watchdog else {
            return Ok(None);
        };

        let child = spawn()?;
        write_number(watchdog, group_of(&child).number());
        Ok(Some(child))
    }

    /// Tells the watchdog that the command of this group has ended, so that it leaves the group alone.
    pub(crate) fn remove(&self, group: ProcessGroup) {
        // If the watchdog is ending all groups already, there is nothing to tell it.
        if let Some(watchdog) = &*self.0.read() {
            write_number(watchdog, -group.number());
        }
    }
}

/// Writes the number of a group that is running, or the negative one of a group that has ended.
fn write_number(watchdog: &Child, number: i32) {
    let Some(mut pipe) = watchdog.stdin.as_ref() else {
        return;
    };

    // A pipe takes so few bytes in one piece, so the lines of several threads do not mix.
    let line = format!("{number}\n");
    if let Err(error) = pipe.write_all(line.as_bytes()) {
        warn!(target: TARGET, "commands may outlive this process if it is killed: {error}");
    }
}

/// Starts this program again, as the watchdog process.
fn spawn_watchdog() -> io::Result<Child> {
    OwnProgram::find()?
        .command()
        .arg(COMMAND_NAME)
        // Ctrl-C on a terminal sends SIGINT to the group of this process, so the watchdog gets a group of its own.
        .process_group(0)
        .stdin(Stdio::piped())
        // The watchdog must not hold the output of this process open, and an empty root has no `/dev/null`.
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
}

/// Runs the watchdog process: reads from stdin which groups are running until its parent has ended, and then ends
/// them.
pub(crate) async fn run() -> Result<Exit, Failure> {
    // These signals may be sent to both processes, as by `killall`. The watchdog must outlive its parent, so it installs
    // handlers that do nothing.
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let ignored: io::Result<Vec<_>> = kinds.into_iter().map(signal).collect();
    let _ignored = ignored.map_err(|error| Failure::new(Exit::Start, error))?;

    let mut running = HashSet::new();
    // Blocking reads are fine, as nothing else runs in this process.
    for line in io::stdin().lock().lines() {
        let line = line.map_err(|error| Failure::new(Exit::Broken, error))?;
        let number: i32 = line.parse().map_err(|_| invalid_line(&line))?;
        let group = ProcessGroup::from_number(number.saturating_abs())
            .ok_or_else(|| invalid_line(&line))?;
        if number > 0 {
            running.insert(group);
        } else {
            running.remove(&group);
        }
    }

    // The groups are ended in parallel. They are no children of this process, so it has nothing to reap.
    let ending: JoinSet<()> = running.into_iter().map(|group| group.terminate(|| {})).collect();
    ending.join_all().await;
    Ok(Exit::Done)
}

fn invalid_line(line: &str) -> Failure {
    Failure::new(Exit::Usage, anyhow!("expected the number of a group of processes, not {line:?}"))
}
