//! Runs a resident command, hands it tasks, and starts it again with exponential backoff if it ends.
//!
//! A *resident* command is the user's program under `--keep-running`. It reads a line of JSON for each *task*, which is
//! a job or a call, and writes an *answer* with the task's id. For a stream, it first writes the items. A task is:
//!
//! - *waiting*, until its line is queued for the stdin of a process;
//! - then *open*, until that process answers for it or ends. A call that it has not read waits again;
//! - then *settled*: its submitter has been sent an `Outcome`. `Outcome::Unread` *gives it back* as not begun.
//!
//! The resident stops in two phases. Once it is *closed*, no task is handed over and no process is started, but open
//! tasks can still be answered. Once it is *finished*, the stdin of the process is closed, which asks it to exit.

use std::{io, mem, pin::pin, process::ExitStatus, sync::Arc, time::Duration};

use bytes::Bytes;
use dchan::JobId;
use dchan_core::internal::retry::ExponentialBackoff;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, MissedTickBehavior, interval, sleep},
};
use tracing::{error, warn};

use super::{
    Origin, Phases, Task,
    child::{Child, Input, Output},
    multiline::Multiline,
    open_tasks::{CANCEL_TIMEOUT, Ending, OpenTasks},
    probation::Probation,
    protocol::{self, ItemLine, OutputLine, StatedOutcome},
};
use crate::{
    escape::{Escaped, Excerpt},
    input::largest_message,
    lines::Line,
    log::{TARGET, warn_limited},
    output::write_to_stdout,
    stop::Stop,
    subprocess::{JobRunner, KEEP_RUNNING, MAX_JOB_REASON, Outcome, STREAM, describe_exit},
};

/// The pause before a restart. After a process that has answered for a task, the pause is the shortest again.
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) };
/// How often cancellations and time limits are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a command may take until it first reads its stdin, before time limits and the time after a cancellation
/// begin to count all the same.
const START_ALLOWANCE: Duration = Duration::from_secs(300);
/// How long a command may have tasks and answer none before the first hint is logged. The time doubles with each hint.
const FIRST_HINT: Duration = Duration::from_secs(15);
/// How long a command may go on after one of its pipes is closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a process that has left the command's group, and still holds its stdout, may delay a restart.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The most output that is kept for a blocked stdout while a command is being ended, in bytes.
const MAX_LAST_OUTPUT: usize = 4 << 20;

/// The advice for a garbled item or answer.
const ALONE: &str = "expected a JSON object, alone on its line";

/// Owns the process of a resident command, and all tasks that are not settled yet.
pub(super) struct Supervisor {
    runner: Arc<JobRunner>,
    origin: Origin,
    submitted: mpsc::Receiver<Task>,
    phases: Phases,
    probation: Probation,
    /// The tasks that wait for a process, or for the end of an earlier attempt with the same id.
    waiting: Vec<Task>,
    /// The command's lines that are no answers, on their way to the stdout of this process.
    unprinted: Vec<u8>,
}

/// One run of the command: what the supervisor knows of one process.
struct Run {
    open: OpenTasks,
    multiline: Multiline,
    started: Instant,
    /// When the process was first seen to have read its stdin.
    reads_since: Option<Instant>,
    /// Whether the process has answered for a task, or written an item.
    has_answered: bool,
    /// Whether the process has exited with status 0.
    has_succeeded: bool,
    /// When the process was given its first task.
    first_task_at: Option<Instant>,
    /// How long after the first task the next hint is logged, unless the process has answered by then.
    next_hint: Duration,
    /// Set once the process cannot go on. It then gets no more tasks.
    deadline: Option<Deadline>,
}

/// When a process is terminated unless it has exited by itself, and why.
struct Deadline {
    at: Instant,
    reason: String,
}

impl Run {
    fn new() -> Self {
        Self {
            open: OpenTasks::default(),
            multiline: Multiline::default(),
            started: Instant::now(),
            reads_since: None,
            has_answered: false,
            has_succeeded: false,
            first_task_at: None,
            next_hint: FIRST_HINT,
            deadline: None,
        }
    }

