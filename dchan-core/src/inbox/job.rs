//! A single job, as it leaves its batch.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    NodeId,
    inbox::{AnnouncedType, Batch, Body, FencedJob},
    lane::{AccountId, ErasedQueue, LoanMark, Meta},
    wire::{Flags, Record},
};

/// Identifies a job within an inbox, by its lane and its number in that lane. Applications see a
/// [`JobId`](crate::JobId) instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InboxJobId {
    pub(crate) account: AccountId,
    pub(crate) number: u64,
}

/// A job for the application.
pub(crate) struct Arrived {
    pub(crate) id: InboxJobId,
    /// The id that the job has for applications, unless its metadata has one from an earlier attempt.
    pub(crate) first_id: crate::JobId,
    pub(crate) from: NodeId,
    pub(crate) flags: Flags,
    pub(crate) body: JobBody,
    /// The sender is in this process, and has kept no copy of the message.
    pub(crate) is_local: bool,
    /// The type that the sending node has announced. `None` if it is known to fit, or the job is a value.
    pub(crate) announced_type: Option<Arc<AnnouncedType>>,
}

/// The payload of a job.
pub(crate) enum JobBody {
    /// A small message from another node.
    Record(Bytes, Option<Box<Meta>>),
    /// A message in pieces: see [`Body::Single`].
    Pieces(Vec<Bytes>, Option<Box<Meta>>),
    /// A queue with just this value, of a sender in this process.
    Value(Box<dyn ErasedQueue>),
}

/// A job that was removed from its batch.
pub(super) struct PoppedJob {
    pub(super) flags: Flags,
    /// The buffer capacity that the job has used.
    pub(super) bytes: u64,
    pub(super) body: JobBody,
}

impl JobBody {
    /// Returns the job's metadata, if it has any.
    pub(crate) fn meta(&self) -> Option<&Meta> {
        match self {
            Self::Record(_, meta) | Self::Pieces(_, meta) => meta.as_deref(),
            Self::Value(queue) => queue.meta(),
        }
    }

    /// Returns the content for a sender in this process, which has kept no copy. Other nodes have kept theirs: for
    /// their jobs the result may be `None`, and is not used.
    pub(crate) fn into_value(self, flags: Flags) -> Option<Body> {
        match self {
            Self::Record(..) => None,
            Self::Pieces(pieces, meta) => Some(Body::Single { flags, pieces, meta }),
            Self::Value(queue) => Some(Body::Values(queue)),
        }
    }
}

impl Batch {
    /// Removes the first message.
    pub(super) fn pop(&mut self) -> Option<PoppedJob> {
        let job = match &mut self.body {
            Body::Records(records) => {
                let Record { mut flags, mut body } = records.next()?;
                // The size includes the metadata, so it is read before that is detached.
                let bytes = body.len() as u64;
                let meta = Meta::detach(&mut flags, &mut body);
                PoppedJob { flags, bytes, body: JobBody::Record(body, meta) }
            }
            Body::Single { flags, pieces, meta } => {
                // The batch has only this message. Its metadata is in the first piece if it comes from another node.
                let detached = pieces.first_mut().and_then(|first| Meta::detach(flags, first));
                let meta = detached.or(meta.take());
                let body = JobBody::Pieces(std::mem::take(pieces), meta);
                PoppedJob { flags: *flags, bytes: self.bytes, body }
            }
            Body::Values(queue) => {
                let (flags, value) = queue.pop()?;
                PoppedJob { flags, bytes: value.bytes(), body: JobBody::Value(value) }
            }
        };

        self.first += 1;
        self.count = self.count.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(job.bytes);
        Some(job)
    }

    /// The fenced jobs in this batch.
    pub(super) fn fenced_jobs(&self) -> Vec<FencedJob> {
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
    pub(super) fn of(meta: &Meta) -> Option<Self> {
        let LoanMark { stamp, fence } = meta.loan?;
        Some(Self { id: meta.job?, stamp, fence })
    }

    /// Like [`of`](Self::of), for a job whose metadata is still encoded at the start of `message`.
    fn of_encoded(mut flags: Flags, mut message: Bytes) -> Option<Self> {
        let meta = Meta::detach(&mut flags, &mut message)?;
        Self::of(&meta)
    }
}
