//! The parts of a stream that a node holds, and their hash.
//!
//! A *stream* is the bytes of one channel's broadcasts, and an *offset* counts from its beginning. A *part* is the
//! range that travels in one frame.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use bytes::{Bytes, BytesMut};

use crate::wire::{Digest, Part};

/// The memory that a part takes besides its bytes.
const PART_OVERHEAD: u64 = 192;

/// A contiguous range of a stream.
///
/// The hash of the stream is chained: each part is hashed with the hash before it as the key. Two nodes that have the
/// same hash at an offset therefore have the same parts up to it.
#[derive(Debug)]
pub(crate) struct StreamLog {
    /// Each part with the hash of the stream at its end.
    parts: VecDeque<(Part, Digest)>,
    head: u64,
    digest: Digest,
    /// Ranges that span several parts, by their offsets, so that all lanes get the same buffer. They do not overlap.
    joined: BTreeMap<u64, Bytes>,
}

impl StreamLog {
    /// Creates an empty log that continues at `head`, where the stream has the hash `digest`.
    pub(crate) fn new(head: u64, digest: Digest) -> Self {
        Self { parts: VecDeque::new(), head, digest, joined: BTreeMap::new() }
    }

    /// The offset of the next part.
    pub(crate) fn head(&self) -> u64 {
        self.head
    }

    /// The hash of the stream at the [head](Self::head).
    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    /// An upper bound of the log's memory, in bytes. Each byte may also be in a [joined](Self::read_shared) range.
    pub(crate) fn memory(&self) -> u64 {
        let start = self.parts.front().map_or(self.head, |(part, _)| part.offset);
        let bytes = self.head - start;
        2 * bytes + PART_OVERHEAD * self.parts.len() as u64
    }

    /// Appends a part. Ignores it unless it begins at the head, as a former parent may still send others.
    pub(crate) fn push(&mut self, part: Part) {
        if part.offset == self.head {
            self.digest = blake3::keyed_hash(&self.digest, part.payload()).into();
            self.head = part.end();
            self.parts.push_back((part, self.digest));
        }
    }

    /// The hash of the stream at `offset`. `None` unless a part of the log ends there.
    pub(crate) fn digest_at(&self, offset: u64) -> Option<Digest> {
        let index = self.parts.binary_search_by_key(&offset, |(part, _)| part.end()).ok()?;
        let (_, digest) = &self.parts[index];
        Some(*digest)
    }

    /// The parts that end after `offset`, in order.
    pub(crate) fn parts_from(&self, offset: u64) -> impl Iterator<Item = &Part> {
        let first = self.parts.partition_point(|(part, _)| part.end() <= offset);
        self.parts.range(first..).map(|(part, _)| part)
    }

    /// Returns a range of the stream, without a copy if it is within one part. `None` unless the log has all of it.
    pub(crate) fn read(&self, offset: u64, len: usize) -> Option<Bytes> {
        let end = offset.checked_add(len as u64)?;
        if end > self.head {
            return None;
        }
        let first = self.parts_from(offset).next()?;
        if first.offset > offset {
            // The start of the range has been trimmed, or precedes the offset at which the log began.
            return None;
        }

        if end <= first.end() {
            return Some(overlap(first, offset..end));
        }

        let mut joined = BytesMut::with_capacity(len);
        for part in self.parts_from(offset).take_while(|part| part.offset < end) {
            joined.extend_from_slice(&overlap(part, offset..end));
        }
        Some(joined.freeze())
    }

    /// As [`read`](Self::read), for a range that other lanes will ask for too.
    pub(crate) fn read_shared(&mut self, offset: u64, len: usize) -> Option<Bytes> {
        if let Some(known) = self.joined.get(&offset)
            && known.len() == len
        {
            return Some(known.clone());
        }

        let bytes = self.read(offset, len)?;

        // A range is kept only if it overlaps no other kept range, so that each byte is copied at most once and
        // `memory` stays an upper bound. As kept ranges do not overlap, only the last that begins before its end can.
        let nearest = self.joined.range(..offset + len as u64).next_back();
        let overlaps = nearest.is_some_and(|(start, known)| start + known.len() as u64 > offset);
        if len > Part::MAX && !overlaps {
            self.joined.insert(offset, bytes.clone());
        }
        Some(bytes)
    }

    /// Drops the parts that end at or before `offset`.
    pub(crate) fn trim(&mut self, offset: u64) {
        let count = self.parts.partition_point(|(part, _)| part.end() <= offset);
        self.parts.drain(..count);
        self.joined = self.joined.split_off(&offset);
    }
}

/// Returns the bytes of a part that lie within a range of the stream, without a copy. The two must overlap.
fn overlap(part: &Part, range: Range<u64>) -> Bytes {
    let start = range.start.saturating_sub(part.offset) as usize;
    let end = (range.end.min(part.end()) - part.offset) as usize;
    part.body().slice(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, wire::StreamId};

    const STREAM: StreamId = StreamId { origin: NodeId(1), number: 2 };

    fn log_of(bodies: &[&[u8]]) -> StreamLog {
        let mut log = StreamLog::new(10, [0; 32]);
        bodies.iter().for_each(|body| log.push(Part::new(STREAM, log.head(), body)));
        log
    }

    #[test]
    fn a_range_is_read_only_if_all_of_it_is_there() {
        let mut log = log_of(&[b"abc", b"de", b"fgh"]);
        assert_eq!(log.read(11, 2).unwrap(), "bc");
        assert_eq!(log.read(12, 5).unwrap(), "cdefg");
        for (offset, len) in [(9, 2), (17, 2), (u64::MAX, 2), (18, 0)] {
            assert_eq!(log.read(offset, len), None, "{len} bytes at {offset}");
        }
        log.trim(14);
        assert_eq!((log.read(12, 2), log.read(13, 2).unwrap()), (None, "de".into()));
    }

    #[test]
    fn a_part_that_does_not_continue_the_log_is_ignored() {
        let mut log = log_of(&[b"abc"]);
        [10, 12, 14]
            .into_iter()
            .for_each(|offset| log.push(Part::new(STREAM, offset, b"x")));
        assert_eq!((log.head(), log.digest()), (13, log_of(&[b"abc"]).digest()));
    }

    #[test]
    fn the_hash_covers_all_earlier_bytes_and_their_division_into_parts() {
        let log = log_of(&[b"abc", b"de"]);
        assert_eq!(log.digest_at(15), Some(log.digest()));
        assert_eq!(log.digest_at(14), None);
        assert_ne!(log.digest(), log_of(&[b"abX", b"de"]).digest());
        assert_ne!(log.digest(), log_of(&[b"ab", b"cde"]).digest());
    }

    #[test]
    fn lanes_share_a_joined_range() {
        let mut log = log_of(&[&[1; Part::MAX], &[2; Part::MAX]]);
        let [first, second] = [(); 2].map(|()| log.read_shared(11, Part::MAX + 5).unwrap());
        assert_eq!(first.as_ptr(), second.as_ptr());
        log.read_shared(12, Part::MAX + 5).unwrap();
        assert_eq!(log.joined.len(), 1, "overlapping ranges would not be bounded");
    }
}
