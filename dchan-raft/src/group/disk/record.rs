//! The records in the segments of the log, and the file that says where the log begins.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    DataFile, Disk,
    failure::{damaged, unsupported},
    small_file,
};
use crate::{
    group::types::{Entry, GroupId, LogId, MemberId, Vote, capacity_for, size_of_entry},
    types::decode,
};

/// The length of what precedes a record's body: its length and its checksum.
const HEADER_LEN: usize = 8;

const META: &str = "meta";

/// The identity of a copy, and the beginning of its log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Meta {
    pub(crate) group: GroupId,
    pub(crate) member: MemberId,
    /// The vote, unless the log has a later one.
    pub(crate) vote: Option<Vote>,
    pub(crate) purged: Option<LogId>,
    /// The first segment of the log. Earlier ones only hold blobs.
    pub(crate) first: u32,
}

impl Meta {
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        small_file::read(dir, META)
    }

    pub(crate) fn write(&self, disk: &Disk) -> io::Result<()> {
        small_file::write(&disk.path, META, self, disk.fsync)
    }
}

/// A record. `E` is an [`Entry`], or the [`LogId`] with which its encoding begins.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Record<E> {
    Entry(E),
    Vote(Vote),
    /// The earlier entries from this index on are void.
    Truncate(u64),
    /// The log continues in the segment with this number.
    Next(u32),
}

/// Where the record of an entry is.
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub(crate) id: LogId,
    pub(crate) file: Arc<DataFile>,
    pub(crate) at: u32,
    pub(crate) len: u32,
}

/// Appends a record to `buffer`. It is only valid at the offset `at` of the segment `file`.
pub(crate) fn encode(
    record: &Record<&Entry>,
    file: u32,
    at: u32,
    buffer: &mut Vec<u8>,
) -> io::Result<()> {
    if let Record::Entry(entry) = record {
        buffer.reserve(capacity_for(size_of_entry(entry)));
    }
    let start = buffer.len();
    buffer.extend_from_slice(&[0; HEADER_LEN]);
    postcard::to_io(record, &mut *buffer).map_err(io::Error::other)?;
    let (header, body) = buffer[start..].split_at_mut(HEADER_LEN);
    header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[4..].copy_from_slice(&checksum(file, at, body));
    Ok(())
}

/// Returns the record with which `bytes` begin, and its length. Returns `None` if there is no intact one.
pub(crate) fn parse(bytes: &[u8], file: u32, at: u32) -> io::Result<Option<(Record<LogId>, u32)>> {
    let Some(body) = verify(bytes, file, at) else {
        return Ok(None);
    };
    let (record, _) = postcard::take_from_bytes(body).map_err(|_| unknown_record())?;
    Ok(Some((record, (HEADER_LEN + body.len()) as u32)))
}

/// Returns how many bytes [`parse`] needs, as far as the first bytes of a record tell.
pub(crate) fn claimed_len(bytes: &[u8]) -> u64 {
    HEADER_LEN as u64 + bytes.first_chunk().map_or(0, |len| u64::from(u32::from_le_bytes(*len)))
}

impl Slot {
    pub(crate) fn read(&self, disk: &Disk) -> io::Result<Vec<u8>> {
        disk.read(&self.file, self.at.into(), self.len as usize)
    }

    /// Verifies the record that was [read](Self::read), and returns its entry.
    pub(crate) fn decode(&self, record: &[u8]) -> io::Result<Entry> {
        let body = verify(record, self.file.number, self.at).ok_or_else(|| {
            damaged(format!("{}: the checksum at {} does not match", self.file.name(), self.at))
        })?;
        match decode::<Record<Entry>>(body) {
            Ok(Record::Entry(entry)) if entry.log_id == self.id => Ok(entry),
            _ => Err(unknown_record()),
        }
    }

    /// Returns the offsets of the entry's payloads in the segment. They end the record, each behind its length.
    pub(crate) fn offsets(&self, payloads: &[Bytes]) -> Vec<u32> {
        let mut end = self.at + self.len;
        let backwards = payloads.iter().rev().map(|payload| {
            let len = payload.len() as u32;
            let at = end - len;
            end = at - (len.max(1).ilog2() / 7 + 1);
            at
        });
        let mut offsets: Vec<_> = backwards.collect();
        offsets.reverse();
        offsets
    }
}

fn verify(bytes: &[u8], file: u32, at: u32) -> Option<&[u8]> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk()?;
    let body = rest.get(..u32::from_le_bytes(*len) as usize)?;
    (!body.is_empty() && checksum(file, at, body) == *sum).then_some(body)
}

fn checksum(file: u32, at: u32, body: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&file.to_le_bytes());
    hasher.update(&at.to_le_bytes());
    hasher.update(body);
    hasher.finalize().to_le_bytes()
}

fn unknown_record() -> io::Error {
    unsupported("the log has a record of a later version of dchan")
}