    /// Gives the process this much time to exit by itself. If it has a deadline already, that one stays.
    fn end_within(&mut self, time: Duration, reason: String) {
        self.deadline.get_or_insert(Deadline { at: Instant::now() + time, reason });
    }
}

impl Supervisor {
    pub(super) fn new(
        runner: Arc<JobRunner>,
        origin: Origin,
        submitted: mpsc::Receiver<Task>,
        phases: Phases,
    ) -> Self {
        Self {
            probation: Probation::new(&origin),
            runner,
            origin,
            submitted,
            phases,
            waiting: Vec::new(),
            unprinted: Vec::new(),
        }
    }

    /// Tells whether the command is up.
    pub(super) fn watch_command(&self) -> watch::Receiver<bool> {
        self.probation.subscribe()
    }

    /// Starts a process of the command.
    pub(super) fn spawn_process(&self) -> io::Result<Child> {
        // The arguments of a resident command have no placeholder, so no job is needed.
        let mut command = self.runner.command().for_job(&[]).map_err(io::Error::other)?;
        match &self.origin {
            Origin::Channel(name) => command.env("DCHAN_CHANNEL", name.as_str()),
            Origin::Service(name) => command.env("DCHAN_SERVICE", name.as_str()),
            Origin::Streams(name) => command.env("DCHAN_SERVICE", name.as_str()).env(STREAM, "1"),
        };
        command.env(KEEP_RUNNING, "1");

        // The watchdog is another process, which terminates the command if `dchan` is killed.
        let watchdog = self.runner.watchdog();
        let child = watchdog.watch(|| Child::spawn(&mut command), |child| child.process.group())?;
        child.ok_or_else(|| {
            // The watchdog is ending all commands, so no further process may start.
            self.phases.closed.cancel();
            io::Error::other("the process that runs it ends")
        })
    }

    /// Runs one process after the other, until the command is to end.
    pub(super) async fn run(self, first: Child, stop: Stop) {
        // Printing is a future of its own, so that the supervisor goes on with its checks while stdout is blocked.
        let (stdout, mut queued) = mpsc::channel::<Bytes>(1);
        let printing = async {
            while let Some(lines) = queued.recv().await {
                if let Err(failure) = write_to_stdout(lines, &stop).await {
                    warn_limited("lost output", format_args!("{:#}", failure.error));
                }
            }
        };

        tokio::join!(self.keep_running(first, stdout), printing);
    }

    /// Supervises `first`, and then a new process after each end, until the resident is closed. Output that is no
    /// answer goes to the channel `stdout`, to be printed.
    async fn keep_running(mut self, first: Child, stdout: mpsc::Sender<Bytes>) {
        let mut spawned = Ok(first);
        let mut recent_ends: u32 = 0;

        loop {
            match spawned {
                Ok(child) => {
                    let has_answered = self.supervise(child, &stdout).await;
                    if has_answered {
                        recent_ends = 0;
                    }
                }
                Err(error) => {
                    let reason = self.runner.command().start_failure(&error).error.to_string();
                    error!(target: TARGET, "{reason}");
                    self.probation.fail(reason, Duration::ZERO);
                }
            }

            recent_ends = recent_ends.saturating_add(1);
            self.pause(BACKOFF.after(recent_ends)).await;
            if self.phases.closed.is_cancelled() {
                break;
            }

            spawned = self.spawn_process();
        }

        // No process follows, so the remaining tasks are given back, including those that are still in the channel.
        self.submitted.close();
        self.submitted.recv_many(&mut self.waiting, usize::MAX).await;
        self.settle_unwanted();
    }

    /// Waits before a restart, and collects the tasks that arrive meanwhile. Returns early if the resident is closed.
    async fn pause(&mut self, time: Duration) {
        let mut over = pin!(sleep(time));
        loop {
            self.settle_unwanted();
            tokio::select! {
                biased;
                () = self.phases.closed.cancelled() => return,
                () = &mut over => return,
                Some(task) = self.submitted.recv() => self.waiting.push(task),
            }
        }
    }

