//! Runs a command for one job: starts it, gives it the job, and turns its end into an [`Outcome`].
//!
//! The *command* is the user's program, and the *job* is its input, which may also be the request of a call. The
//! *reason* of a failure is the text that its sender or caller gets. A *resident* command (`--keep-running`) is run by
//! the module `resident` instead, and only that has the outcomes `Snoozed`, `Interrupted` and `Unread`.

use std::{
    future::pending,
    io::{self, IsTerminal},
    os::fd::OwnedFd,
    pin::pin,
    process::{Child, ChildStdin, Command, ExitStatus, Stdio},
    time::Duration,
};

use anyhow::anyhow;
use bytes::Bytes;
use tokio::{
    io::AsyncWriteExt,
    net::unix::pipe,
    signal::unix::{Signal, SignalKind, signal},
    time::sleep,
};

use super::{
    answer_check::{AnswerCheck, CheckedStdout, Finding, find_in_output},
    command::JobCommand,
    output::{CapturedStdout, ForwardedStderr, ReadStdout},
    process_group::ProcessGroup,
    shortage::Shortage,
    stdout_lines::StdoutLines,
    watchdog::Watchdog,
};
use crate::{
    exit::{Exit, Failure},
    item_buffer::ItemWriter,
};

/// How many bytes of a reason [`dchan::Job::fail`] keeps. It drops the end, where the last line of stderr is.
pub(crate) const MAX_JOB_REASON: usize = 1000;

/// How long a blocked stdout may delay the failure of a command whose output this process passes on.
const STDOUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command for jobs.
#[derive(Debug)]
pub(crate) struct JobRunner {
    command: JobCommand,
    watchdog: Watchdog,
    /// How long the command may take. `None` without a limit.
    time_limit: Option<Duration>,
    shortage: Shortage,
    answer_check: AnswerCheck,
}

/// The outcome of a command.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The command has succeeded. The bytes are its stdout if that was captured, or the answer of a resident command.
    Done(Bytes),
    /// Another attempt may succeed.
    Failed(String),
    /// No attempt can succeed.
    Refused(String),
    /// The command asks for the job again after this time, without an attempt counted.
    Snoozed(Duration),
    /// The command had the job, and was ended for this reason, which is not due to the job.
    Interrupted(String),
    /// The command has ended before it read the job.
    Unread,
    /// The command could not be started, for a reason that is not due to the job. That includes a shortage of resources
    /// which has lasted until the caller gave up.
    NotStarted(io::Error),
    /// The command has answered as a resident one would, so it has not understood the job, and will understand no other.
    NeedsKeepRunning,
}

/// A command that runs.
struct Started {
    child: Child,
    /// SIGCHLD. The handler was installed before the command started, so that its end is not missed.
    child_exits: Signal,
    checked: Option<CheckedStdout>,
}

/// Where the stdout of a command goes.
#[derive(Clone, Copy)]
enum StdoutTo {
    /// To that of this process, directly or through the check for answers.
    Ours,
    /// To a pipe, which the caller reads.
    Caller,
}

impl JobRunner {
    pub(crate) fn new(
        command: JobCommand,
        watchdog: Watchdog,
        time_limit: Option<Duration>,
    ) -> Self {
        let answer_check = AnswerCheck::new(&command);
        Self { command, watchdog, time_limit, shortage: Shortage::default(), answer_check }
    }

    pub(crate) fn command(&self) -> &JobCommand {
        &self.command
    }

    pub(crate) fn time_limit(&self) -> Option<Duration> {
        self.time_limit
    }

