//! The record format of the write-ahead log.
//!
//! A record consists of the length of its content, the CRC-32 of its content (4 bytes each, little
//! endian), and the content. The content is a [`Record`] encoded with postcard, which begins with
//! the variant's index. The length is never 0, because the last segment may end with zeros.
//!
//! Each record holds absolute values, not differences. If a power failure loses some of the latest
//! records, the remaining records therefore still give a state that each job has been in.

use serde::{Deserialize, Serialize};

/// The length of a record's header, in bytes.
pub(super) const HEADER_LEN: usize = 8;

/// One entry of the log. New variants are added at the end, and existing variants never change,
/// because a directory outlives the program that wrote it.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Record<'a> {
    /// The first record of each segment. The salt is random.
    Segment { salt: [u8; 8] },
    /// The length and CRC-32 of the whole previous segment, or 0 and 0 if there is none. This is
    /// the second record, or follows a large job. A segment without it is not in use yet.
    Previous { len: u64, checksum: u32 },
    /// The first `len` bytes of this segment are fsynced. An invalid record within them is
    /// therefore corruption, and not a torn write. The segment's salt prevents a job whose body
    /// contains such a record from faking corruption.
    Synced { salt: [u8; 8], len: u64 },
    /// The schema of job bodies. Jobs refer to it by its index among the schemas of this segment,
    /// starting at 0.
    Schema(#[serde(with = "serde_bytes")] &'a [u8]),
    /// A job was pushed, or was copied here by compaction.
    #[serde(borrow)]
    Job(JobRecord<'a>),
    /// An attempt began. `attempts` includes it.
    Begun { id: [u8; 16], attempts: u32 },
    /// A job is done or was discarded.
    Finished { id: [u8; 16] },
    /// An attempt ended, and the next one may begin after the delay.
    Retry { id: [u8; 16], attempts: u32, delay: StoredDelay, reason: &'a str },
    /// An attempt ended, and the job is not retried until a user requests it.
    Failed { id: [u8; 16], attempts: u32, reason: &'a str },
    /// The CRC-32 of the segment up to this record. It precedes each write between a failed write
    /// and the next fsync. A power failure could otherwise leave part of the failed write in place
    /// of the records that overwrote it, and still keep later records.
    Follows { checksum: u32 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct JobRecord<'a> {
    pub(super) id: [u8; 16],
    /// The sequence number, which defines the order of the jobs.
    pub(super) number: u64,
    /// In milliseconds since 1970.
    pub(super) pushed_at: u64,
    pub(super) state: StoredState,
    pub(super) attempts: u32,
    pub(super) unique: Option<&'a str>,
    pub(super) reason: Option<&'a str>,
    /// The index of the job's schema in this segment.
    pub(super) schema: u32,
    #[serde(with = "serde_bytes")]
    pub(super) body: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum StoredState {
    /// The delay is 0 if the job was ready immediately.
    Waiting(StoredDelay),
    Running,
    Failed,
}

/// A delay. `since` is its start, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredDelay {
    pub(super) since: u64,
    /// The length of the delay, in milliseconds.
    pub(super) len: u64,
}

impl StoredDelay {
    /// Returns the end of the delay, in milliseconds since 1970.
    pub(super) fn end(self) -> u64 {
        self.since.saturating_add(self.len)
    }
}

/// Appends a record.
pub(super) fn append(out: &mut Vec<u8>, record: &Record<'_>) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);
    let mut bytes =
        postcard::to_extend(record, std::mem::take(out)).expect("memory takes any record");
    let content = &bytes[start + HEADER_LEN..];
    let len = u32::try_from(content.len()).expect("the size of jobs is limited");
    let checksum = crc32fast::hash(content);
    bytes[start..start + 4].copy_from_slice(&len.to_le_bytes());
    bytes[start + 4..start + HEADER_LEN].copy_from_slice(&checksum.to_le_bytes());
    *out = bytes;
}

/// Returns the content length from a record's header. `head` must have at least [`HEADER_LEN`] bytes.
pub(super) fn content_len(head: &[u8]) -> usize {
    head.first_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize)
}

/// Returns the content of a record, or `None` if the record is truncated or corrupted.
pub(super) fn content(record: &[u8]) -> Option<&[u8]> {
    let (len, rest) = record.split_first_chunk::<4>()?;
    let (checksum, content) = rest.split_first_chunk::<4>()?;
    let is_whole = !content.is_empty() && content.len() == u32::from_le_bytes(*len) as usize;
    (is_whole && crc32fast::hash(content) == u32::from_le_bytes(*checksum)).then_some(content)
}

/// Returns the job id from the first bytes of a record, or `None` if it is not a job record.
pub(super) fn job_id(start: &[u8]) -> Option<u128> {
    let (kind, rest) = start.get(HEADER_LEN..)?.split_first()?;
    // `Record::Job` has the index 4, and its first field is the id.
    (*kind == 4).then(|| rest.first_chunk().map(|id| u128::from_le_bytes(*id)))?
}

/// Parses the first bytes of a job record. Returns the schema index, the length of the body and the
/// start of the body, or `None` if the bytes end before the body begins.
pub(super) fn job_start(start: &[u8]) -> Option<(u32, usize, &[u8])> {
    // The variant index, and the fields of a `JobRecord` before its schema.
    type Skipped<'a> =
        (u32, [u8; 16], u64, u64, StoredState, u32, Option<&'a str>, Option<&'a str>);
    let (_, rest) = postcard::take_from_bytes::<Skipped<'_>>(start.get(HEADER_LEN..)?).ok()?;
    let ((schema, len), body) = postcard::take_from_bytes::<(u32, usize)>(rest).ok()?;
    Some((schema, len, body))
}

/// Parses the content of a record. Returns `None` for a variant that this version does not know.
pub(super) fn parse(content: &[u8]) -> Option<Record<'_>> {
    postcard::from_bytes(content).ok()
}
