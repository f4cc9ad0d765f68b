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
    done: VecDeque<(QueueKey, StampedJob)>,
    failed: VecDeque<((QueueKey, StampedJob), NackReason)>,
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
    /// The part of this memory for the queue with that name.
    pub(crate) fn of_queue(self: &Arc<Self>, queue: &Namespace) -> QueueOutcomes {
        QueueOutcomes { all: self.clone(), queue: QueueKey::of(queue) }
    }

    /// Those of these jobs that were finished here, and how.
    pub(crate) fn find(&self, asked: &AskedJobs) -> Vec<(JobId, Option<NackReason>)> {
        let is_asked = |(queue, job): &(QueueKey, StampedJob)| {
            asked.queue.is_none_or(|asked| asked == *queue) && asked.has(*job)
        };
        let finished = self.0.lock();
        let failed = finished.failed.iter().filter(|(job, _)| is_asked(job));
        // A job that has failed may have been done later.
        let mut found: Vec<_> = failed.map(|((_, job), why)| (job.id, Some(why.clone()))).collect();
        found.extend(
            finished.done.iter().filter(|job| is_asked(job)).map(|(_, job)| (job.id, None)),
        );
        found
    }
}

impl QueueOutcomes {
    /// Remembers the outcome of a job: done or, with `nack`, why not.
    pub(crate) fn add(&self, job: StampedJob, nack: Option<NackReason>) {
        let (mut finished, job) = (self.all.0.lock(), (self.queue, job));
        match nack {
            None => push(&mut finished.done, job, MAX_DONE_JOBS),
            Some(why) => push(&mut finished.failed, (job, why), MAX_FAILED_JOBS),
        }
    }
}

impl AskedJobs {
    pub(crate) fn new(queue: Option<&Namespace>, stamps: BTreeMap<JobId, Option<u64>>) -> Self {
        Self { queue: queue.map(QueueKey::of), stamps }
    }

    /// Whether workers of this channel can have such jobs.
    pub(crate) fn may_be_in(&self, channel: &Namespace) -> bool {
        self.queue.is_none_or(|queue| queue == QueueKey::of(channel))
    }

    /// Whether a job of the right queue is among them. A missing stamp matches any.
    pub(crate) fn has(&self, job: StampedJob) -> bool {
        let stamp = self.stamps.get(&job.id);
        stamp.is_some_and(|stamp| stamp.zip(job.stamp).is_none_or(|(asked, has)| asked == has))
    }
}

fn push<T>(queue: &mut VecDeque<T>, new: T, most: usize) {
    if queue.len() == most {
        queue.pop_front();
    }
    queue.push_back(new);
}