    /// The process that ends the commands which still run when this process ends.
    pub(crate) fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    /// Runs the command for a job until it has ended, with these variables in its environment. Its output goes to stdout.
    ///
    /// Ends the command after the time limit, or when `cancelled` returns a reason. If the system lacks the resources for a
    /// new process, waits for them until `given_up` returns.
    ///
    /// The reason of a failure ends with the last lines of the command's stderr, unless stderr is a terminal. The command
    /// inherits a terminal so that it can detect it, and the user has then read those lines.
    pub(crate) async fn run(
        &self,
        job: &[u8],
        variables: &[(&str, &str)],
        given_up: impl Future<Output = ()>,
        cancelled: impl Future<Output = String>,
    ) -> Outcome {
        let stderr = if io::stderr().is_terminal() {
            Stdio::inherit()
        } else {
            Stdio::piped()
        };
        let mut started = match self.start(job, variables, StdoutTo::Ours, stderr, given_up).await {
            Ok(started) => started,
            Err(outcome) => return outcome,
        };

        let checked = started.checked.take();
        let mut uncaptured = CapturedStdout::default();
        let outcome = self
            .supervise_with_stderr(started, job, &mut uncaptured, MAX_JOB_REASON, cancelled)
            .await;

        match checked {
            Some(checked) => self.finish_check(checked, job, outcome).await,
            None => outcome,
        }
    }

    /// Waits until the output of a command that has ended is passed on, and looks at its verdict. A job whose output
    /// cannot be written fails, as it would if the command had written to stdout itself.
    async fn finish_check(&self, checked: CheckedStdout, job: &[u8], outcome: Outcome) -> Outcome {
        let is_done = matches!(outcome, Outcome::Done(_));
        let limit = if is_done { self.time_limit } else { Some(STDOUT_TIMEOUT) };
        let finding = tokio::select! {
            biased;
            finding = checked.finish() => finding,
            _ = wait_for_limit(limit) => Err(io::ErrorKind::TimedOut.into()),
        };
        if !is_done {
            return outcome;
        }

        match finding {
            Ok(Finding::Nothing) => {
                self.answer_check.note_success(job);
                outcome
            }
            // The check goes on, because the answer for a later job may be a failure.
            Ok(Finding::Success) => outcome,
            Ok(Finding::Failure | Finding::NullId) => Outcome::NeedsKeepRunning,
            Err(error) => Outcome::Failed(format!(
                "the output of {} cannot be written: {error}",
                self.command.name()
            )),
        }
    }

    /// The failure of `dchan work` or `dchan serve` after [`Outcome::NeedsKeepRunning`].
    pub(crate) fn keep_running_failure(&self) -> Failure {
        let error = anyhow!(
            "{} wrote an answer with an \"outcome\", as for --keep-running, but runs without that option. Add it. If \
             that line is the command's own output, let a script redirect or change it",
            self.command.name()
        );
        Failure::new(Exit::Usage, error)
    }

    /// Runs the command for a job, and returns what it has written to stdout, which must not be more than `limit`
    /// bytes. A failure ends with the last lines of its stderr. Ends the command after the time limit, or when
    /// `cancelled` returns a reason.
    pub(crate) async fn run_for_output(
        &self,
        job: &[u8],
        variables: &[(&str, &str)],
        limit: u64,
        cancelled: impl Future<Output = String>,
    ) -> Outcome {
        let mut cancelled = pin!(cancelled);
        let mut started = match self.start_for_caller(job, variables, cancelled.as_mut()).await {
            Ok(started) => started,
            Err(outcome) => return outcome,
        };

        let mut stdout = CapturedStdout::new(started.child.stdout.take(), limit);
        let is_checked = self.answer_check.is_on();
        let outcome = self
            .supervise_with_stderr(started, job, &mut stdout, usize::MAX, cancelled)
            .await;

        if is_checked && let Outcome::Done(output) = &outcome {
            // The caller reads the reply, so a failure in it may be the service's own way to report one.
            if find_in_output(output, job) == Finding::NullId {
                return Outcome::NeedsKeepRunning;
            }
            self.answer_check.note_success(job);
        }

        outcome
    }

    /// As [`run_for_output`](Self::run_for_output), but passes each line of stdout on to `items`, and `limit` is that
    /// of a line. The command's writes block while the items are not taken.
    pub(crate) async fn run_for_lines(
        &self,
        job: &[u8],
        variables: &[(&str, &str)],
        limit: u64,
        items: ItemWriter,
        cancelled: impl Future<Output = String>,
    ) -> Outcome {
        let mut cancelled = pin!(cancelled);
        let mut started = match self.start_for_caller(job, variables, cancelled.as_mut()).await {
            Ok(started) => started,
            Err(outcome) => return outcome,
        };

        let checked_job = self.answer_check.is_on().then_some(job);
        let mut lines = StdoutLines::new(started.child.stdout.take(), limit, items, checked_job);
        let outcome = self
            .supervise_with_stderr(started, job, &mut lines, usize::MAX, cancelled)
            .await;

        if !matches!(outcome, Outcome::Done(_)) {
            // The caller gets all that the command wrote before its failure. A second error would add nothing.
            let _first_counts = lines.pass_on_rest().await;
        } else if lines.has_answered() {
            return Outcome::NeedsKeepRunning;
        } else if checked_job.is_some() {
            self.answer_check.note_success(job);
        }

        outcome
    }