    /// Hands tasks to a process until it has ended, and settles those that it has read. Returns whether it has answered
    /// for any.
    async fn supervise(&mut self, mut child: Child, stdout: &mpsc::Sender<Bytes>) -> bool {
        let mut run = Run::new();
        let group = child.process.group();
        let name = self.runner.command().name();

        let mut ending = self.exchange(&mut child, &mut run, stdout).await;
        let lifetime = run.started.elapsed();

        // No process may still work on a job that is given back, so the group is ended before its tasks are settled.
        self.terminate(&mut child, &mut run).await;
        self.runner.watchdog().remove(group);

        if let Ending::Failed(reason) = &mut ending {
            *reason = format!("{name} {reason}");
        }
        self.log_end(&ending, &run);

        // The output of a shared process may be about any request, so a caller gets none of it.
        let for_callers = match &ending {
            Ending::Failed(reason) if self.origin.is_service() => Some(Ending::Failed(format!(
                "{reason}; the cause may be this request or another one: see the server's log"
            ))),
            _ => None,
        };

        // The last lines of stderr are added for jobs and for `top`. The user has got them on the stderr of this process.
        if let Some(stderr) = child.stderr
            && let Ending::Failed(reason) = &mut ending
        {
            let max_len = MAX_JOB_REASON.saturating_sub(reason.len() + ": ".len());
            let last_lines = stderr.last_lines(max_len).await;
            reason.push_str(&last_lines);
        }

        // The worker learns of a failed start first, so that it does not take the jobs again that it gives back.
        let read_position = child.input.read_position();
        self.judge(&run, &ending, lifetime, read_position > 0);
        let ending = for_callers.unwrap_or(ending);
        let unread = run.open.settle_read(&name, &ending, read_position);
        self.take_back(unread);

        if !self.unprinted.is_empty() {
            let lines = mem::take(&mut self.unprinted);
            // This cannot fail, because the receiver outlives this sender.
            let _sent = stdout.send(lines.into()).await;
        }

        run.has_answered
    }

    /// Decides by the end of a process whether the command is still up.
    fn judge(&mut self, run: &Run, ending: &Ending, lifetime: Duration, has_read: bool) {
        if run.has_answered {
            self.probation.acquit();
            return;
        }

        // Some commands exit whenever they have been idle for a while.
        let was_idle = run.first_task_at.is_none() && lifetime >= self.probation.time();
        if run.has_succeeded && was_idle {
            return;
        }

        let reason = match ending {
            Ending::Failed(reason) => reason.clone(),
            Ending::Overdue(_) => {
                format!(
                    "{} was ended, as it had ignored a cancellation",
                    self.runner.command().name()
                )
            }
        };
        // The lifetime of a process that has got through its start does not tell how long a start takes.
        let had_started = has_read || lifetime > START_ALLOWANCE;
        let start_time = if had_started { Duration::ZERO } else { lifetime };
        self.probation.fail(reason, start_time);
    }

    /// Keeps the unread calls for the next process, ahead of later ones, unless their callers have left. Jobs are given
    /// back, because another worker may be free.
    fn take_back(&mut self, unread: Vec<Task>) {
        let later = mem::take(&mut self.waiting);
        for task in unread {
            if self.origin.is_service() && !task.cancelled.is_terminated() {
                self.waiting.push(task);
            } else {
                task.settle(Outcome::Unread);
            }
        }
        self.waiting.extend(later);
    }

    /// Ends a process and all that it has started. Its output is read meanwhile, so that its last answers count.
    async fn terminate(&mut self, child: &mut Child, run: &mut Run) {
        // A command that handles SIGTERM may cut a reply or a stream short, and still answer with `done`. So only the
        // answers that it has written before the signal can complete a call.
        if self.origin.is_service() {
            let written = child.output.write_position();
            while child.output.is_open() && !child.output.has_read_to(written) {
                let lines = child.output.read().await;
                self.on_output(lines, run);
            }
            run.open.refuse_success();
        }

        let terminated = async {
            child.process.terminate().await;
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = self.drain(&mut child.output, run) => {}
            () = terminated => {}
        }

        // The output can end before the processes do, which cuts the termination above short.
        child.process.terminate().await;
    }

