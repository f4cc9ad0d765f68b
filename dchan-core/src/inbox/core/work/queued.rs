//! Tracks a worker's jobs that are stored in a durable queue, whose next process or next leader asks for them.
//!
//! Such a *stored* job is a node's *own* if it comes from a queue on the sending node's disk. It is *fenced* if the
//! leader of the replicated queues has lent it (protocol rule 59).
//!
//! A *fence* is a number that is higher for each later leader, and a job carries that of its leader. A process begins
//! no job whose fence is below the highest one that it has seen. A *stamp* tells apart jobs, or attempts of one job,
//! that have the same id.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use tokio::sync::watch;

use super::{Core, InboxJobId, JobBody, Work};
use crate::{
    base::environment::{Step, observe},
    inbox::{
        Batch, Body, Fence, FencedJob, QueueOutcomes, Source, StampedJob, fence::CancelledJobs,
    },
    lane::Meta,
    wire::{Flags, NackReason},
};

/// The stored jobs that have left the inbox and are not settled, by their numbers in the lane.
pub(super) type StoredJobs = BTreeMap<u64, StoredJob>;

/// A job of a durable queue. A node's own queue and a replicated one may have the same name, ids and stamps, so neither
/// must find the jobs of the other.
#[derive(Clone, Copy)]
pub(super) enum StoredJob {
    Own(StampedJob),
    Fenced(FencedJob),
}

/// Where a worker records the outcomes of stored jobs.
pub(in crate::inbox::core) struct OutcomeHistory {
    own: QueueOutcomes,
    fence: Arc<Fence>,
}

impl Core {
    /// Sets where the outcomes of stored jobs are recorded. Call this before any lane is opened.
    pub(crate) fn remember_in(&mut self, own: QueueOutcomes, fence: Arc<Fence>) {
        self.history = Some(OutcomeHistory { own, fence });
    }

    /// The jobs of nodes' own queues that wait here or are being processed.
    pub(crate) fn queued_jobs(&self) -> Vec<StampedJob> {
        self.begun_stored()
            .chain(self.waiting_stored())
            .filter_map(StoredJob::own)
            .collect()
    }

    /// The fenced jobs that are being processed or wait here. Each comes with a flag that is set if the job will never
    /// begin, because it waits in the inbox and its own fence is below `fence`.
    pub(crate) fn fenced_jobs(&self, fence: u64) -> Vec<(FencedJob, bool)> {
        if self.history.is_none() {
            return Vec::new();
        }

        let mut jobs = Vec::new();
        for job in self.begun_stored().filter_map(StoredJob::fenced) {
            jobs.push((job, false));
        }
        for job in self.waiting_stored().filter_map(StoredJob::fenced) {
            let is_fenced_off = job.fence.get() < fence;
            jobs.push((job, is_fenced_off));
        }
        jobs
    }

    /// The fenced jobs that are being processed. Each comes with a flag that is set if the job is an orphan: its lane
    /// has ended or has no connection, so its leader may have given it up (protocol rule 82).
    pub(crate) fn begun_fenced_jobs(&self) -> Vec<(FencedJob, bool)> {
        let mut jobs = Vec::new();
        for lane in self.lanes.values() {
            let is_detached =
                matches!(lane.source, Source::Remote { .. }) && !lane.inbound.has_connection();
            let is_orphan = lane.ended || lane.work.given_up || is_detached;

            for job in lane.work.stored.values().copied().filter_map(StoredJob::fenced) {
                jobs.push((job, is_orphan));
            }
        }
        jobs
    }

    /// Follows the fenced jobs of this process that are cancelled. `None` unless this is the inbox of a worker.
    pub(crate) fn cancelled_jobs(&self) -> Option<watch::Receiver<CancelledJobs>> {
        let history = self.history.as_ref()?;
        Some(history.fence.cancelled.subscribe())
    }

    /// Keeps track of a job that leaves the inbox until it is settled, if its queue may ask for it.
    pub(super) fn track_if_stored(&mut self, job: InboxJobId, body: &JobBody) {
        let Some(stored) = body.meta().and_then(StoredJob::of) else {
            return;
        };
        let Some(lane) = self.lanes.get_mut(&job.account) else {
            return;
        };

        // An own queue in this process ends together with the worker, so its next process cannot ask here. A leader in
        // this process can be replaced while the worker goes on.
        let is_remote = matches!(lane.source, Source::Remote { .. });
        if is_remote || stored.fenced().is_some() {
            lane.work.stored.insert(job.number, stored);
        }
    }

