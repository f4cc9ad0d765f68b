//! Logs who has changed jobs, or has paused, resumed, deleted or restored a queue (an audit log).
//!
//! A change of many jobs takes several commands, and gets its line after the last of them. A line with the number so far
//! is written after its first jobs, in case the leader is killed, and when its client falls silent or the term ends.

mod singles;

use std::time::Duration;

use dchan_core::{JobId, Namespace, Node, NodeId};
use tokio::time::Instant;
use tracing::info;

use self::singles::Singles;
use crate::{
    JobState, JobStatus, QueueChange,
    entry::Outcome,
    info::selection::{Change, Condition},
    protocol::{Action, Command},
    state::{Phase, State},
    view::tags::describe_node,
};

/// The log target, by which operators enable and find these lines.
const TARGET: &str = "dchan::actions";

/// How long the line of an unfinished change waits for its next command.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_UNFINISHED: usize = 64;
const SO_FAR: &str = " so far";

#[derive(Default)]
pub(super) struct ActionLog {
    /// The changes that are under way, by the time of their last commands.
    unfinished: Vec<Line>,
    singles: Singles,
}

/// What a command does, if that is logged.
pub(super) struct LoggedCommand {
    /// Its position in its bundle.
    pub(super) position: usize,
    scope: Scope,
}

enum Scope {
    Job {
        queue: Namespace,
        what: &'static str,
        id: JobId,
    },
    /// Many jobs, or the queue itself. With `has_more`, the client has announced another command for the same change.
    Queue {
        subject: Subject,
        has_more: bool,
    },
}

#[derive(Clone, PartialEq)]
struct Subject {
    queue: Namespace,
    what: &'static str,
    /// Which jobs are changed. It is `None` for a change of the queue itself.
    selection: Option<String>,
}

struct Line {
    subject: Subject,
    from: Option<NodeId>,
    /// The name and the address of that node, which may have left when the line is written.
    node: String,
    jobs: usize,
    due: Instant,
}

impl LoggedCommand {
    /// `state` is the one before the commands.
    pub(super) fn among(state: &State, commands: &[Command]) -> Vec<Self> {
        let mut logged = Vec::new();
        for (position, command) in commands.iter().enumerate() {
            // The jobs of a deletion get a line of their own, before that of their queue.
            if matches!(command.action, Action::DeleteWithJobs { .. }) {
                let discard = Action::Change(QueueChange::DiscardAll(None), None);
                let scope = Scope::of_queue(&command.queue, &discard);
                logged.extend(scope.map(|scope| Self { position, scope }));
            }

            let scope = Scope::of_job(state, command)
                .or_else(|| Scope::of_queue(&command.queue, &command.action));
            logged.extend(scope.map(|scope| Self { position, scope }));
        }
        logged
    }
}

impl Scope {
    fn of_job(state: &State, command: &Command) -> Option<Self> {
        let (mut change, id) = match command.action {
            Action::Change(QueueChange::Discard(Some(id)), _) => (Change::Discard, id),
            Action::Change(QueueChange::Retry(Some(id)), _) => (Change::Retry, id),
            Action::Cancel(id) => (Change::Cancel, id),
            Action::RunNow(id) => (Change::RunNow, id),
            _ => return None,
        };

        // The outcome of a cancellation does not tell whether an earlier one has ended the job.
        let (_, job) = state.jobs().by_id(state.number_of(&command.queue)?, id)?;
        if change == Change::Retry && job.phase == Phase::Delayed {
            change = Change::RunNow;
        }
        Some(Self::Job { queue: command.queue.clone(), what: done(change), id })
    }

    fn of_queue(queue: &Namespace, action: &Action) -> Option<Self> {
        let of_group = |name: &str| Some(Condition::Group(name.into()).to_string());
        let (what, selection) = match action {
            Action::ChangeSelected(page) => (done(page.change), Some(page.selection.to_string())),
            Action::Change(change, _) => describe(change)?,
            Action::RetryGroup(name, _) => (done(Change::Retry), of_group(name)),
            Action::CancelGroup(name) => (done(Change::Cancel), of_group(name)),
            Action::DeleteWithJobs { .. } => ("queue deleted", None),
            Action::Restored(_) => ("queue restored", None),
            _ => return None,
        };

        let has_more = matches!(action, Action::ChangeSelected(page) if !page.is_last);
        let subject = Subject { queue: queue.clone(), what, selection };
        Some(Self::Queue { subject, has_more })
    }
}