    /// Exchanges lines with a process, until it has ended or must be ended.
    async fn exchange(
        &mut self,
        child: &mut Child,
        run: &mut Run,
        stdout: &mpsc::Sender<Bytes>,
    ) -> Ending {
        let Child { process, input, output, .. } = child;
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let finished = self.phases.finished.clone();
        let mut exit = pin!(process.exit());

        loop {
            self.hand_over(input, run);

            tokio::select! {
                biased;
                status = &mut exit => {
                    run.has_succeeded = status.as_ref().is_ok_and(ExitStatus::success);
                    let reason = match status {
                        Ok(status) => describe_exit(status),
                        Err(error) => format!("has an unknown result: {error}"),
                    };
                    return Ending::Failed(reason);
                }
                // The end of its stdin asks the command to exit.
                () = finished.cancelled(), if run.deadline.is_none() => {
                    input.close();
                    run.end_within(EXIT_TIMEOUT, "has not ended with its stdin".into());
                }
                _ = checks.tick() => {
                    if let Some(ending) = self.check(input, run) {
                        return ending;
                    }
                    self.review_probation(run);
                }
                // The next turn hands these tasks over. A count of 0 means that all senders are gone.
                1.. = self.submitted.recv_many(&mut self.waiting, usize::MAX) => {}
                error = input.write() => run.end_within(EXIT_TIMEOUT, format!("takes no more input: {error}")),
                Some(id) = run.open.next_renewal() => run.open.renew_credit(id, input),
                Ok(permit) = stdout.reserve(), if !self.unprinted.is_empty() => {
                    let lines = mem::take(&mut self.unprinted);
                    permit.send(lines.into());
                }
                // Nothing is read while lines wait to be printed, so a slow stdout slows the command down.
                lines = output.read(), if self.unprinted.is_empty() && output.is_open() => {
                    self.on_output(lines, run);
                    if !output.is_open() {
                        run.end_within(EXIT_TIMEOUT, "has closed its stdout".into());
                    }
                }
            }
        }
    }

    /// Lets the command be up once its process has answered, or has run for long enough.
    fn review_probation(&mut self, run: &Run) {
        let has_lasted = run.deadline.is_none() && run.started.elapsed() >= self.probation.time();
        if run.has_answered || has_lasted {
            self.probation.pass();
        }
    }

    /// Reads the rest of the output of a process that is being ended.
    async fn drain(&mut self, output: &mut Output, run: &mut Run) {
        while output.is_open() && self.unprinted.len() < MAX_LAST_OUTPUT {
            let lines = output.read().await;
            self.on_output(lines, run);
        }
    }

    /// Queues the waiting tasks for the stdin of the process.
    fn hand_over(&mut self, input: &mut Input, run: &mut Run) {
        self.settle_unwanted();
        if run.deadline.is_some() {
            return;
        }

        for mut task in mem::take(&mut self.waiting) {
            // An answer names only the id, so the process must not have two attempts of one job at a time.
            if run.open.has(task.id) {
                self.waiting.push(task);
                continue;
            }

            let position = input.push(&task.line);
            // Only a call can need its line again.
            if !self.origin.is_service() {
                task.line = Bytes::new();
            }
            run.open.add(task, position);
            run.first_task_at.get_or_insert_with(Instant::now);
        }
    }

    /// Settles the waiting tasks that no process is to get: those that are cancelled, and all once the resident is closed.
    /// Jobs are also given back while the command is not up, because another worker may be free.
    fn settle_unwanted(&mut self) {
        let refuses_jobs = !self.origin.is_service() && !self.probation.is_up();
        let gives_back = refuses_jobs || self.phases.closed.is_cancelled();

        for mut task in mem::take(&mut self.waiting) {
            match task.cancelled.try_recv() {
                Ok(why) => task.settle(Outcome::Failed(why)),
                Err(_) if gives_back => task.settle(Outcome::Unread),
                Err(_) => self.waiting.push(task),
            }
        }
    }

