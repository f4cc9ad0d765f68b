//! The records of a local queue's log.
//!
//! A record consists of the length of its content, the CRC-32 of its content (4 bytes each, little-endian), and the
//! content. That is a [`Record`], encoded with postcard. The length is never 0, because a segment may end with zeros.

use serde::Deserialize;

use crate::entry::Millis;

/// The length of a record's header, in bytes.
pub(super) const HEADER_LEN: usize = 8;

/// One entry of the log. Its values are absolute, so the loss of later records leaves a state that each job has been in.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
pub(super) enum Record<'a> {
    /// The first record of each segment. The salt is random.
    Segment { salt: [u8; 8] },
    /// The length and the CRC-32 of the whole previous segment, or 0 and 0 if there is none. This is the second record,
    /// or follows a large job. A segment without it was not in use yet.
    Previous { len: u64, checksum: u32 },
    /// The first `len` bytes of this segment were fsynced, so an invalid record within them is damage, and no torn
    /// write. The segment's salt tells this record from one in the body of a job.
    Synced { salt: [u8; 8], len: u64 },
    /// The schema of some jobs, which refer to it by its index among the schemas of this segment.
    Schema(&'a [u8]),
    /// A job was pushed, or was copied here by a compaction.
    #[serde(borrow)]
    Job(JobRecord<'a>),
    /// An attempt has begun. `attempts` includes it.
    Begun { id: [u8; 16], attempts: u32 },
    /// A job is done, or was discarded or moved.
    Finished { id: [u8; 16] },
    /// An attempt has ended, and the next one may begin after the delay.
    Retry { id: [u8; 16], attempts: u32, delay: StoredDelay, reason: &'a str },
    /// An attempt has ended, and the job has failed for good.
    Failed { id: [u8; 16], attempts: u32, reason: &'a str },
    /// The CRC-32 of the segment up to this record. It precedes each write between a failed write and the next fsync.
    /// If it does not match, a power failure has left a part of the failed write in place of later records.
    Follows { checksum: u32 },
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
pub(super) struct JobRecord<'a> {
    pub(super) id: [u8; 16],
    /// The sequence number, which defines the order of the jobs.
    pub(super) number: u64,
    /// In milliseconds since 1970.
    pub(super) pushed_at: Millis,
    pub(super) state: StoredState,
    pub(super) attempts: u32,
    pub(super) unique: Option<&'a str>,
    pub(super) reason: Option<&'a str>,
    /// The index of the job's schema in this segment.
    pub(super) schema: u32,
    /// The headers and the value. In a copy, the ids of the nodes that hold such copies come first.
    pub(super) body: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
pub(super) enum StoredState {
    /// The delay is 0 if the job was ready at once.
    Waiting(StoredDelay),
    Running,
    Failed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
pub(super) struct StoredDelay {
    /// The start of the delay, in milliseconds since 1970.
    pub(super) since: Millis,
    pub(super) len: Millis,
}

impl StoredDelay {
    /// Returns what is left of the delay. That is at most its length, even if the wall clock has jumped back.
    pub(super) fn left(self, now: Millis) -> Millis {
        self.len.saturating_sub(now.saturating_sub(self.since))
    }
}

/// Returns the length of the content that the header at the start of `bytes` states.
pub(super) fn stated_len(bytes: &[u8]) -> usize {
    bytes.first_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize)
}

/// Returns the checksum that the header at the start of `bytes` states.
pub(super) fn stated_checksum(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(4..)?.first_chunk()?))
}

/// Returns the content of the record at the start of `bytes`, without verifying it.
pub(super) fn stated_content(bytes: &[u8]) -> Option<&[u8]> {
    let content = bytes.get(HEADER_LEN..)?.get(..stated_len(bytes))?;
    (!content.is_empty()).then_some(content)
}

/// Returns the content of the record at the start of `bytes`, or `None` if that is truncated or corrupted.
pub(super) fn content(bytes: &[u8]) -> Option<&[u8]> {
    let content = stated_content(bytes)?;
    (crc32fast::hash(content) == stated_checksum(bytes)?).then_some(content)
}

/// Returns the length of the job record at the start of `bytes` as its fields tell it, whatever its header says.
pub(super) fn len_of_job(bytes: &[u8]) -> Option<usize> {
    // The index of the variant, and the fields of a `JobRecord` before its body.
    type BeforeBody<'a> =
        (u32, [u8; 16], u64, u64, StoredState, u32, Option<&'a str>, Option<&'a str>, u32);

    let (_, rest) = postcard::take_from_bytes::<BeforeBody<'_>>(bytes.get(HEADER_LEN..)?).ok()?;
    let (body_len, body) = postcard::take_from_bytes::<usize>(rest).ok()?;
    (bytes.len() - body.len()).checked_add(body_len)
}

/// Parses the content of a record.
pub(super) fn parse(content: &[u8]) -> Option<Record<'_>> {
    postcard::from_bytes(content).ok()
}
