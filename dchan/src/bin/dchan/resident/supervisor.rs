//! Runs a resident command, hands it tasks, and starts it again with exponential backoff if it ends.

use std::{io, mem, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep},
};
use tracing::{error, warn};

use super::{
    Phases, Task,
    child::{Child, Input, Output},
    multiline::Multiline,
    open_tasks::{CANCEL_TIMEOUT, Ending, OpenTasks},
    protocol::{self, Said},
};
use crate::{
    escape::{Escaped, Excerpt},
    lines::Line,
    log::{TARGET, warn_limited},
    output::write_to_stdout,
    stop::Stop,
    subprocess::{JobRunner, MAX_JOB_REASON, Outcome, describe_exit},
};

/// The range of the pause before a restart. It begins anew with a process that has answered.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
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

/// The variable that the command of a service gets. Its answers have a content, unlike those for jobs.
const SERVICE_VARIABLE: &str = "DCHAN_SERVICE";

pub(super) struct Supervisor {
    runner: Arc<JobRunner>,
    variable: (&'static str, String),
    submitted: mpsc::Receiver<Task>,
    phases: Phases,
    /// The tasks that wait for a process, or for the end of an earlier attempt with the same id.
    waiting: Vec<Task>,
    /// The command's lines that are no answers, on their way to stdout.
    noise: Vec<u8>,
}

/// What is known of one process.
struct Session {
    open: OpenTasks,
    multiline: Multiline,
    started: Instant,
    /// When it was first seen to have read its stdin.
    reads_since: Option<Instant>,
    has_answered: bool,
    /// When it was given its first task, and how long after that the next hint is due.
    hint: Option<(Instant, Duration)>,
    /// The process cannot go on. It is ended at this time, for this reason.
    doom: Option<(Instant, String)>,
}

impl Session {
    fn doom(&mut self, within: Duration, reason: String) {
        self.doom.get_or_insert((Instant::now() + within, reason));
    }
}

impl Supervisor {
    pub(super) fn new(
        runner: Arc<JobRunner>,
        (name, value): (&'static str, &str),
        submitted: mpsc::Receiver<Task>,
        phases: Phases,
    ) -> Self {
        let (waiting, noise) = Default::default();
        Self { runner, variable: (name, value.into()), submitted, phases, waiting, noise }
    }

    pub(super) fn spawn(&self) -> io::Result<Child> {
        let mut command = self.runner.command().for_job(&[]).map_err(io::Error::other)?;
        Child::spawn(command.env(self.variable.0, &self.variable.1))
    }

    /// Runs one process after the other, until the command is to end.
    pub(super) async fn run(self, first: Child, stop: Stop) {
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

    async fn keep_running(mut self, first: Child, stdout: mpsc::Sender<Bytes>) {
        let (mut next, mut backoff) = (Ok(first), MIN_BACKOFF);
        loop {
            match next {
                Ok(child) => {
                    if self.supervise(child, &stdout).await {
                        backoff = MIN_BACKOFF;
                    }
                }
                Err(error) => {
                    error!(target: TARGET, "{}", self.runner.command().start_failure(&error).error)
                }
            }
            self.pause(backoff).await;
            if self.phases.closed.is_cancelled() {
                break;
            }
            (next, backoff) = (self.spawn(), (backoff * 2).min(MAX_BACKOFF));
        }
        self.submitted.close();
        self.submitted.recv_many(&mut self.waiting, usize::MAX).await;
        self.release_waiting();
    }

    /// Waits for a time without a process, or until no more is needed.
    async fn pause(&mut self, time: Duration) {
        let mut over = pin!(sleep(time));
        loop {
            tokio::select! {
                biased;
                () = self.phases.closed.cancelled() => return,
                () = &mut over => return,
                Some(task) = self.submitted.recv() => self.waiting.push(task),
            }
        }
    }

    /// Serves a process until it has ended, and settles its tasks. Returns whether it has answered for any.
    async fn supervise(&mut self, mut child: Child, stdout: &mpsc::Sender<Bytes>) -> bool {
        let (open, multiline, reads_since, has_answered, hint, doom) = Default::default();
        let mut session = Session {
            open,
            multiline,
            started: Instant::now(),
            reads_since,
            has_answered,
            hint,
            doom,
        };
        let (group, name) = (child.process.group(), self.runner.command().name());
        let mut ending = if self.runner.watchdog().add(group) {
            self.exchange(&mut child, &mut session, stdout).await
        } else {
            self.phases.closed.cancel();
            Ending::Failed("was ended: the process that runs it ends".into())
        };
        // No process may still work on a job that is given back. Its last answers count.
        let terminated = async {
            child.process.terminate().await;
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = self.drain(&mut child.output, &mut session) => {}
            () = terminated => {}
        }
        child.process.terminate().await;
        self.runner.watchdog().remove(group);
        if let Ending::Failed(reason) = &mut ending {
            *reason = format!("{name} {reason}");
        }
        self.log_end(&ending, &session);
        if let (Ending::Failed(reason), Some(stderr)) = (&mut ending, child.stderr) {
            *reason += &stderr
                .last_lines(MAX_JOB_REASON.saturating_sub(reason.len() + ": ".len()))
                .await;
        }
        session.open.abandon(&name, &ending, child.input.position());
        if !self.noise.is_empty() {
            // The receiver outlives this sender.
            let _sent = stdout.send(mem::take(&mut self.noise).into()).await;
        }
        session.has_answered
    }

    /// Exchanges lines with a process, until it has ended or must be ended.
    async fn exchange(
        &mut self,
        child: &mut Child,
        session: &mut Session,
        stdout: &mpsc::Sender<Bytes>,
    ) -> Ending {
        let Child { process, input, output, .. } = child;
        let (mut checks, finished) = (interval(CHECK_INTERVAL), self.phases.finished.clone());
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut exit = pin!(process.exit());
        loop {
            self.hand_over(input, session);
            tokio::select! {
                biased;
                status = &mut exit => {
                    let unknown = |error| format!("has an unknown result: {error}");
                    return Ending::Failed(status.map_or_else(unknown, describe_exit));
                }
                () = finished.cancelled(), if session.doom.is_none() => {
                    input.close();
                    session.doom(EXIT_TIMEOUT, "has not ended with its stdin".into());
                }
                _ = checks.tick() => {
                    if let Some(ending) = self.check(input, session) {
                        return ending;
                    }
                }
                1.. = self.submitted.recv_many(&mut self.waiting, usize::MAX) => {}
                error = input.write() => session.doom(EXIT_TIMEOUT, format!("takes no more input: {error}")),
                Ok(permit) = stdout.reserve(), if !self.noise.is_empty() => {
                    permit.send(mem::take(&mut self.noise).into());
                }
                lines = output.read(), if self.noise.is_empty() && output.is_open() => {
                    self.on_output(lines, session);
                    if !output.is_open() {
                        session.doom(EXIT_TIMEOUT, "has closed its stdout".into());
                    }
                }
            }
        }
    }

    /// Reads the rest of the output of a process that is being ended.
    async fn drain(&mut self, output: &mut Output, session: &mut Session) {
        while output.is_open() && self.noise.len() < MAX_LAST_OUTPUT {
            self.on_output(output.read().await, session);
        }
    }

    fn hand_over(&mut self, input: &mut Input, session: &mut Session) {
        self.release_waiting();
        if session.doom.is_some() {
            return;
        }
        for mut task in mem::take(&mut self.waiting) {
            if session.open.has(task.id) {
                self.waiting.push(task);
                continue;
            }
            let position = input.push(&mem::take(&mut task.line));
            session.open.add(task, position);
            session.hint.get_or_insert_with(|| (Instant::now(), FIRST_HINT));
        }
    }

    /// Settles the waiting tasks that no process is to get.
    fn release_waiting(&mut self) {
        for mut task in mem::take(&mut self.waiting) {
            match task.cancelled.try_recv() {
                Ok(why) => task.settle(Outcome::Failed(why)),
                Err(_) if self.phases.closed.is_cancelled() => task.settle(Outcome::Unread),
                Err(_) => self.waiting.push(task),
            }
        }
    }

    /// Tells the process of cancelled tasks, and returns why it must be ended, if it must.
    fn check(&mut self, input: &mut Input, session: &mut Session) -> Option<Ending> {
        let now = Instant::now();
        if session.reads_since.is_none() && input.position() > 0 {
            session.reads_since = Some(now);
        }
        let allowance = session.started + START_ALLOWANCE;
        let counts_from = session.reads_since.map_or(allowance, |since| since.min(allowance));
        for id in session.open.take_cancelled(self.runner.time_limit(), counts_from) {
            input.push(&protocol::cancel_line(id));
        }
        self.hint_if_silent(session);
        match &session.doom {
            Some((at, reason)) if now >= *at => Some(Ending::Failed(reason.clone())),
            _ if now < counts_from + CANCEL_TIMEOUT => None,
            _ => session.open.has_overdue(now).then_some(Ending::Overdue(now)),
        }
    }

    fn hint_if_silent(&self, session: &mut Session) {
        let Some((since, due)) = session.hint.as_mut().filter(|_| !session.has_answered) else {
            return;
        };
        if since.elapsed() < *due {
            return;
        }
        let name = self.runner.command().name();
        match session.reads_since {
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
        *due *= 2;
    }

    fn on_output(&mut self, lines: io::Result<Vec<Line>>, session: &mut Session) {
        let lines = lines.unwrap_or_else(|error| {
            session.doom(Duration::ZERO, format!("wrote what cannot be read: {error}"));
            Vec::new()
        });
        for line in lines {
            match line {
                Line::Whole(line) => self.on_line(&line, session),
                // It may have been an answer, for which a task would wait for ever.
                Line::TooLong(len) => {
                    session.doom(Duration::ZERO, format!("wrote a line of {len} bytes"))
                }
            }
        }
    }

    fn on_line(&mut self, line: &[u8], session: &mut Session) {
        if self.take_answer(line, session) {
            return;
        }
        if let Some(joined) = session.multiline.push(line) {
            self.take_answer(&joined, session);
        }
        self.noise.extend_from_slice(line);
        self.noise.push(b'\n');
    }

    /// Settles the tasks for which a line answers. Returns whether it was a proper answer, and nothing else.
    fn take_answer(&self, line: &[u8], session: &mut Session) -> bool {
        let (command, shown) = (self.runner.command(), Excerpt(line));
        match protocol::parse(line) {
            Said::Answer(id, outcome) => {
                let invalid =
                    |why| Outcome::Failed(format!("{} answered {shown}: {why}", command.name()));
                if id.is_some_and(|id| session.open.settle(id, outcome.unwrap_or_else(invalid))) {
                    session.has_answered = true;
                    return true;
                }
                let name = command.name();
                let hint = "it has answered twice, or not with the id that it got";
                warn_limited(
                    "unknown id",
                    format_args!("{name} wrote {shown}, and has no such job: {hint}"),
                );
            }
            Said::Garbled(why) => {
                for (id, outcome) in protocol::salvage(line, self.variable.0 == SERVICE_VARIABLE) {
                    let invalid = |what| {
                        Outcome::Failed(format!(
                            "{} answered {shown}: {what} ({why})",
                            command.name()
                        ))
                    };
                    session.has_answered |=
                        session.open.settle(id, outcome.unwrap_or_else(invalid));
                }
                let (name, hint) = (command.name(), "expected a JSON object, alone on its line");
                warn_limited(
                    "garbled answer",
                    format_args!("{name} wrote {shown}, which is no proper answer ({why}): {hint}"),
                );
            }
            Said::Output => {}
        }
        false
    }

    fn log_end(&self, ending: &Ending, session: &Session) {
        let (name, open) = (self.runner.command().name(), session.open.len());
        let next = if self.phases.closed.is_cancelled() {
            ""
        } else {
            "; it is started again"
        };
        match ending {
            Ending::Failed(_)
                if self.phases.finished.is_cancelled()
                    && session.doom.as_ref().is_none_or(|it| Instant::now() < it.0) => {}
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
