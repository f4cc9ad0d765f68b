//! The metadata of a message, and its encoding in the [block](HeaderBlock) that precedes the message on the wire.
//!
//! The block has the application's headers, followed by *node entries*: the values `dchan.…` that the sending node adds
//! for jobs and for copies of broadcasts.

use std::{
    fmt::{self, Write},
    num::NonZeroU64,
    sync::Arc,
};

use bytes::{Buf, Bytes};

use super::{Attempt, CopyMark, Destination, Key, Outcome, ReceiptCell};
use crate::{
    Headers, JobId,
    headers::{HeaderBlock, put_block},
    lane::RecordWriter,
    wire::{FilterNote, Flags},
};

/// The keys of the entries that the sending node adds to the block: see `docs/internals/wire.md`.
const JOB_KEY: &str = "dchan.job";
const STAMP_KEY: &str = "dchan.stamp";
const FENCE_KEY: &str = "dchan.fence";
const ATTEMPT_KEY: &str = "dchan.attempt";
const TOPIC_KEY: &str = "dchan.topic";
const COPY_KEY: &str = "dchan.copy";
const NOTE_KEY: &str = "dchan.note";

/// Everything that accompanies the content of a message. Most messages have none of it.
///
/// The first six fields are sent to the receiver. The others stay in the sending process.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meta {
    pub(crate) headers: Headers,
    /// The id of a job, if it comes from a queue or has had an attempt. Otherwise the id is derived from its lane.
    pub(crate) job: Option<JobId>,
    /// Set for the job of a queue, which stores it until it is done. Workers remember the outcomes of such jobs.
    pub(crate) loan: Option<LoanMark>,
    /// The attempt at the job of a queue.
    pub(crate) attempt: Option<Box<Attempt>>,
    /// Identifies a copy of a broadcast, unless it follows the previous copy in its lane.
    pub(crate) copy: Option<CopyMark>,
    /// Says for which subscriptions a copy is, if its publisher has applied an update since the previous one.
    pub(crate) note: Option<Box<FilterNote>>,
    /// The hash of the key that selects the receiver (rule `lane-keys`).
    pub(crate) key: Option<Key>,
    pub(crate) destination: Destination,
    /// The node is shutting down, so the current attempt is the last.
    pub(crate) is_last_attempt: bool,
    pub(crate) receipt: Option<Arc<ReceiptCell>>,
}

/// Identifies one hand-out of a job by the leader of the queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoanMark {
    /// Distinguishes the loan from all others of jobs with the same id.
    pub(crate) stamp: u64,
    /// The fence of the leader. Each later leader has a higher one, and a worker begins no job whose fence is below the
    /// highest that it has seen.
    pub(crate) fence: NonZeroU64,
}

impl LoanMark {
    /// Reads the mark from the entries of the sending node.
    fn of_entries(node: &Headers) -> Option<Self> {
        let stamp = u64::from_str_radix(node.get(STAMP_KEY)?, 16).ok()?;
        let fence = u64::from_str_radix(node.get(FENCE_KEY)?, 16).ok()?;
        Some(Self { stamp, fence: NonZeroU64::new(fence)? })
    }
}

impl Meta {
    /// Returns the metadata of a message with these headers, or `None` if they are empty.
    #[inline]
    pub(crate) fn with_headers(headers: Headers) -> Option<Self> {
        if headers.is_empty() {
            None
        } else {
            Some(Self { headers, ..Self::default() })
        }
    }

    /// Returns the metadata of a message whose outcome is stored in `receipt`.
    pub(crate) fn with_receipt(receipt: Arc<ReceiptCell>) -> Self {
        Self { receipt: Some(receipt), ..Self::default() }
    }

    /// Removes the block in front of a message, if its flags announce one, and decodes it. `first` is the message or its
    /// first piece, which was validated when it arrived.
    pub(crate) fn detach(flags: &mut Flags, first: &mut Bytes) -> Option<Box<Self>> {
        if !flags.has(Flags::HEADERS) {
            return None;
        }

        let mut meta = Box::<Self>::default();
        meta.read_block(flags, first);
        Some(meta)
    }

