//! The tasks that one process of a resident command has been given, and has not answered.
//!
//! A *task* is a job or a call, and to *settle* it is to send its submitter the `Outcome`. A task is *cancelled* once
//! the command is told to stop it, at the submitter's wish, after the time limit, or because its stream is cut. It is
//! *overdue* if it still has no answer `CANCEL_TIMEOUT` later.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use dchan::JobId;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::Instant;

use super::{Task, child::Input, open_stream::OpenStream, protocol};
use crate::subprocess::Outcome;

/// How long the command may take to answer for a task that is cancelled.
pub(super) const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct OpenTasks {
    tasks: HashMap<JobId, OpenTask>,
    /// The streams that are low on credit. Each yields its id once its items are taken.
    renewals: FuturesUnordered<BoxFuture<'static, JobId>>,
    /// Whether `done` does not count any more.
    refuses_success: bool,
}

#[derive(Debug)]
struct OpenTask {
    task: Task,
    /// Where the task's line begins in the command's stdin.
    position: u64,
    /// Where the latest line with credit for its stream begins, or else that of the task.
    credit_position: u64,
    /// When the task's line was queued.
    handed_at: Instant,
    cancellation: Option<Cancellation>,
}

/// When the command was told to stop a task, and why.
#[derive(Debug)]
struct Cancellation {
    at: Instant,
    reason: String,
}

impl OpenTask {
    /// Whether the task is cancelled, and the time to answer for it has passed.
    fn is_overdue(&self, now: Instant) -> bool {
        self.cancellation
            .as_ref()
            .is_some_and(|cancellation| now >= cancellation.at + CANCEL_TIMEOUT)
    }
}

/// Why a process has ended.
#[derive(Debug)]
pub(super) enum Ending {
    /// The process has exited, even with status 0, or could not go on, for this reason.
    Failed(String),
    /// The process was ended, because it had not answered for a cancelled task by this time.
    Overdue(Instant),
}

impl OpenTasks {
    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(super) fn has(&self, id: JobId) -> bool {
        self.tasks.contains_key(&id)
    }

    pub(super) fn add(&mut self, task: Task, position: u64) {
        let open = OpenTask {
            task,
            position,
            credit_position: position,
            handed_at: Instant::now(),
            cancellation: None,
        };
        self.tasks.insert(open.task.id, open);
    }

    /// Passes an item on to its stream. Returns `false` if the command has no such stream.
    pub(super) fn push_item(&mut self, id: JobId, item: Bytes) -> bool {
        let Some(stream) = self.stream(id) else {
            return false;
        };

        stream.push(item);
        if let Some(drained) = stream.await_renewal() {
            self.renewals.push(drained.map(move |()| id).boxed());
        }
        true
    }

    /// Returns the stream with this id, if the command has it.
    pub(super) fn stream(&mut self, id: JobId) -> Option<&mut OpenStream> {
        self.tasks.get_mut(&id)?.task.stream.as_mut()
    }

    /// Fails each stream after the items that it has so far.
    pub(super) fn cut_streams(&mut self, reason: &str) {
        for stream in self.tasks.values_mut().filter_map(|open| open.task.stream.as_mut()) {
            stream.cut(reason.into());
        }
    }

    /// Waits until a stream is due for more credit. Returns `None` at once if none is low on it. Cancel safe.
    pub(super) async fn next_renewal(&mut self) -> Option<JobId> {
        self.renewals.next().await
    }

    /// Grants credit to a stream that is [due](Self::next_renewal) for it, unless it has ended meanwhile.
    pub(super) fn renew_credit(&mut self, id: JobId, input: &mut Input) {
        let Some(open) = self.tasks.get_mut(&id) else {
            return;
        };
        let Some(stream) = &mut open.task.stream else {
            return;
        };

        // Lines would pile up for a command that writes items and never reads. Any other has yet to get the latest
        // credit, and so will write a further item.
        if !input.has_written(open.credit_position) {
            stream.skip_renewal();
        } else if let Some(more) = stream.renew() {
            open.credit_position = input.push(&protocol::credit_line(id, more));
        }
    }