    /// Starts a command whose stdout and stderr are pipes. A cancellation ends the wait for resources.
    async fn start_for_caller(
        &self,
        job: &[u8],
        variables: &[(&str, &str)],
        cancelled: impl Future<Output = String>,
    ) -> Result<Started, Outcome> {
        let given_up = async { _ = cancelled.await };
        self.start(job, variables, StdoutTo::Caller, Stdio::piped(), given_up).await
    }

    /// As [`supervise`](Self::supervise). A failure ends with the last lines of the command's stderr, if that is a pipe,
    /// as far as they fit into a reason of `max_reason` bytes.
    async fn supervise_with_stderr(
        &self,
        mut started: Started,
        job: &[u8],
        stdout: &mut impl ReadStdout,
        max_reason: usize,
        cancelled: impl Future<Output = String>,
    ) -> Outcome {
        let stderr = started.child.stderr.take().map(ForwardedStderr::start);
        let mut outcome = self.supervise(started, job, stdout, cancelled).await;

        if let Outcome::Failed(reason) = &mut outcome
            && let Some(stderr) = stderr
        {
            let max_len = max_reason.saturating_sub(reason.len() + ": ".len());
            let last_lines = stderr.last_lines(max_len).await;
            reason.push_str(&last_lines);
        }

        outcome
    }

    /// Starts the command for a job in a process group of its own. If its stdin is a pipe, the caller writes the job to
    /// it. During a shortage of resources, tries again until `given_up` returns.
    async fn start(
        &self,
        job: &[u8],
        variables: &[(&str, &str)],
        stdout: StdoutTo,
        stderr: Stdio,
        given_up: impl Future<Output = ()>,
    ) -> Result<Started, Outcome> {
        let mut command = self.command.for_job(job).map_err(Outcome::Refused)?;
        command.envs(variables.iter().copied());
        command.stderr(stderr);

        match self.shortage.retry(|| self.spawn(&mut command, job, stdout), given_up).await {
            Ok(Some(started)) => Ok(started),
            Ok(None) => Err(Outcome::Failed(format!(
                "{} was not started: the process that runs it ends",
                self.command.name()
            ))),
            // A job that is too long for an argument would be so in every attempt.
            Err(error)
                if error.kind() == io::ErrorKind::ArgumentListTooLong
                    && self.command.has_placeholder() =>
            {
                Err(Outcome::Refused(format!(
                    "its {} bytes are too many for an argument",
                    job.len()
                )))
            }
            Err(error) => Err(Outcome::NotStarted(error)),
        }
    }

    /// Tries once to start a command with a job on its stdin. Returns `None` if all commands are being ended.
    fn spawn(
        &self,
        command: &mut Command,
        job: &[u8],
        stdout: StdoutTo,
    ) -> io::Result<Option<Started>> {
        let child_exits = signal(SignalKind::child())?;
        let stdin = stdin_for(job)?;
        let (checked, stdout) = match stdout {
            StdoutTo::Ours if self.answer_check.is_on() => {
                let (checked, stdout) = CheckedStdout::start(job)?;
                (Some(checked), stdout)
            }
            StdoutTo::Ours => (None, Stdio::inherit()),
            StdoutTo::Caller => (None, Stdio::piped()),
        };

        command.stdin(stdin).stdout(stdout);
        let child = self.watchdog.watch(|| command.spawn(), ProcessGroup::led_by)?;
        Ok(child.map(|child| Started { child, child_exits, checked }))
    }