    /// Cancels the open tasks whose submitters have asked for that, or that have exceeded `--time-limit`, by a line to
    /// the process. Returns why the process must be ended, if its deadline has passed or it has not answered for a
    /// cancelled task in time.
    fn check(&mut self, input: &mut Input, run: &mut Run) -> Option<Ending> {
        let now = Instant::now();
        if run.reads_since.is_none() && input.read_position() > 0 {
            run.reads_since = Some(now);
        }

        // A command may take long to start, for example to load a model. Its time counts only from its first read, or
        // from `latest_start`. Until then `counts_from` lies in the future, so no time limit runs out.
        let latest_start = run.started + START_ALLOWANCE;
        let counts_from = run.reads_since.map_or(latest_start, |since| since.min(latest_start));

        let cancelled = run.open.mark_cancelled(self.runner.time_limit(), counts_from);
        for id in cancelled {
            input.push(&protocol::cancel_line(id));
        }
        self.hint_if_silent(run);

        if let Some(deadline) = &run.deadline
            && now >= deadline.at
        {
            return Some(Ending::Failed(deadline.reason.clone()));
        }
        // The command has the whole timeout after its start, even for a task that was cancelled before.
        if now >= counts_from + CANCEL_TIMEOUT && run.open.has_overdue(now) {
            return Some(Ending::Overdue(now));
        }
        None
    }

    /// Logs the likely mistake of a command that has had tasks for long, and has never answered.
    fn hint_if_silent(&self, run: &mut Run) {
        let Some(first_task_at) = run.first_task_at else {
            return;
        };
        let due = run.next_hint;
        if run.has_answered || first_task_at.elapsed() < due {
            return;
        }

        let name = self.runner.command().name();
        match run.reads_since {
            None => warn!(
                target: TARGET,
                "{name} has not read its stdin for {due:?}: unless it is still starting, it must read one job from each line"
            ),
            Some(_) => warn!(
                target: TARGET,
                "{name} has read its stdin, and has answered nothing for {due:?}: unless it is still working, it must end each \
                 answer with a newline and flush its stdout, as with `print(…, flush=True)` in Python"
            ),
        }
        run.next_hint *= 2;
    }

    /// Handles the result of one read from the command's stdout.
    fn on_output(&mut self, lines: io::Result<Vec<Line>>, run: &mut Run) {
        let lines = match lines {
            Ok(lines) => lines,
            Err(error) => {
                run.end_within(Duration::ZERO, format!("wrote what cannot be read: {error}"));
                return;
            }
        };

        for line in lines {
            match line {
                Line::Whole(line) => self.on_line(&line, run),
                // The line may have been an answer, for which its task would wait for ever.
                Line::TooLong => {
                    let reason = format!("wrote a line of more than {} bytes", largest_message());
                    // It may also have been an item, and the lines behind it must not complete its stream.
                    let name = self.runner.command().name();
                    run.open
                        .cut_streams(&format!("{name} {reason}, for this request or another one"));
                    run.end_within(Duration::ZERO, reason);
                }
            }
        }
    }

    /// Acts on the item and the answers of a line, and passes it on to stdout unless it is a proper item or answer.
    fn on_line(&mut self, line: &[u8], run: &mut Run) {
        let is_proper = self.interpret(line, run);
        if is_proper {
            return;
        }

        // The line may complete a pretty-printed answer. Like the earlier lines of that answer, it is printed all the same.
        if let Some(joined) = run.multiline.push(line) {
            self.interpret(&joined, run);
        }

        self.unprinted.extend_from_slice(line);
        self.unprinted.push(b'\n');
    }

    /// Acts on the item and the answers of a line. Returns whether it is a proper item or answer.
    fn interpret(&self, line: &[u8], run: &mut Run) -> bool {
        // The item comes first, because the same line may end its stream.
        let is_item = matches!(self.origin, Origin::Streams(_)) && self.pass_on_item(line, run);
        let is_answer = self.settle_answered(line, run);
        is_item || is_answer
    }

