//! Stops a command after a signal or its `--timeout`: first gracefully, and at once if the user insists.

use std::time::Duration;

use anyhow::anyhow;
use jiff::fmt::friendly::SpanPrinter;
use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::info;

use crate::{
    exit::{Exit, Failure},
    log::TARGET,
};

/// How long a command may take to stop gracefully after its `--timeout`.
const GRACE: Duration = Duration::from_secs(3);

/// A SIGTERM so soon after a SIGHUP is no second signal. A shell whose terminal closes sends both to a suspended job.
#[cfg(unix)]
const HANG_UP_DURATION: Duration = Duration::from_secs(1);

/// The error of a command that is stopped while it may be changing the cluster.
pub(crate) const STOPPED_WITHOUT_ANSWER: &str =
    "stopped before the answer came: a change may still take effect";

/// Tells a command when to stop gracefully, and when at once. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop {
    /// Cancelled when the command is to stop gracefully.
    requested: CancellationToken,
    /// Cancelled by the second signal, just before the process exits.
    at_once: CancellationToken,
    /// Cancelled if the stop was requested because the command cannot go on.
    given_up: CancellationToken,
    /// The tokens of [`delay_exit`](Self::delay_exit), which the process waits for after the second signal.
    delays: TaskTracker,
}

impl Stop {
    /// Handles signals from now on. The first SIGINT, SIGTERM or SIGHUP requests a stop; under `nohup`, SIGHUP stays
    /// ignored. A second SIGINT or SIGTERM ends the process at once, or as soon as nothing [delays](Self::delay_exit)
    /// that, and a third one does not wait. A second SIGHUP does nothing, as a terminal that closes may send two.
    /// For the same reason, a SIGTERM just after a SIGHUP does not count.
    pub(crate) fn on_signals() -> std::io::Result<Self> {
        let mut signals = Signals::new()?;
        let stop = Self::default();

        let Self { requested, at_once, delays, .. } = stop.clone();
        tokio::spawn(async move {
            signals.wait_for_first().await;
            info!(target: TARGET, "stopping; once more to stop at once");
            requested.cancel();

            signals.wait_for_next().await;
            at_once.cancel();

            // A tracker's `wait` returns only after it is closed. A third signal cuts the wait short.
            delays.close();
            tokio::select! {
                () = delays.wait() => {}
                () = signals.wait_for_next() => {}
            }
            std::process::exit(Exit::Interrupted as i32);
        });

        Ok(stop)
    }

    /// Stops the command as a signal would, but lets it end with [`Exit::Broken`].
    pub(crate) fn give_up(&self) {
        self.given_up.cancel();
        self.requested.cancel();
    }

    /// Returns whether [`give_up`](Self::give_up) was called.
    pub(crate) fn has_given_up(&self) -> bool {
        self.given_up.is_cancelled()
    }

    /// Waits until a stop is requested.
    pub(crate) async fn requested(&self) {
        self.requested.cancelled().await;
    }

    /// Waits until the process is to end at once.
    #[cfg(unix)]
    pub(crate) async fn requested_at_once(&self) {
        self.at_once.cancelled().await;
    }

    /// Keeps the process from ending at once, until the result is dropped.
    pub(crate) fn delay_exit(&self) -> tokio_util::task::task_tracker::TaskTrackerToken {
        self.delays.token()
    }

    /// Runs a command, and stops it as a signal would if it has not ended after `time`.
    pub(crate) async fn within(
        &self,
        time: Duration,
        command: impl Future<Output = Result<Exit, Failure>>,
    ) -> Result<Exit, Failure> {
        let mut command = Box::pin(command);
        if let Ok(ended) = timeout(time, &mut command).await {
            return ended;
        }

        // The command gets some time to stop gracefully. Its own error is added, unless that only says that it was
        // stopped.
        self.requested.cancel();
        let cause = match timeout(GRACE, command).await {
            Ok(Err(failure)) if failure.exit != Exit::Interrupted => {
                format!(": {:#}", failure.error)
            }
            _ => String::new(),
        };

        let time = SpanPrinter::new().unsigned_duration_to_string(&time);
        let error = anyhow!(
            "--timeout: not done after {time}, and what was begun may still take effect{cause}"
        );
        Err(Failure::new(Exit::NoAnswer, error))
    }

    /// Waits for a step of the command's start. Fails with [`Exit::Interrupted`] if a stop is requested first.
    pub(crate) async fn unless_stopped<T>(
        &self,
        starting: impl IntoFuture<Output = T>,
    ) -> Result<T, Failure> {
        self.interrupt(starting, "stopped before it was ready").await
    }

    /// Waits for `work`. If a stop is requested first, drops `work`, and fails with [`Exit::Interrupted`] and this
    /// message.
    pub(crate) async fn interrupt<T>(
        &self,
        work: impl IntoFuture<Output = T>,
        message: &'static str,
    ) -> Result<T, Failure> {
        tokio::select! {
            done = work.into_future() => Ok(done),
            () = self.requested() => Err(Failure::new(Exit::Interrupted, anyhow!(message))),
        }
    }
}

