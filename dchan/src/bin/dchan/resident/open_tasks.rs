//! The tasks that one process of a resident command has been given, and has not answered.

use std::{collections::HashMap, time::Duration};

use dchan::JobId;
use tokio::time::Instant;

use super::Task;
use crate::subprocess::Outcome;

/// How long the command may take to answer for a task that is cancelled.
pub(super) const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct OpenTasks(HashMap<JobId, OpenTask>);

#[derive(Debug)]
struct OpenTask {
    task: Task,
    /// Of its line in the command's stdin.
    position: u64,
    handed: Instant,
    /// When the command was told to stop it, and why.
    cancelled: Option<(Instant, String)>,
}

impl OpenTask {
    fn is_overdue(&self, now: Instant) -> bool {
        self.cancelled.as_ref().is_some_and(|(at, _)| now >= *at + CANCEL_TIMEOUT)
    }
}

/// Why a process has ended.
#[derive(Debug)]
pub(super) enum Ending {
    /// By its own fault, which this describes.
    Failed(String),
    /// It had not answered for a cancelled task by this time.
    Overdue(Instant),
}

impl OpenTasks {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has(&self, id: JobId) -> bool {
        self.0.contains_key(&id)
    }

    pub(super) fn add(&mut self, task: Task, position: u64) {
        self.0
            .insert(task.id, OpenTask { task, position, handed: Instant::now(), cancelled: None });
    }

    /// Settles a task by the command's answer. Returns `false` if the command has no such task.
    pub(super) fn settle(&mut self, id: JobId, outcome: Outcome) -> bool {
        let Some(OpenTask { task, cancelled, .. }) = self.0.remove(&id) else {
            return false;
        };
        task.settle(match (outcome, cancelled) {
            (Outcome::Failed(reason), Some((_, why))) => {
                Outcome::Failed(format!("{why}: {reason}"))
            }
            (outcome, _) => outcome,
        });
        true
    }

    /// Marks the tasks that were cancelled or have exceeded the time limit since the last call, and returns their ids.
    /// The time before `from` does not count towards the limit.
    pub(super) fn take_cancelled(&mut self, limit: Option<Duration>, from: Instant) -> Vec<JobId> {
        let (now, mut ids) = (Instant::now(), Vec::new());
        for open in self.0.values_mut().filter(|open| open.cancelled.is_none()) {
            let exceeded = limit.filter(|limit| now - open.handed.max(from) >= *limit);
            let late = exceeded.map(|limit| format!("it took longer than {limit:?}"));
            if let Some(why) = open.task.cancelled.try_recv().ok().or(late) {
                open.cancelled = Some((now, why));
                ids.push(open.task.id);
            }
        }
        ids
    }

    pub(super) fn has_overdue(&self, now: Instant) -> bool {
        self.0.values().any(|open| open.is_overdue(now))
    }

    /// Settles all tasks after the end of the command `name`, which has read its stdin up to the position `read`.
    pub(super) fn abandon(self, name: &str, ending: &Ending, read: u64) {
        for open in self.0.into_values() {
            let outcome = match (ending, &open.cancelled) {
                (Ending::Overdue(at), Some((_, why))) if open.is_overdue(*at) => {
                    Outcome::Failed(format!("{name} was ended: {why}"))
                }
                _ if open.position >= read => Outcome::Unread,
                (Ending::Failed(reason), _) => Outcome::Failed(reason.clone()),
                (Ending::Overdue(_), _) => {
                    Outcome::Interrupted(format!("{name} was ended because of another job or call"))
                }
            };
            open.task.settle(outcome);
        }
    }
}