    /// Passes the item of a line on to its stream. Returns whether the line is a proper item.
    fn pass_on_item(&self, line: &[u8], run: &mut Run) -> bool {
        match protocol::parse_item(line) {
            Some(ItemLine::Item(id, item)) => {
                let was_open = id.is_some_and(|id| run.open.push_item(id, item));
                if !was_open {
                    let hint = "an item needs the id of its stream, and comes before the outcome";
                    self.warn_of_unknown_id(line, "stream", hint);
                }
                run.has_answered |= was_open;
                was_open
            }
            // A stream that went on would have a hole.
            Some(ItemLine::Garbled(ids, why)) => {
                for id in ids {
                    if let Some(stream) = run.open.stream(id) {
                        let name = self.runner.command().name();
                        let what = format!("which is no proper item ({why}): {ALONE}");
                        // The line may be about other requests too, so only the log shows it.
                        stream.cut(format!("{name} wrote a line {what}"));
                        warn_limited(
                            "garbled item",
                            format_args!("{name} wrote {}, {what}", Excerpt(line)),
                        );
                    }
                }
                false
            }
            None => false,
        }
    }

    /// Settles the tasks for which a line answers. Returns whether the line is a proper answer: one for an open task, with
    /// nothing else beside it.
    fn settle_answered(&self, line: &[u8], run: &mut Run) -> bool {
        match protocol::parse(line) {
            OutputLine::Answer(id, outcome) => self.on_answer(line, id, outcome, run),
            OutputLine::Garbled(why) => {
                self.on_garbled_line(line, &why, run);
                false
            }
            OutputLine::Output => false,
        }
    }

    /// Settles the task that an answer names, or warns if the process has no such task. Returns whether it had the task.
    fn on_answer(
        &self,
        line: &[u8],
        id: Option<JobId>,
        outcome: StatedOutcome,
        run: &mut Run,
    ) -> bool {
        let command = self.runner.command();
        let shown = Excerpt(line);

        if let Some(id) = id {
            let outcome = outcome.unwrap_or_else(|why| {
                Outcome::Failed(format!("{} answered {shown}: {why}", command.name()))
            });
            let was_open = run.open.settle(id, outcome);
            if was_open {
                run.has_answered = true;
                return true;
            }
        }

        self.warn_of_unknown_id(
            line,
            "job",
            "it has answered twice, or not with the id that it got",
        );
        false
    }

    /// Warns that a line names no open task of this `kind`.
    fn warn_of_unknown_id(&self, line: &[u8], kind: &str, hint: &str) {
        let name = self.runner.command().name();
        let shown = Excerpt(line);
        warn_limited(
            "unknown id",
            format_args!("{name} wrote {shown}, and has no such {kind}: {hint}"),
        );
    }

    /// Settles the tasks that a garbled line names, and warns of the line. `why` says what is wrong with it.
    fn on_garbled_line(&self, line: &[u8], why: &str, run: &mut Run) {
        let name = self.runner.command().name();
        let shown = Excerpt(line);

        // The answer for a call has a value that the caller needs, unlike that for a job.
        let needs_answer = self.origin.is_service();
        for (id, outcome) in protocol::extract_answers(line, needs_answer) {
            let outcome = outcome.unwrap_or_else(|what| {
                // The line may be about other requests too, so a caller does not get it.
                let quoted = if self.origin.is_service() {
                    "wrongly".into()
                } else {
                    shown.to_string()
                };
                Outcome::Failed(format!("{name} answered {quoted}: {what} ({why})"))
            });
            let was_open = run.open.settle(id, outcome);
            run.has_answered |= was_open;
        }

        warn_limited(
            "garbled answer",
            format_args!("{name} wrote {shown}, which is no proper answer ({why}): {ALONE}"),
        );
    }

    /// Warns that a process has ended, unless it was asked to exit and has done so in time.
    fn log_end(&self, ending: &Ending, run: &Run) {
        let name = self.runner.command().name();
        let open = run.open.len();
        let next = if self.phases.closed.is_cancelled() {
            ""
        } else {
            "; it is started again"
        };
        let is_orderly = self.phases.finished.is_cancelled()
            && run.deadline.as_ref().is_none_or(|deadline| Instant::now() < deadline.at);

        match ending {
            Ending::Failed(_) if is_orderly => {}
            Ending::Failed(reason) => {
                warn!(target: TARGET, unanswered = open, "{}{next}", Escaped(reason))
            }
            Ending::Overdue(_) => warn!(
                target: TARGET,
                unanswered = open,
                "{name} was ended, as it had not answered {CANCEL_TIMEOUT:?} after a time limit or a cancellation{next}"
            ),
        }
    }
}
