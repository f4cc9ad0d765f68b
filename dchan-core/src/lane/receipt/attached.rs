//! Message metadata: the user's headers and the sending node's internal entries. Within a process they are stored in
//! the receipt. Between nodes they travel in a [block](HeaderBlock) in front of the message.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::ReceiptCell;
use crate::{
    Headers, JobId,
    headers::{HeaderBlock, put_block},
    lane::RecordWriter,
    wire::Flags,
};

/// The key of the entry that holds the job's id, which stays the same across attempts.
const JOB_KEY: &str = "dchan.job";
/// The key of the entry that marks a job as stored in a queue until it is done. Workers remember the outcomes of such
/// jobs. The value is the [stamp](ReceiptCell::stamp) in hexadecimal, or empty.
const QUEUED_KEY: &str = "dchan.queued";

impl ReceiptCell {
    /// Creates a receipt that brings headers to a lane, and that nothing else needs.
    pub(crate) fn for_headers(headers: Headers) -> Self {
        Self { headers, is_for_headers: true, ..Self::patient() }
    }

    /// Whether the receipt only brings headers to a lane. The lane need not keep it if it has sent them.
    pub(crate) fn is_for_headers(&self) -> bool {
        self.is_for_headers && self.key().is_none()
    }

    /// Copies a receipt that [only brings headers](Self::is_for_headers), for other uses.
    pub(in crate::lane) fn for_more(&self) -> Self {
        let copy = Self { headers: self.headers().clone(), ..Self::patient() };
        copy.set_destination(self.destination());
        let node_entries = self.node_entries.get().map(|entries| entries.lock().clone());
        let node_entries = node_entries.unwrap_or_default();
        node_entries.iter().for_each(|(key, value)| copy.add_node_entry(key, value));
        copy
    }

    /// The headers of the message. Empty if it has none.
    pub(crate) fn headers(&self) -> &Headers {
        match self.headers.is_empty() {
            true => self.more_headers.get().unwrap_or(&self.headers),
            false => &self.headers,
        }
    }

    /// How many bytes the headers add to the size of the message. The entries of the node add none.
    pub(crate) fn headers_size(&self) -> u64 {
        let headers = self.headers();
        if headers.is_empty() { 0 } else { headers.size_in_message() as u64 }
    }

    /// Sets the headers of the message, unless it has some.
    pub(crate) fn set_headers(&self, headers: Headers) {
        if !headers.is_empty() && self.headers.is_empty() {
            let _first = self.more_headers.set(headers);
        }
    }

    /// The node's own entry with this key, which begins with `dchan.`: set by the node that has sent the message.
    pub(crate) fn node_entry(&self, key: &str) -> Option<String> {
        self.read_node_entry(key, |value| value.into())
    }

    fn read_node_entry<R>(&self, key: &str, read: impl FnOnce(&str) -> R) -> Option<R> {
        self.node_entries.get()?.lock().get(key).map(read)
    }

    /// Adds an entry of the node to the message, unless it has one with this key. It goes with the message to any
    /// receiver, except to nodes of earlier releases. Call this before a lane accepts the message. `key`: begins with
    /// `dchan.`. All entries of a message together must not exceed [`HeaderBlock::NODE`] bytes.
    pub(crate) fn add_node_entry(&self, key: &str, value: &str) {
        debug_assert!(key.starts_with(Headers::RESERVED), "{key}");
        let mut entries = self.node_entries.get_or_init(Default::default).lock();
        if entries.get(key).is_none() {
            entries.set(key, value);
        }
    }

    /// Returns the id that the job got in its first attempt, or `None` during that attempt.
    pub(crate) fn job(&self) -> Option<JobId> {
        self.read_node_entry(JOB_KEY, str::parse)?.ok()
    }

    /// Sets the id of the job, unless it has one from an earlier attempt.
    pub(crate) fn set_job(&self, id: JobId) {
        self.add_node_entry(JOB_KEY, &id.to_string());
    }

    /// Marks the job as stored in a queue until it is done.
    pub(crate) fn set_queued(&self, stamp: Option<u64>) {
        self.add_node_entry(
            QUEUED_KEY,
            &stamp.map_or_else(String::new, |stamp| format!("{stamp:x}")),
        );
    }

    /// Returns the number that distinguishes a queued job from earlier and later jobs with the same id. Returns `None`
    /// if no queue stores the job, and `Some(None)` if its queue assigned no stamp.
    pub(crate) fn stamp(&self) -> Option<Option<u64>> {
        self.read_node_entry(QUEUED_KEY, |stamp| u64::from_str_radix(stamp, 16).ok())
    }

    /// Whether a queue keeps the job until it is done.
    pub(crate) fn is_queued(&self) -> bool {
        self.stamp().is_some()
    }

    /// Copies the headers and the id of a job to this receipt, which is that of its dead letter.
    pub(crate) fn attach_as(&self, job: &Self) {
        self.set_headers(job.headers().clone());
        job.job().inspect(|id| self.set_job(*id));
    }

    /// Whether a block must precede the message on its way to another node.
    pub(crate) fn has_block(&self) -> bool {
        !self.headers().is_empty() || self.node_entries.get().is_some()
    }

    /// Writes the block that precedes the message. The entries of the node do not count towards the limit for the
    /// message: one that has reached its first worker must not become too large for the next.
    pub(crate) fn put_block(&self, writer: &mut RecordWriter<'_>) {
        let mut size = 0;
        let write = |part: &[u8]| {
            size += part.len() as u64;
            writer.write(part);
        };
        match self.node_entries.get() {
            Some(entries) => put_block(self.headers(), &entries.lock(), write),
            None => put_block(self.headers(), Headers::none(), write),
        }
        writer.raise_limit(size - self.headers_size());
    }
}

/// Moves the block before a message, if there is one, to its receipt, which is created if necessary. `first`: the
/// message, or its first part.
pub(crate) fn detach_headers(
    flags: &mut Flags,
    first: &mut Bytes,
    receipt: &mut Option<Arc<ReceiptCell>>,
) {
    let Some((headers, node_entries)) = take_block(flags, first) else { return };
    let receipt = receipt.get_or_insert_with(|| ReceiptCell::patient().into());
    receipt.set_headers(headers);
    node_entries.iter().for_each(|(key, value)| receipt.add_node_entry(key, value));
}

/// Returns the block before a message, if there is one, in a receipt that has no other use. For a message that its
/// receiver is about to get.
pub(crate) fn take_headers(flags: &mut Flags, message: &mut Bytes) -> Option<Arc<ReceiptCell>> {
    let (headers, node_entries) = take_block(flags, message)?;
    let receipt = ReceiptCell::for_headers(headers);
    node_entries.iter().for_each(|(key, value)| receipt.add_node_entry(key, value));
    Some(receipt.into())
}

/// Removes the block before a message, if there is one. Returns the headers, and the entries of the sending node.
fn take_block(flags: &mut Flags, message: &mut Bytes) -> Option<(Headers, Headers)> {
    if !flags.has(Flags::HEADERS) {
        return None;
    }
    *flags = flags.without(Flags::HEADERS);
    let (block, value) = HeaderBlock::split_checked(message)?;
    let (entries, before) = (block.entries(), message.len() - value.len());
    message.advance(before);
    Some(entries)
}