impl ActionLog {
    /// Notes the outcome of a command that the node `from` has sent. `node` is this one.
    pub(super) fn on_applied(
        &mut self,
        node: &Node,
        state: &State,
        from: Option<NodeId>,
        command: &LoggedCommand,
        outcome: Outcome,
    ) {
        let (subject, has_more) = match &command.scope {
            Scope::Queue { subject, has_more } => (subject, *has_more),
            Scope::Job { queue, what, id } => {
                if has_changed_job(outcome) {
                    self.singles.add(what, queue, *id, from, || name(node, from));
                }
                return;
            }
        };

        let Outcome::Changed { jobs, rest } = outcome else {
            return;
        };
        // A deletion that goes on has not changed the queue itself yet.
        if subject.selection.is_none() && rest.is_some() {
            return;
        }

        let due = Instant::now() + SILENCE_TIMEOUT;
        let earlier = self
            .unfinished
            .iter()
            .position(|line| line.from == from && line.subject == *subject);
        let mut line = match earlier {
            Some(position) => Line { due, ..self.unfinished.remove(position) },
            None => Line { subject: subject.clone(), from, node: name(node, from), jobs: 0, due },
        };

        let is_beginning = line.jobs == 0;
        line.jobs += match subject.selection {
            Some(_) => jobs as usize,
            None => state.number_of(&subject.queue).map_or(0, |queue| state.jobs().total(queue)),
        };

        if !has_more && rest.is_none() {
            return line.write("");
        }
        if is_beginning {
            line.write(SO_FAR);
        }
        self.unfinished.push(line);
        if self.unfinished.len() > MAX_UNFINISHED {
            self.write_oldest();
        }
    }

    /// Writes the lines whose clients have fallen silent or whose interval is over, and returns when to look again.
    pub(super) fn write_overdue(&mut self) -> Option<Instant> {
        while self.unfinished.first().is_some_and(|line| line.due <= Instant::now()) {
            self.write_oldest();
        }

        let unfinished_due = self.unfinished.first().map(|line| line.due);
        unfinished_due.into_iter().chain(self.singles.write_overdue()).min()
    }

    /// Writes all lines, because the term has ended.
    pub(super) fn close(&mut self) {
        while !self.unfinished.is_empty() {
            self.write_oldest();
        }
        self.singles.end_interval();
    }

    fn write_oldest(&mut self) {
        self.unfinished.remove(0).write(SO_FAR);
    }
}

impl Line {
    fn write(&self, suffix: &str) {
        let Self { subject: Subject { queue, what, selection }, node, jobs, .. } = self;
        let queue = queue.as_str();

        match selection {
            // A program may clear failed jobs every minute, and seldom find any.
            Some(_) if *jobs == 0 => {}
            Some(selection) => {
                info!(target: TARGET, queue, jobs, from = node, "{what}{suffix}: {selection}");
            }
            None => info!(target: TARGET, queue, jobs, from = node, "{what}"),
        }
    }
}

fn has_changed_job(outcome: Outcome) -> bool {
    match outcome {
        Outcome::Changed { jobs, .. } => jobs > 0,
        // A running job is cancelled once its worker has stopped it.
        Outcome::Status(status) => matches!(status, JobStatus::Cancelled | JobStatus::Running),
        _ => false,
    }
}

fn done(change: Change) -> &'static str {
    match change {
        Change::Retry => "jobs retried",
        Change::RunNow => "jobs run now",
        Change::Discard => "jobs discarded",
        Change::Cancel => "jobs cancelled",
    }
}

/// Returns what a change does and to which jobs, unless it is for a single job.
fn describe(change: &QueueChange) -> Option<(&'static str, Option<String>)> {
    let failed = Condition::State(JobState::Failed);
    let (change, condition) = match change {
        QueueChange::Pause => return Some(("queue paused", None)),
        QueueChange::Resume => return Some(("queue resumed", None)),
        QueueChange::Retry(Some(_)) | QueueChange::Discard(Some(_)) => return None,
        QueueChange::Retry(None) => (Change::Retry, failed),
        QueueChange::Discard(None) => (Change::Discard, failed),
        QueueChange::RetryReason(text, _) => (Change::Retry, Condition::Reason(text.clone())),
        QueueChange::DiscardReason(text, _) => (Change::Discard, Condition::Reason(text.clone())),
        QueueChange::DiscardAll(Some(state)) => (Change::Discard, Condition::State(*state)),
        QueueChange::DiscardAll(None) => (Change::Discard, Condition::Allows(Change::Discard)),
    };
    Some((done(change), Some(condition.to_string())))
}

/// Returns how people know a node, as far as the view tells.
fn name(node: &Node, of: Option<NodeId>) -> String {
    match of {
        Some(id) => describe_node(node, id),
        None => "an unknown node".into(),
    }
}
