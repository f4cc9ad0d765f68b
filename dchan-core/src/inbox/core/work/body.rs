//! Extracts the payload of a single job from a batch.

use bytes::Bytes;

use crate::{
    inbox::{Batch, Body},
    lane::{ErasedQueue, Meta},
    wire::{Flags, Record},
};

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
}