    /// Checks a job that leaves the inbox against the fence of this process, and raises that fence if the job's is
    /// higher. Returns whether the job may begin. A job without a fence always may.
    #[inline]
    pub(super) fn pass_fence(&self, job: InboxJobId, body: &JobBody) -> bool {
        let Some(StoredJob::Fenced(fenced)) = body.meta().and_then(StoredJob::of) else {
            return true;
        };
        let Some(history) = &self.history else {
            return true;
        };

        let is_of_latest_leader = history.fence.pass(fenced);
        if !is_of_latest_leader {
            return false;
        }
        // If the lane has ended, the leader may have lent the job to another worker.
        if self.lanes.get(&job.account).is_none_or(|lane| lane.ended || lane.work.given_up) {
            return false;
        }

        observe(|| Step::Began { fence: fenced.fence.get() });
        true
    }

    /// The stored jobs that have left the inbox and are not settled.
    fn begun_stored(&self) -> impl Iterator<Item = StoredJob> {
        self.lanes.values().flat_map(|lane| lane.work.stored.values().copied())
    }

    /// The stored jobs that are still in the inbox.
    fn waiting_stored(&self) -> impl Iterator<Item = StoredJob> {
        self.queue.iter().flat_map(Batch::stored_jobs)
    }
}

impl Work {
    /// Stops tracking a job that is settled, and adds its outcome to `history`. Does nothing unless the job is
    /// [tracked](Core::track_if_stored).
    pub(super) fn remember_outcome(
        &mut self,
        number: u64,
        nack: Option<&NackReason>,
        history: Option<&OutcomeHistory>,
    ) {
        let Some(job) = self.stored.remove(&number) else {
            return;
        };
        let Some(history) = history else {
            return;
        };

        match (job, nack) {
            // The job goes on to another worker under the same stamp, so this is not its outcome.
            (_, Some(NackReason::Undecodable)) => {}
            // A node's own queue keeps one stamp for all attempts, so a return is not the job's outcome either.
            (StoredJob::Own(_), Some(NackReason::Returned)) => {}
            (StoredJob::Own(job), _) => history.own.add(job, nack.cloned()),
            (StoredJob::Fenced(job), _) => history.fence.remember(job, nack),
        }
    }
}

impl Batch {
    /// The stored jobs in this batch.
    fn stored_jobs(&self) -> Vec<StoredJob> {
        match &self.body {
            Body::Records(records) => records
                .clone()
                .filter_map(|record| StoredJob::of_encoded(record.flags, record.body))
                .collect(),
            Body::Single { meta: Some(meta), .. } => Vec::from_iter(StoredJob::of(meta)),
            Body::Single { flags, pieces, meta: None } => {
                let job =
                    pieces.first().and_then(|first| StoredJob::of_encoded(*flags, first.clone()));
                Vec::from_iter(job)
            }
            // Queues send their jobs encoded, also within a process.
            Body::Values(_) => Vec::new(),
        }
    }
}

impl StoredJob {
    /// Identifies a job by its metadata. `None` unless a durable queue stores the job.
    fn of(meta: &Meta) -> Option<Self> {
        let id = meta.job?;
        if !meta.is_queued() {
            return None;
        }

        let stamp = meta.queued.stamp();
        match (stamp, meta.fence) {
            (Some(stamp), Some(fence)) => Some(Self::Fenced(FencedJob { id, stamp, fence })),
            _ => Some(Self::Own(StampedJob { id, stamp })),
        }
    }

    /// Like [`of`](Self::of), for a job whose metadata is still encoded at the start of `message`.
    fn of_encoded(mut flags: Flags, mut message: Bytes) -> Option<Self> {
        let meta = Meta::detach(&mut flags, &mut message)?;
        Self::of(&meta)
    }

    fn own(self) -> Option<StampedJob> {
        if let Self::Own(job) = self { Some(job) } else { None }
    }

    fn fenced(self) -> Option<FencedJob> {
        if let Self::Fenced(job) = self { Some(job) } else { None }
    }
}
