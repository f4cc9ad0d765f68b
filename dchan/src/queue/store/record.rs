//! The records of a segment.
//!
//! A record is its length (4 bytes, little endian), the CRC-32 of its content (the same), and the content: a [`Record`]
//! as postcard encodes it, which begins with the kind. The length is never 0: the last segment may end with zeros.
//!
//! Each record tells all that it changes, not the difference. After a loss of power some of the latest may be missing:
//! those that are left still give a state that each job was in.

use serde::{Deserialize, Serialize};

/// The bytes of a record before its content.
pub(super) const HEAD: usize = 8;

/// New kinds are added at the end, and the old ones never change: directories outlive the program that wrote them.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Record<'a> {
    /// The first record of each segment. The salt is random.
    Segment { salt: [u8; 8] },
    /// The length and the CRC-32 of the whole segment before; 0 and 0 if there was none. A segment without it is not in
    /// use yet. The second record, or the one after a large job.
    Previous { len: u64, checksum: u32 },
    /// The first `len` bytes of this segment are on the disk. So if they do not hold what they should, that is damage,
    /// and not the end of a write that a crash has cut off. With the salt of the segment, or a job that holds such a
    /// record could pretend damage.
    Synced { salt: [u8; 8], len: u64 },
    /// Describes the bodies of jobs. The jobs of this segment refer to it by its number among its schemas, from 0.
    Schema(#[serde(with = "serde_bytes")] &'a [u8]),
    /// A job was pushed, or was moved here from an older segment.
    #[serde(borrow)]
    Job(JobRecord<'a>),
    /// An attempt began. `attempts` includes it.
    Begun { id: [u8; 16], attempts: u32 },
    /// Done or discarded.
    Finished { id: [u8; 16] },
    /// An attempt ended, and the next one may begin after the delay.
    Retry { id: [u8; 16], attempts: u32, delay: StoredDelay, reason: &'a str },
    /// An attempt ended, and there is no next one before a user asks for it.
    Failed { id: [u8; 16], attempts: u32, reason: &'a str },
    /// The CRC-32 of the segment up to here. Written after a failed write, until the next sync: a loss of power may
    /// leave some of the failed write where others were written in its place, and keep what follows these.
    Follows { checksum: u32 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct JobRecord<'a> {
    pub(super) id: [u8; 16],
    /// Jobs are in the order of these numbers.
    pub(super) number: u64,
    /// In milliseconds since 1970.
    pub(super) pushed_at: u64,
    pub(super) state: StoredState,
    pub(super) attempts: u32,
    pub(super) unique: Option<&'a str>,
    pub(super) reason: Option<&'a str>,
    /// The number of its schema in this segment.
    pub(super) schema: u32,
    #[serde(with = "serde_bytes")]
    pub(super) body: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum StoredState {
    /// With a delay of 0 if the job was ready at once.
    Waiting(StoredDelay),
    Running,
    Failed,
}

/// A delay and when it began, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredDelay {
    pub(super) since: u64,
    /// In milliseconds.
    pub(super) len: u64,
}

/// Appends a record.
pub(super) fn append(out: &mut Vec<u8>, record: &Record<'_>) {
    let start = out.len();
    out.extend_from_slice(&[0; HEAD]);
    let mut bytes =
        postcard::to_extend(record, std::mem::take(out)).expect("memory takes any record");
    let content = &bytes[start + HEAD..];
    let len = u32::try_from(content.len()).expect("the size of jobs is limited");
    let checksum = crc32fast::hash(content);
    bytes[start..start + 4].copy_from_slice(&len.to_le_bytes());
    bytes[start + 4..start + HEAD].copy_from_slice(&checksum.to_le_bytes());
    *out = bytes;
}

/// The length of the content of a record, which begins with these bytes: at least [`HEAD`].
pub(super) fn content_len(head: &[u8]) -> usize {
    head.first_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize)
}

/// The content of a record. `None` if it is cut off or damaged.
pub(super) fn content(record: &[u8]) -> Option<&[u8]> {
    let (len, rest) = record.split_first_chunk::<4>()?;
    let (checksum, content) = rest.split_first_chunk::<4>()?;
    let is_whole = !content.is_empty() && content.len() == u32::from_le_bytes(*len) as usize;
    (is_whole && crc32fast::hash(content) == u32::from_le_bytes(*checksum)).then_some(content)
}

/// The id of the job whose record begins with these bytes. `None` if it is another record.
pub(super) fn job_id(start: &[u8]) -> Option<u128> {
    let (kind, rest) = start.get(HEAD..)?.split_first()?;
    // A job has its id first, and this kind.
    (*kind == 4).then(|| rest.first_chunk().map(|id| u128::from_le_bytes(*id)))?
}

/// The number of the schema, the length of the body and the first bytes of the body of the job whose record begins with these
/// bytes. `None` if they end before the body begins.
pub(super) fn job_start(start: &[u8]) -> Option<(u32, usize, &[u8])> {
    // The kind, and the fields of a `JobRecord` before its schema.
    type Skipped<'a> =
        (u32, [u8; 16], u64, u64, StoredState, u32, Option<&'a str>, Option<&'a str>);
    let (_, rest) = postcard::take_from_bytes::<Skipped<'_>>(start.get(HEAD..)?).ok()?;
    let ((schema, len), body) = postcard::take_from_bytes::<(u32, usize)>(rest).ok()?;
    Some((schema, len, body))
}

/// Parses the content of a record. `None` if it has a kind that this version does not know.
pub(super) fn parse(content: &[u8]) -> Option<Record<'_>> {
    postcard::from_bytes(content).ok()
}