    /// Gives the job to a command that was started, and waits for its end and its output. If the command fails or
    /// takes longer than the time limit, or `cancelled` returns a reason, ends all processes of its group.
    async fn supervise(
        &self,
        Started { mut child, mut child_exits, .. }: Started,
        job: &[u8],
        stdout: &mut impl ReadStdout,
        cancelled: impl Future<Output = String>,
    ) -> Outcome {
        let group = ProcessGroup::led_by(&child);
        let stdin = child.stdin.take();

        // Each error is the rest of a sentence that begins with the command's name.
        let exit = tokio::select! {
            status = wait_for_exit(&mut child, &mut child_exits) => {
                status.map_err(|error| format!("has an unknown result: {error}"))
            }
            Err(reason) = stdout.read_to_end() => Err(reason),
            error = write_job(stdin, job) => Err(format!("cannot be given the job: {error}")),
            limit = wait_for_limit(self.time_limit) => match child.try_wait() {
                // The command may have ended in time while this process was suspended or busy. Its result counts.
                Ok(Some(status)) => Ok(status),
                _ => Err(format!("took longer than {limit:?}")),
            },
            reason = cancelled => Err(format!("was ended: {reason}")),
        };

        let output = match exit {
            Ok(status) if status.success() => stdout.finish(self.time_limit).await,
            Ok(status) => Err(describe_exit(status)),
            Err(reason) => Err(reason),
        };

        if output.is_err() {
            // No process of this attempt may run at the same time as the next one. The closure reaps the child, which
            // could otherwise seem to run on.
            group.terminate(|| _ = child.try_wait()).await;
        }
        self.watchdog.remove(group);

        match output {
            Ok(stdout) => Outcome::Done(stdout),
            Err(reason) => Outcome::Failed(format!("{} {reason}", self.command.name())),
        }
    }
}

/// Describes an exit status, as the rest of a sentence that begins with the command's name.
pub(crate) fn describe_exit(status: ExitStatus) -> String {
    // The status reads "exit status: 1" or "signal: 9 (SIGKILL)".
    format!("ended with {}", status.to_string().replacen(": ", " ", 1))
}

/// Waits until a child has ended. `child_exits` must have been created before the child was started, or before this is
/// called for the first time.
pub(crate) async fn wait_for_exit(
    child: &mut Child,
    child_exits: &mut Signal,
) -> io::Result<ExitStatus> {
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        // The signal arrives for every child of this process, so this one may still run afterwards.
        child_exits.recv().await;
    }
}

/// Returns the stdin of a command: where possible a file in memory that contains the job, and otherwise a pipe. If this
/// process is killed, a command cannot tell the early end of a pipe from the end of its job.
#[cfg(target_os = "linux")]
fn stdin_for(job: &[u8]) -> io::Result<Stdio> {
    use std::{fs::File, os::unix::fs::FileExt};

    use rustix::{
        fs::{MemfdFlags, memfd_create},
        process::{Resource, getrlimit},
    };

    // The limit of `ulimit -f` also applies to a file in memory.
    let max_file_size = getrlimit(Resource::Fsize).current;
    if max_file_size.is_some_and(|limit| limit < job.len() as u64) {
        return Ok(Stdio::piped());
    }

    let file = File::from(memfd_create("dchan-job", MemfdFlags::CLOEXEC)?);
    // A write at an offset leaves the file's position at the start, where the command begins to read.
    file.write_all_at(job, 0)?;
    Ok(file.into())
}

#[cfg(not(target_os = "linux"))]
fn stdin_for(_job: &[u8]) -> io::Result<Stdio> {
    Ok(Stdio::piped())
}

/// Writes the job to the command's stdin, if that is a pipe. Returns only if that fails, and not if the command closes
/// stdin early.
async fn write_job(stdin: Option<ChildStdin>, job: &[u8]) -> io::Error {
    let writing = async {
        let Some(stdin) = stdin else {
            return Ok(());
        };
        pipe::Sender::from_owned_fd(OwnedFd::from(stdin))?.write_all(job).await
    };

    match writing.await {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => error,
        _ => pending().await,
    }
}

/// Waits until the limit has passed, and returns it. Never returns without a limit.
pub(super) async fn wait_for_limit(limit: Option<Duration>) -> Duration {
    match limit {
        Some(limit) => {
            sleep(limit).await;
            limit
        }
        None => pending().await,
    }
}
