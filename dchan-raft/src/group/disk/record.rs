//! The records in the segments of the log, and the file that says where the log begins.
//!
//! A record is the length of its body, a checksum, and the body. The checksum also covers the number of the segment and
//! the offset in it, so a record that turns up anywhere else is not valid.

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
    types::{append_encoded, decode},
};

/// The length of what precedes a record's body: its length and its checksum.
const HEADER_LEN: usize = 8;

const META: &str = "meta";

/// The identity of a replica, and the beginning of its log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Meta {
    pub(crate) group: GroupId,
    pub(crate) member: MemberId,
    /// The vote when this file was written. A vote in the records of the log overrides it.
    pub(crate) vote: Option<Vote>,
    /// The last entry that has been purged. Its record, and earlier ones, may still be in the first segment.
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

/// The body of a record. `E` is an [`Entry`], or a [`LogId`] where the rest is not needed: the encoding of an entry
/// begins with its id.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Record<E> {
    Entry(E),
    Vote(Vote),
    /// Of the entries that precede this record, those from this index on are void.
    Truncate(u64),
    /// The log continues in the segment with this number.
    Next(u32),
}

/// Where the record of an entry is. A slot keeps its segment from being deleted.
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub(crate) id: LogId,
    pub(crate) file: Arc<DataFile>,
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

/// Appends a record to `buffer`. It is only valid at `offset` in the segment `file`.
pub(crate) fn encode(
    record: &Record<&Entry>,
    file: u32,
    offset: u32,
    buffer: &mut Vec<u8>,
) -> io::Result<()> {
    if let Record::Entry(entry) = record {
        buffer.reserve(capacity_for(size_of_entry(entry)));
    }

    // The header depends on the body, so it is filled in afterwards.
    let start = buffer.len();
    buffer.extend_from_slice(&[0; HEADER_LEN]);
    append_encoded(record, buffer).map_err(io::Error::other)?;

    let (header, body) = buffer[start..].split_at_mut(HEADER_LEN);
    header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[4..].copy_from_slice(&checksum(file, offset, body));
    Ok(())
}

/// Returns the record with which `bytes` begin, and its length. Returns `None` if there is no intact one.
pub(crate) fn parse(
    bytes: &[u8],
    file: u32,
    offset: u32,
) -> io::Result<Option<(Record<LogId>, u32)>> {
    let Some(body) = verify(bytes, file, offset) else {
        return Ok(None);
    };

    // Only the id of an entry is decoded, so bytes may be left over.
    let (record, _) = postcard::take_from_bytes(body).map_err(|_| unknown_record())?;
    Ok(Some((record, (HEADER_LEN + body.len()) as u32)))
}

/// Returns how many bytes [`parse`] needs, as far as the first bytes of a record tell. While `bytes` are too short for
/// the length field, that is just the header.
pub(crate) fn claimed_len(bytes: &[u8]) -> u64 {
    let body_len = bytes.first_chunk().map_or(0, |len| u32::from_le_bytes(*len));
    HEADER_LEN as u64 + u64::from(body_len)
}

impl Slot {
    /// Reads, verifies and decodes the entry.
    pub(crate) fn read_entry(&self, disk: &Disk) -> io::Result<Entry> {
        let record = self.read(disk)?;
        self.decode(&record)
    }

    /// Reads the record, without verifying it.
    pub(crate) fn read(&self, disk: &Disk) -> io::Result<Vec<u8>> {
        disk.read(&self.file, self.offset.into(), self.len as usize)
    }

    /// Verifies the record that was [read](Self::read), and returns its entry.
    pub(crate) fn decode(&self, record: &[u8]) -> io::Result<Entry> {
        let body = verify(record, self.file.number, self.offset).ok_or_else(|| {
            damaged(format!("{}: the checksum at {} does not match", self.file.name(), self.offset))
        })?;

        match decode::<Record<Entry>>(body) {
            Ok(Record::Entry(entry)) if entry.log_id == self.id => Ok(entry),
            _ => Err(unknown_record()),
        }
    }

    /// Returns the offsets of the entry's payloads in the segment.
    pub(crate) fn offsets(&self, payloads: &[Bytes]) -> Vec<u32> {
        // The record ends with the payloads, each after its length, so they are found by walking back from its end.
        let mut offsets = Vec::with_capacity(payloads.len());
        let mut end = self.offset + self.len;
        for payload in payloads.iter().rev() {
            let len = payload.len() as u32;
            let start = end - len;
            offsets.push(start);
            end = start - varint_len(len);
        }

        offsets.reverse();
        offsets
    }
}

/// Returns the number of bytes in which postcard encodes a length. Each byte holds seven bits.
fn varint_len(len: u32) -> u32 {
    len.max(1).ilog2() / 7 + 1
}

/// Returns the body of the record with which `bytes` begin, if that record is complete and intact.
fn verify(bytes: &[u8], file: u32, offset: u32) -> Option<&[u8]> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (stored_checksum, rest) = rest.split_first_chunk()?;
    let body = rest.get(..u32::from_le_bytes(*len) as usize)?;

    // The zeros after the last record read as an empty body.
    if body.is_empty() || checksum(file, offset, body) != *stored_checksum {
        return None;
    }
    Some(body)
}

fn checksum(file: u32, offset: u32, body: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&file.to_le_bytes());
    hasher.update(&offset.to_le_bytes());
    hasher.update(body);
    hasher.finalize().to_le_bytes()
}

fn unknown_record() -> io::Error {
    unsupported("the log has a record of a later version of dchan")
}
