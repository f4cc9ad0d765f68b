//! A watchdog process that terminates the commands of `dchan work` or `dchan serve` when its parent exits, even if the
//! parent is killed by SIGKILL.

use std::{
    collections::HashSet,
    io::{self, BufRead, Write},
    os::unix::process::CommandExt,
    pin::pin,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, anyhow};
use parking_lot::Mutex;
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
    stop::Stop,
};

/// The hidden command of `dchan` that the process runs.
pub(crate) const COMMAND_NAME: &str = "end-with-parent";

/// More than the watchdog process needs to end all commands.
const END_TIMEOUT: Duration = Duration::from_secs(8);

/// The watchdog process, and the pipe that tells it which commands are running. `None` once it ends them.
#[derive(Debug)]
pub(crate) struct Watchdog(Mutex<Option<Child>>);

impl Watchdog {
    /// Starts the watchdog process. Once this process has ended, it ends the commands that still run, and then itself.
    pub(crate) fn start() -> Result<Self, Failure> {
        let start = || {
            let mut watchdog = Command::new(std::env::current_exe()?);
            // Ctrl-C on a terminal sends SIGINT to the group of this process.
            watchdog.arg(COMMAND_NAME).process_group(0);
            watchdog
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
        };
        let started = start().context("cannot start the process that ends commands with this one");
        let watchdog = started.map_err(|error| Failure::new(Exit::Start, error))?;
        Ok(Self(Mutex::new(Some(watchdog))))
    }

    /// Does the work that starts commands. When that returns, or when this process is to stop at once, ends the
    /// commands that still run: afterwards the system may kill them together with this process, and they could not clean
    /// up.
    pub(crate) async fn outlast(
        &self,
        stop: &Stop,
        working: impl Future<Output = Result<Exit, Failure>>,
    ) -> Result<Exit, Failure> {
        let _delay = stop.delay_exit();
        // Not dropped before the commands have ended: another worker would get their jobs.
        let mut working = pin!(working);
        let done = tokio::select! {
            done = &mut working => done,
            () = stop.requested_at_once() => Ok(Exit::Interrupted),
        };
        self.end_commands().await;
        done
    }

    /// Ends the commands that still run: SIGTERM, and after 5 s SIGKILL. From now on, none can be [added](Self::add).
    async fn end_commands(&self) {
        let Some(mut watchdog) = self.0.lock().take() else {
            return;
        };
        drop(watchdog.stdin.take());
        let ending =
            async { wait_for_exit(&mut watchdog, &mut signal(SignalKind::child())?).await };
        match timeout(END_TIMEOUT, ending).await {
            Ok(Ok(_status)) => {}
            Ok(Err(error)) => warn!(target: TARGET, "commands may still run: {error}"),
            Err(_) => warn!(target: TARGET, "commands may still run"),
        }
    }

    /// Tells the watchdog that this group is running. Returns `false` if the commands are being ended: then the caller
    /// must end the group.
    pub(crate) fn add(&self, group: ProcessGroup) -> bool {
        self.write_number(group.number())
    }

    /// Tells the watchdog that the command of this group has ended, so that it no longer ends the group.
    pub(crate) fn remove(&self, group: ProcessGroup) {
        // Otherwise the watchdog is ending all groups.
        let _running = self.write_number(-group.number());
    }

    /// Writes the number of a group that is running, or the negative one of a group that has ended. Returns `false` if
    /// the commands are being ended.
    fn write_number(&self, number: i32) -> bool {
        let mut watchdog = self.0.lock();
        let Some(pipe) = watchdog.as_mut().and_then(|watchdog| watchdog.stdin.as_mut()) else {
            return false;
        };
        if let Err(error) = pipe.write_all(format!("{number}\n").as_bytes()) {
            warn!(target: TARGET, "commands may outlive this process if it is killed: {error}");
        }
        true
    }
}

/// Runs the watchdog process: reads from stdin which groups are running until its parent has ended, and then ends
/// them.
pub(crate) async fn run() -> Result<Exit, Failure> {
    // These signals may be sent to both processes, as by `killall`. This one must outlast the other.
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
    let ending: JoinSet<()> = running.into_iter().map(|group| group.terminate(|| {})).collect();
    ending.join_all().await;
    Ok(Exit::Done)
}

fn invalid_line(line: &str) -> Failure {
    Failure::new(Exit::Usage, anyhow!("expected the number of a group of processes, not {line:?}"))
}
