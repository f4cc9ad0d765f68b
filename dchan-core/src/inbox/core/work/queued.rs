//! Tracks a worker's jobs that are stored in a durable queue, whose next process or next leader asks for them.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::watch;

use super::{Core, InboxJobId, JobBody, Work};
use crate::{
    base::environment::{Step, observe},
    inbox::{
        Batch, Body, Fence, FencedJob, QueueOutcomes, Source, StampedJob, fence::CancelledJobs,
    },
    lane::Meta,
    wire::NackReason,
};

/// The jobs of queues that have left the inbox and are not settled, by their numbers in the lane.
pub(super) type QueuedJobs = BTreeMap<u64, StoredJob>;

/// A job of a durable queue. A node's own queue and a replicated one may have the same name, ids and stamps, so neither
/// must find the jobs of the other.
#[derive(Clone, Copy)]
pub(super) enum StoredJob {
    Own(StampedJob),
    Fenced(FencedJob),
}

/// Where a worker records the outcomes of stored jobs.
pub(in crate::inbox::core) struct Memory {
    own: QueueOutcomes,
    fence: Arc<Fence>,
}

impl Core {
    /// Sets where the outcomes of these jobs are recorded. Call this before any lane is opened.
    pub(crate) fn remember_in(&mut self, own: QueueOutcomes, fence: Arc<Fence>) {
        self.memory = Some(Memory { own, fence });
    }

    /// The jobs of nodes' own queues that wait here or are being processed.
    pub(crate) fn queued_jobs(&self) -> Vec<StampedJob> {
        self.begun_stored()
            .chain(self.waiting_stored())
            .filter_map(StoredJob::own)
            .collect()
    }

    /// The fenced jobs that are being processed or wait here, each with whether it waits in vain, as it cannot pass `fence`.
    pub(crate) fn fenced_jobs(&self, fence: u64) -> Vec<(FencedJob, bool)> {
        if self.memory.is_none() {
            return Vec::new();
        }
        let begun = self.begun_stored().filter_map(StoredJob::fenced).map(|job| (job, false));
        let waiting = self.waiting_stored().filter_map(StoredJob::fenced);
        begun.chain(waiting.map(|job| (job, job.fence.get() < fence))).collect()
    }

    /// The fenced jobs that are being processed, each with whether its leader may have given it up.
    pub(crate) fn begun_fenced_jobs(&self) -> Vec<(FencedJob, bool)> {
        let of_lanes = self.lanes.values().flat_map(|lane| {
            let is_detached =
                matches!(lane.source, Source::Remote { .. }) && !lane.inbound.has_connection();
            let is_orphan = lane.ended || lane.work.lost || is_detached;
            lane.work
                .queued
                .values()
                .filter_map(move |job| Some((job.fenced()?, is_orphan)))
        });
        of_lanes.collect()
    }

    /// Follows the fenced jobs of this process that are cancelled. `None` unless this is the inbox of a worker.
    pub(crate) fn cancelled_jobs(&self) -> Option<watch::Receiver<CancelledJobs>> {
        Some(self.memory.as_ref()?.fence.cancelled.subscribe())
    }

    /// Records that a job has left the inbox.
    pub(super) fn on_begun(&mut self, job: InboxJobId, body: &JobBody) {
        let Some(stored) = body.meta().and_then(StoredJob::of) else {
            return;
        };
        // A node's own queue ends together with its workers in the same process, but a leader does not.
        if let Some(lane) = self.lanes.get_mut(&job.slot)
            && (matches!(lane.source, Source::Remote { .. }) || stored.fenced().is_some())
        {
            lane.work.queued.insert(job.number, stored);
        }
    }

    /// Whether a job that leaves the inbox must not begin, because a later leader is known, or because its lane has
    /// ended and so its leader may have lent it to another worker.
    #[inline]
    pub(super) fn is_fenced_off(&self, job: InboxJobId, body: &JobBody) -> bool {
        let fenced = body.meta().and_then(StoredJob::of).and_then(StoredJob::fenced);
        let (Some(fenced), Some(memory)) = (fenced, &self.memory) else {
            return false;
        };
        let is_off = !memory.fence.pass(fenced)
            || self.lanes.get(&job.slot).is_none_or(|lane| lane.ended || lane.work.lost);
        if !is_off {
            observe(|| Step::Began { fence: fenced.fence.get() });
        }
        is_off
    }

    fn begun_stored(&self) -> impl Iterator<Item = StoredJob> {
        self.lanes.values().flat_map(|lane| lane.work.queued.values().copied())
    }

    fn waiting_stored(&self) -> impl Iterator<Item = StoredJob> {
        self.queue.iter().flat_map(Batch::stored_jobs)
    }
}

impl Work {
    /// Remembers the outcome of a job, if it is one of a queue.
    pub(super) fn remember(
        &mut self,
        number: u64,
        nack: Option<&NackReason>,
        memory: Option<&Memory>,
    ) {
        let Some((job, memory)) = self.queued.remove(&number).zip(memory) else {
            return;
        };
        match (job, nack) {
            // The job goes on to another worker under the same stamp, so this is not its outcome.
            (_, Some(NackReason::Undecodable)) => {}
            // A node's own queue keeps the stamp for all attempts.
            (StoredJob::Own(_), Some(NackReason::Returned)) => {}
            (StoredJob::Own(job), _) => memory.own.add(job, nack.cloned()),
            (StoredJob::Fenced(job), _) => memory.fence.remember(job, nack),
        }
    }
}

impl Batch {
    /// Its jobs that a queue keeps.
    fn stored_jobs(&self) -> Vec<StoredJob> {
        let read = |mut flags, mut body| StoredJob::of(&*Meta::detach(&mut flags, &mut body)?);
        match &self.body {
            Body::Records(records) => {
                records.clone().filter_map(|record| read(record.flags, record.body)).collect()
            }
            Body::Single { meta: Some(meta), .. } => StoredJob::of(meta).into_iter().collect(),
            Body::Single { flags, pieces, meta: None } => pieces
                .first()
                .and_then(|first| read(*flags, first.clone()))
                .into_iter()
                .collect(),
            // Queues send their jobs encoded, also within a process.
            Body::Values(_) => Vec::new(),
        }
    }
}

impl StoredJob {
    fn of(meta: &Meta) -> Option<Self> {
        let (id, stamp) = (meta.job?, meta.queued?);
        Some(match stamp.zip(meta.fence) {
            Some((stamp, fence)) => Self::Fenced(FencedJob { id, stamp, fence }),
            None => Self::Own(StampedJob { id, stamp }),
        })
    }

    fn own(self) -> Option<StampedJob> {
        if let Self::Own(job) = self { Some(job) } else { None }
    }

    fn fenced(self) -> Option<FencedJob> {
        if let Self::Fenced(job) = self { Some(job) } else { None }
    }
}
