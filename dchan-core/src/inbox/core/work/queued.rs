//! Tracks a worker's jobs that are stored in a durable queue of another process.

use std::collections::BTreeMap;

use super::{Core, InboxJobId, JobBody, Work};
use crate::{
    inbox::{Batch, Body, QueueOutcomes, Source, StampedJob},
    lane::Meta,
    wire::NackReason,
};

/// The jobs of queues that have left the inbox and are not settled, by their numbers in the lane.
pub(super) type QueuedJobs = BTreeMap<u64, StampedJob>;

impl Core {
    /// Sets where the outcomes of these jobs are recorded. Call this before any lane is opened.
    pub(crate) fn remember_in(&mut self, finished: QueueOutcomes) {
        self.finished = Some(finished);
    }

    /// The ids of all such jobs that wait here or are being processed.
    pub(crate) fn queued_jobs(&self) -> Vec<StampedJob> {
        let begun = self.lanes.values().flat_map(|lane| lane.work.queued.values().copied());
        begun.chain(self.queue.iter().flat_map(Batch::queued_jobs)).collect()
    }

    /// Records that a job has left the inbox.
    pub(super) fn on_begun(&mut self, job: InboxJobId, body: &JobBody) {
        let Some(id) = body.meta().and_then(queued_id) else { return };
        if let Some(lane) = self.lanes.get_mut(&job.slot)
            && matches!(lane.source, Source::Remote { .. })
        {
            lane.work.queued.insert(job.number, id);
        }
    }
}

impl Work {
    /// Remembers the outcome of a job, if it is one of a queue.
    pub(super) fn remember(
        &mut self,
        number: u64,
        nack: Option<&NackReason>,
        finished: Option<&QueueOutcomes>,
    ) {
        if let Some(id) = self.queued.remove(&number)
            && let Some(finished) = finished
            && !matches!(nack, Some(NackReason::Returned | NackReason::Undecodable))
        {
            finished.add(id, nack.cloned());
        }
    }
}

impl Batch {
    /// The ids of its jobs that a queue of another process keeps.
    fn queued_jobs(&self) -> Vec<StampedJob> {
        let read = |mut flags, mut body| queued_id(&*Meta::detach(&mut flags, &mut body)?);
        match &self.body {
            Body::Records(records) => {
                records.clone().filter_map(|record| read(record.flags, record.body)).collect()
            }
            Body::Single { meta: Some(meta), .. } => queued_id(meta).into_iter().collect(),
            Body::Single { flags, pieces, meta: None } => {
                pieces.first().and_then(|first| read(*flags, first.clone())).into_iter().collect()
            }
            Body::Values(_) => Vec::new(),
        }
    }
}

fn queued_id(meta: &Meta) -> Option<StampedJob> {
    Some(StampedJob { id: meta.job?, stamp: meta.queued? })
}