    /// Like [`detach`](Self::detach), and stores the result in the fields that are sent to the receiver.
    pub(crate) fn read_block(&mut self, flags: &mut Flags, first: &mut Bytes) {
        if !flags.has(Flags::HEADERS) {
            return;
        }
        *flags = flags.without(Flags::HEADERS);

        let Some((block, value)) = HeaderBlock::split_validated(first) else {
            return;
        };
        let (headers, node) = block.entries();
        let block_len = first.len() - value.len();
        first.advance(block_len);
        self.headers = headers;

        // An entry of the sending node that cannot be parsed counts as absent.
        self.job = node.get(JOB_KEY).and_then(|id| id.parse().ok());
        self.loan = LoanMark::of_entries(&node);
        self.attempt = node.get(ATTEMPT_KEY).and_then(Attempt::parse).map(Box::new);
        if let Some(attempt) = &mut self.attempt {
            attempt.topic = node.get(TOPIC_KEY).map(Box::from);
        }
        self.copy = node.get(COPY_KEY).and_then(CopyMark::parse);
        self.note = node.get(NOTE_KEY).and_then(FilterNote::parse).map(Box::new);
    }

    /// Returns the mark in the block in front of a message, which was validated when it arrived.
    pub(crate) fn mark_in(message: &[u8]) -> Option<CopyMark> {
        let (block, _value) = HeaderBlock::split_validated(message)?;
        CopyMark::parse(block.get(COPY_KEY)?)
    }

    /// Whether a block must precede the message on its way to another node.
    #[inline]
    pub(crate) fn has_block(&self) -> bool {
        !self.headers.is_empty() || self.has_node_entries()
    }

    /// Writes the block that precedes the message.
    pub(crate) fn put_block(&self, writer: &mut RecordWriter<'_>) {
        if self.has_node_entries() {
            return self.put_block_with_node_entries(writer);
        }
        put_block(&self.headers, Headers::none(), |part| writer.write(part));
    }

    /// Writes the block with the entries of this node. These do not count towards the size limit, because a message
    /// that has reached its first worker must not become too large for the next.
    fn put_block_with_node_entries(&self, writer: &mut RecordWriter<'_>) {
        let mut size = 0;
        put_block(&self.headers, &self.node_entries(), |part| {
            size += part.len() as u64;
            writer.write(part);
        });
        writer.raise_limit(size - self.headers_size());
    }

    /// Whether this node adds entries to the block. Only a job with a `loan` has an attempt.
    #[inline]
    fn has_node_entries(&self) -> bool {
        self.job.is_some() || self.loan.is_some() || self.copy.is_some() || self.note.is_some()
    }

    /// Returns the entries that this node adds to the block, behind the headers of the application.
    fn node_entries(&self) -> Headers {
        let mut entries = Headers::default();
        // All values are formatted in one buffer, which saves an allocation for each.
        let mut text = String::with_capacity(64);
        let mut add = |key: &str, value: fmt::Arguments<'_>| {
            text.clear();
            let _cannot_fail = text.write_fmt(value);
            entries.push(key.as_bytes(), text.as_bytes());
        };