    /// Leaves the tasks open for which the command answers with `done` from now on, so that its end fails them.
    pub(super) fn refuse_success(&mut self) {
        self.refuses_success = true;
    }

    /// Settles a task by the command's answer. Returns `false` if the command has no such task.
    pub(super) fn settle(&mut self, id: JobId, mut outcome: Outcome) -> bool {
        if self.refuses_success && matches!(outcome, Outcome::Done(_)) {
            return self.has(id);
        }

        let Some(open) = self.tasks.remove(&id) else {
            return false;
        };

        if open.task.stream.is_some()
            && let Outcome::Done(answer) = &outcome
            && answer != protocol::NO_ANSWER
        {
            let advice =
                "write each item on a line of its own, or run `dchan serve` without --stream";
            outcome = Outcome::Failed(format!("the command gave a stream an `answer`: {advice}"));
        }

        // The command is not told why a task is cancelled, so its own reason lacks that cause.
        if let Outcome::Failed(reason) = &mut outcome
            && let Some(cancellation) = &open.cancellation
        {
            *reason = format!("{}: {reason}", cancellation.reason);
        }

        open.task.settle(outcome);
        true
    }

    /// Marks the tasks that were cancelled or have exceeded the time limit since the last call, and returns their ids.
    /// The time before `counts_from` does not count towards the limit.
    pub(super) fn mark_cancelled(
        &mut self,
        time_limit: Option<Duration>,
        counts_from: Instant,
    ) -> Vec<JobId> {
        let now = Instant::now();
        let mut ids = Vec::new();

        for open in self.tasks.values_mut().filter(|open| open.cancellation.is_none()) {
            let elapsed = now - open.handed_at.max(counts_from);
            let reason = if let Ok(reason) = open.task.cancelled.try_recv() {
                reason
            } else if let Some(fault) = open.task.stream.as_ref().and_then(OpenStream::fault) {
                fault.to_owned()
            } else if let Some(limit) = time_limit
                && elapsed >= limit
            {
                format!("it took longer than {limit:?}")
            } else {
                continue;
            };

            // A command that is told to stop may leave items out, and still answer with `done`.
            if let Some(stream) = &mut open.task.stream {
                stream.cut(format!("the command was stopped: {reason}"));
            }

            open.cancellation = Some(Cancellation { at: now, reason });
            ids.push(open.task.id);
        }

        ids
    }

    pub(super) fn has_overdue(&self, now: Instant) -> bool {
        self.tasks.values().any(|open| open.is_overdue(now))
    }

    /// Settles the tasks after the end of the command `name`, which has read its stdin up to `read_position`. Returns
    /// those that it has not read, in their order.
    pub(super) fn settle_read(self, name: &str, ending: &Ending, read_position: u64) -> Vec<Task> {
        let mut tasks: Vec<_> = self.tasks.into_values().collect();
        tasks.sort_unstable_by_key(|open| open.position);

        let mut unread = Vec::new();
        for open in tasks {
            let outcome = match (ending, &open.cancellation) {
                // The process was ended because of this task.
                (Ending::Overdue(at), Some(cancellation)) if open.is_overdue(*at) => {
                    Outcome::Failed(format!("{name} was ended: {}", cancellation.reason))
                }
                // The process has read no byte of this task, so the task cannot have had any effect.
                _ if open.position >= read_position => {
                    unread.push(open.task);
                    continue;
                }
                // Any task that the process has read may have caused its failure.
                (Ending::Failed(reason), _) => Outcome::Failed(reason.clone()),
                (Ending::Overdue(_), _) => {
                    Outcome::Interrupted(format!("{name} was ended because of another job or call"))
                }
            };
            open.task.settle(outcome);
        }
        unread
    }
}
