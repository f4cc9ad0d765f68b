//! Tracks a worker's jobs that the leader of the queues has lent, because the next leader asks for them (protocol rule
//! 59).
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
    inbox::{Batch, Body, Fence, FencedJob, Source, State, fence::CancelledJobs},
    lane::{LoanMark, Meta},
    wire::{Flags, NackReason},
};

/// The fenced jobs that have left the inbox and are not settled, by their numbers in the lane.
pub(super) type BegunJobs = BTreeMap<u64, FencedJob>;

impl Core {
    /// Sets the fence of this process, which also remembers the outcomes of fenced jobs. Call this before any lane is
    /// opened.
    pub(crate) fn set_fence(&mut self, fence: Arc<Fence>) {
        self.fence = Some(fence);
    }

    /// The fenced jobs that are being processed or wait here. Each comes with a flag that is set if the job will never
    /// begin, because it waits in the inbox and its own fence is below `fence`.
    pub(crate) fn fenced_jobs(&self, fence: u64) -> Vec<(FencedJob, bool)> {
        if self.fence.is_none() {
            return Vec::new();
        }

        let mut jobs = Vec::new();
        for job in self.lanes.values().flat_map(|lane| lane.work.begun.values()) {
            jobs.push((*job, false));
        }
        for job in self.queue.iter().flat_map(Batch::fenced_jobs) {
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

            for job in lane.work.begun.values() {
                jobs.push((*job, is_orphan));
            }
        }
        jobs
    }

    /// Settles the fenced jobs that are being processed, because their node stops. If there are any, this also stops the
    /// inbox, so that the application cannot settle them a second time.
    pub(crate) fn give_up_fenced_jobs(&mut self) {
        let mut jobs = Vec::new();
        for (&account, lane) in self.lanes.iter() {
            jobs.extend(lane.work.begun.keys().map(|&number| InboxJobId { account, number }));
        }
        if jobs.is_empty() {
            return;
        }

        for job in jobs {
            self.settle_job(job, Flags::default(), Some(NackReason::WorkerStopped), None);
        }
        self.hand_back(None, State::Stopped);
    }

    /// Follows the fenced jobs of this process that are cancelled. `None` unless this is the inbox of a worker.
    pub(crate) fn cancelled_jobs(&self) -> Option<watch::Receiver<CancelledJobs>> {
        Some(self.fence.as_ref()?.cancelled.subscribe())
    }

    /// Keeps track of a job that leaves the inbox until it is settled, if its queue may ask for it.
    pub(super) fn track_if_fenced(&mut self, job: InboxJobId, body: &JobBody) {
        if let Some(fenced) = body.meta().and_then(FencedJob::of)
            && let Some(lane) = self.lanes.get_mut(&job.account)
        {
            lane.work.begun.insert(job.number, fenced);
        }
    }

    /// Checks a job that leaves the inbox against the fence of this process, and raises that fence if the job's is
    /// higher. Returns whether the job may begin. A job without a fence always may.
    #[inline]
    pub(super) fn pass_fence(&self, job: InboxJobId, body: &JobBody) -> bool {
        let Some(fenced) = body.meta().and_then(FencedJob::of) else {
            return true;
        };
        let Some(fence) = &self.fence else {
            return true;
        };

        let is_of_latest_leader = fence.pass(fenced);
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
}

impl Work {
    /// Stops tracking a job that is settled, and has `fence` remember its outcome. Does nothing unless the job is
    /// [tracked](Core::track_if_fenced).
    pub(super) fn remember_outcome(
        &mut self,
        number: u64,
        nack: Option<&NackReason>,
        fence: Option<&Fence>,
    ) {
        let Some(job) = self.begun.remove(&number) else {
            return;
        };

        // An undecodable job goes on to another worker under the same stamp, so this is not its outcome.
        if let Some(fence) = fence
            && nack != Some(&NackReason::Undecodable)
        {
            fence.remember(job, nack);
        }
    }
}

impl Batch {
    /// The fenced jobs in this batch.
    fn fenced_jobs(&self) -> Vec<FencedJob> {
        match &self.body {
            Body::Records(records) => records
                .clone()
                .filter_map(|record| FencedJob::of_encoded(record.flags, record.body))
                .collect(),
            Body::Single { meta: Some(meta), .. } => Vec::from_iter(FencedJob::of(meta)),
            Body::Single { flags, pieces, meta: None } => {
                let job =
                    pieces.first().and_then(|first| FencedJob::of_encoded(*flags, first.clone()));
                Vec::from_iter(job)
            }
            // Queues send their jobs encoded, also within a process.
            Body::Values(_) => Vec::new(),
        }
    }
}

impl FencedJob {
    /// Identifies a job by its metadata. `None` unless a queue has lent the job.
    fn of(meta: &Meta) -> Option<Self> {
        let LoanMark { stamp, fence } = meta.loan?;
        Some(Self { id: meta.job?, stamp, fence })
    }

    /// Like [`of`](Self::of), for a job whose metadata is still encoded at the start of `message`.
    fn of_encoded(mut flags: Flags, mut message: Bytes) -> Option<Self> {
        let meta = Meta::detach(&mut flags, &mut message)?;
        Self::of(&meta)
    }
}