        if let Some(id) = self.job {
            add(JOB_KEY, format_args!("{id}"));
        }
        if let Some(LoanMark { stamp, fence }) = self.loan {
            add(STAMP_KEY, format_args!("{stamp:x}"));
            add(FENCE_KEY, format_args!("{fence:x}"));
        }
        if let Some(attempt) = &self.attempt {
            add(ATTEMPT_KEY, format_args!("{attempt}"));
            if let Some(topic) = &attempt.topic {
                add(TOPIC_KEY, format_args!("{topic}"));
            }
        }
        if let Some(mark) = self.copy {
            add(COPY_KEY, format_args!("{mark}"));
        }
        if let Some(note) = &self.note {
            add(NOTE_KEY, format_args!("{note}"));
        }
        entries
    }

    /// Returns how many bytes the headers add to the size of the message. The node's entries add none.
    pub(crate) fn headers_size(&self) -> u64 {
        if self.headers.is_empty() {
            0
        } else {
            self.headers.size_in_message() as u64
        }
    }

    /// Whether there are restrictions for the next receiver or attempt.
    #[inline]
    pub(crate) fn is_restricted(&self) -> bool {
        !matches!(self.destination, Destination::Any) || self.is_last_attempt
    }

    /// Moves the metadata to the heap, unless it is empty.
    pub(crate) fn into_boxed(self) -> Option<Box<Self>> {
        let is_used = self.has_block()
            || self.is_restricted()
            || self.key.is_some()
            || self.receipt.is_some();
        if is_used { Some(Box::new(self)) } else { None }
    }

    /// Reverses [`into_boxed`](Self::into_boxed).
    pub(crate) fn from_boxed(boxed: Option<Box<Self>>) -> Self {
        boxed.map_or_else(Self::default, |meta| *meta)
    }

    /// Returns the receipt, and creates it if there is none.
    pub(crate) fn ensure_receipt(&mut self) -> &Arc<ReceiptCell> {
        self.receipt.get_or_insert_with(|| ReceiptCell::with_delayed_ack().into())
    }

    /// Returns the flags with which the message enters a lane. They include `TRACKED` if its receipt needs an immediate
    /// acknowledgement.
    #[inline]
    pub(crate) fn flags(&self, flags: Flags) -> Flags {
        self.receipt.as_ref().map_or(flags, |receipt| receipt.flags(flags))
    }

    /// Whether a receiver has taken the message. Only a worker that was considered lost does so while the message is
    /// elsewhere.
    pub(crate) fn is_taken(&self) -> bool {
        self.receipt
            .as_ref()
            .is_some_and(|receipt| receipt.outcome() == Some(Outcome::Taken))
    }

    /// Whether the message has this receipt.
    pub(crate) fn has_receipt(&self, receipt: &Arc<ReceiptCell>) -> bool {
        self.receipt.as_ref().is_some_and(|own| Arc::ptr_eq(own, receipt))
    }

    /// Settles the receipt, if there is one.
    pub(crate) fn settle(&self, outcome: Outcome) {
        if let Some(receipt) = &self.receipt {
            receipt.settle(outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entries_of_the_node_are_read_as_they_were_written() {
        let mut attempt = Attempt::parse("1 0 ff shop").unwrap();
        attempt.topic = Some("order.placed".into());
        let sent = Meta {
            headers: Headers::from_iter([("shop", "eu")]),
            job: Some(JobId(0xab)),
            loan: Some(LoanMark { stamp: 255, fence: NonZeroU64::new(26).unwrap() }),
            attempt: Some(Box::new(attempt)),
            copy: Some(CopyMark {
                stream: 10,
                number: 11,
                retained_before: 2,
                time: Some(12),
                is_late: true,
            }),
            note: Some(Box::new(FilterNote::Applied(13))),
            ..Meta::default()
        };

        let mut message = Vec::new();
        put_block(&sent.headers, &sent.node_entries(), |part| message.extend_from_slice(part));
        message.extend_from_slice(b"value");
        let mut message = Bytes::from(message);
        let mut flags = Flags::HEADERS;
        let read = Meta::detach(&mut flags, &mut message).unwrap();

        assert_eq!(read.headers, sent.headers);
        assert_eq!((read.job, read.loan, read.copy), (sent.job, sent.loan, sent.copy));
        assert_eq!(read.attempt, sent.attempt);
        assert_eq!(read.note, sent.note);
        assert_eq!((flags, &message[..]), (Flags::default(), &b"value"[..]));
    }
}
