//! A bounded history of the outcomes of jobs from durable queues.
//!
//! When the process of a queue restarts, it asks the workers for the outcomes of the jobs that they held. An id alone
//! does not identify a job: each queue has its own ids, and an id can be reused once its job is over.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{JobId, Namespace, wire::NackReason};

/// The number of completed jobs that are remembered. A healthy queue has stored their outcomes long before they are
/// evicted.
const MAX_DONE_JOBS: usize = 64 * 1024;
/// The number of failed jobs that are remembered.
const MAX_FAILED_JOBS: usize = 1024;

/// The queued jobs that workers in this process have finished most recently.
#[derive(Debug, Default)]
pub(crate) struct FinishedJobs(Mutex<Finished>);

#[derive(Debug, Default)]
struct Finished {
    /// Oldest first.
    done: VecDeque<FinishedJob>,
    /// Oldest first, each with the reason why it was not done.
    failed: VecDeque<(FinishedJob, NackReason)>,
}

/// Identifies a job among those of all queues.
#[derive(Debug)]
struct FinishedJob {
    queue: QueueKey,
    job: StampedJob,
}

/// The hash of the name of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct QueueKey(u64);

/// A job within its queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StampedJob {
    pub(crate) id: JobId,
    /// Distinguishes the job from earlier and later jobs with the same id. It is `None` from nodes of release 0.3.
    pub(crate) stamp: Option<u64>,
}

/// Where the workers of one queue record their outcomes.
#[derive(Debug)]
pub(crate) struct QueueOutcomes {
    all: Arc<FinishedJobs>,
    queue: QueueKey,
}

/// The jobs that a queue asks for.
pub(crate) struct AskedJobs {
    /// `None` stands for any queue, as nodes of release 0.3 name none.
    queue: Option<QueueKey>,
    stamps: BTreeMap<JobId, Option<u64>>,
}

impl QueueKey {
    fn of(queue: &Namespace) -> Self {
        let mut hasher = DefaultHasher::new();
        queue.hash(&mut hasher);
        Self(hasher.finish())
    }
}

impl FinishedJobs {
    /// The part of this history for the queue with that name.
    pub(crate) fn of_queue(self: &Arc<Self>, queue: &Namespace) -> QueueOutcomes {
        QueueOutcomes { all: self.clone(), queue: QueueKey::of(queue) }
    }

    /// Returns the asked jobs that were finished here, each with the reason if it was not done.
    pub(crate) fn find(&self, asked: &AskedJobs) -> Vec<(JobId, Option<NackReason>)> {
        let finished = self.0.lock();
        let mut found = Vec::new();

        // Failures come first, because a job that has failed may have been done later.
        for (failed, why) in &finished.failed {
            if asked.includes(failed) {
                found.push((failed.job.id, Some(why.clone())));
            }
        }
        for done in &finished.done {
            if asked.includes(done) {
                found.push((done.job.id, None));
            }
        }
        found
    }
}

impl QueueOutcomes {
    /// Remembers the outcome of a job: done or, with `nack`, why not.
    pub(crate) fn add(&self, job: StampedJob, nack: Option<NackReason>) {
        let job = FinishedJob { queue: self.queue, job };
        let mut finished = self.all.0.lock();
        match nack {
            None => push_bounded(&mut finished.done, job, MAX_DONE_JOBS),
            Some(why) => push_bounded(&mut finished.failed, (job, why), MAX_FAILED_JOBS),
        }
    }
}

impl AskedJobs {
    /// Asks for the jobs with these ids and stamps in `queue` or, without one, in any queue.
    pub(crate) fn new(queue: Option<&Namespace>, stamps: BTreeMap<JobId, Option<u64>>) -> Self {
        Self { queue: queue.map(QueueKey::of), stamps }
    }

    /// Whether workers of this channel can have such jobs.
    pub(crate) fn may_be_in(&self, channel: &Namespace) -> bool {
        self.queue.is_none_or(|queue| queue == QueueKey::of(channel))
    }

    /// Whether `job` is asked for, provided that it is of the right queue. A missing stamp matches any stamp.
    pub(crate) fn has(&self, job: StampedJob) -> bool {
        let Some(&asked_stamp) = self.stamps.get(&job.id) else {
            return false;
        };

        match (asked_stamp, job.stamp) {
            (Some(asked), Some(found)) => asked == found,
            _ => true,
        }
    }

    /// Whether a finished job of any queue is asked for.
    fn includes(&self, finished: &FinishedJob) -> bool {
        self.queue.is_none_or(|queue| queue == finished.queue) && self.has(finished.job)
    }
}

/// Appends an entry to a history of at most `max` entries, and evicts the oldest one if that is full.
fn push_bounded<T>(history: &mut VecDeque<T>, entry: T, max: usize) {
    if history.len() == max {
        history.pop_front();
    }
    history.push_back(entry);
}