/// The signals that stop a command.
#[cfg(unix)]
struct Signals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    /// `None` if SIGHUP stays ignored.
    hang_up: Option<tokio::signal::unix::Signal>,
    /// When the first signal has arrived, if it was SIGHUP.
    hung_up_at: Option<tokio::time::Instant>,
}

#[cfg(unix)]
impl Signals {
    /// Handles the signals from now on, instead of letting them end the process.
    fn new() -> std::io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};

        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        let hang_up = if handles_hangup() {
            Some(signal(SignalKind::hangup())?)
        } else {
            None
        };
        Ok(Self { interrupt, terminate, hang_up, hung_up_at: None })
    }

    /// Waits for any of the signals.
    async fn wait_for_first(&mut self) {
        let hung_up = async {
            match &mut self.hang_up {
                Some(hang_up) => _ = hang_up.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            () = hung_up => self.hung_up_at = Some(tokio::time::Instant::now()),
        }
    }

    /// Waits for SIGINT, or for a SIGTERM that does not [belong to a SIGHUP](HANG_UP_DURATION).
    async fn wait_for_next(&mut self) {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => return,
                _ = self.terminate.recv() => {}
            }

            let belongs_to_hang_up =
                self.hung_up_at.take().is_some_and(|at| at.elapsed() < HANG_UP_DURATION);
            if !belongs_to_hang_up {
                return;
            }
        }
    }
}

/// Returns whether to handle SIGHUP. A handler would undo `nohup`, so the answer is `false` if the process ignores the
/// signal, or if that cannot be found out.
#[cfg(unix)]
pub(crate) fn handles_hangup() -> bool {
    use procfs_core::{FromRead, process::Status};

    // The lowest bit stands for signal 1.
    const HANGUP_BIT: u64 = 1;

    match Status::from_file("/proc/self/status") {
        Ok(status) => status.sigign & HANGUP_BIT == 0,
        Err(_) => dies_of_hangup(std::process::Command::new("/bin/sh")),
    }
}

/// Returns whether a shell dies of a SIGHUP that it sends to itself.
///
/// Systems without `/proc`, such as macOS, reveal only to unsafe code whether a signal is ignored. A child inherits
/// ignored signals, so its fate gives the answer.
#[cfg(unix)]
fn dies_of_hangup(mut shell: std::process::Command) -> bool {
    use std::{os::unix::process::ExitStatusExt, process::Stdio};

    shell.args(["-c", "kill -s HUP $$"]).env_clear();
    let ended = shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
    ended.is_ok_and(|status| status.signal() == Some(rustix::process::Signal::HUP.as_raw()))
}

/// The events of the console that stop a command.
#[cfg(windows)]
struct Signals {
    interrupt: tokio::signal::windows::CtrlC,
    /// This is how a supervisor stops one process of a console.
    ctrl_break: tokio::signal::windows::CtrlBreak,
    /// After this event and the next, Windows ends the process within a few seconds.
    close: tokio::signal::windows::CtrlClose,
    shutdown: tokio::signal::windows::CtrlShutdown,
}

#[cfg(windows)]
impl Signals {
    /// Handles the events from now on, instead of letting them end the process.
    fn new() -> std::io::Result<Self> {
        use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};

        Ok(Self {
            interrupt: ctrl_c()?,
            ctrl_break: ctrl_break()?,
            close: ctrl_close()?,
            shutdown: ctrl_shutdown()?,
        })
    }

    /// Waits for any of the events.
    async fn wait_for_first(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.ctrl_break.recv() => {}
            _ = self.close.recv() => {}
            _ = self.shutdown.recv() => {}
        }
    }

    /// Waits for Ctrl-C or Ctrl-Break.
    async fn wait_for_next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.ctrl_break.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stop_ends_the_wait_for_a_step_of_starting() {
        let stop = Stop::default();
        assert_eq!(stop.unless_stopped(async { 1 }).await.unwrap(), 1);
        let (stopped, ()) =
            tokio::join!(stop.unless_stopped(std::future::pending::<()>()), async {
                stop.requested.cancel()
            });
        assert_eq!(stopped.unwrap_err().exit, Exit::Interrupted);
    }

    #[cfg(unix)]
    #[test]
    fn a_shell_shows_whether_hangups_are_ignored() {
        use std::process::Command;

        assert_eq!(dies_of_hangup(Command::new("/bin/sh")), handles_hangup());
        let mut ignoring = Command::new("/bin/sh");
        ignoring.args(["-c", "trap '' HUP && exec /bin/sh \"$@\"", "sh"]);
        assert!(!dies_of_hangup(ignoring));
    }
}
