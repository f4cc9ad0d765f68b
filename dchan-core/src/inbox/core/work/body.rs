//! Extracts the payload of a single job from a batch.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    inbox::{Batch, Body},
    lane::{ErasedQueue, ReceiptCell, detach_headers},
    wire::{Flags, Record},
};

/// The payload of a job.
pub(crate) enum JobBody {
    Record(Bytes),
    /// A message in pieces: see [`Body::Single`].
    Pieces(Vec<Bytes>, Option<Arc<ReceiptCell>>),
    /// A queue with just this value, of a sender in this process.
    Value(Box<dyn ErasedQueue>),
}

impl JobBody {
    /// Returns the receipt, which the message shares with a local sender, or which holds the headers of a remote one.
    pub(crate) fn receipt(&self) -> Option<Arc<ReceiptCell>> {
        match self {
            Self::Record(_) => None,
            Self::Pieces(_, receipt) => receipt.clone(),
            Self::Value(queue) => queue.receipt(),
        }
    }

    /// Returns the content for a sender in this process, which has kept no copy. Other nodes have kept theirs: for
    /// their jobs the result may be `None`, and is not used.
    pub(crate) fn into_value(self, flags: Flags) -> Option<Body> {
        match self {
            Self::Record(_) => None,
            Self::Pieces(pieces, receipt) => Some(Body::Single { flags, pieces, receipt }),
            Self::Value(queue) => Some(Body::Values(queue)),
        }
    }
}

impl Batch {
    /// Removes the first message. Returns its flags, its size and its content.
    pub(super) fn pop(&mut self) -> Option<(Flags, u64, JobBody)> {
        let (flags, bytes, body) = match &mut self.body {
            Body::Records(records) => {
                let Record { mut flags, mut body } = records.next()?;
                let (bytes, mut receipt) = (body.len() as u64, None);
                detach_headers(&mut flags, &mut body, &mut receipt);
                let body = match receipt {
                    None => JobBody::Record(body),
                    Some(_) => JobBody::Pieces(vec![body], receipt),
                };
                (flags, bytes, body)
            }
            Body::Single { flags, pieces, receipt } => {
                // It is the only message. Its headers may be among the pieces, or in the receipt.
                let bytes = self.bytes;
                pieces.iter_mut().take(1).for_each(|first| detach_headers(flags, first, receipt));
                (*flags, bytes, JobBody::Pieces(std::mem::take(pieces), receipt.take()))
            }
            Body::Values(queue) => {
                let (flags, value) = queue.pop()?;
                (flags, value.bytes(), JobBody::Value(value))
            }
        };
        self.first += 1;
        self.count = self.count.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        Some((flags, bytes, body))
    }
}
