//! Reads the records of a damaged segment. Repairs single-bit errors with the CRC, and
//! resynchronizes at the next record after worse damage.

use std::borrow::Cow;

use crate::store::record::{self, HEADER_LEN, Record};

/// The longest content that is searched for a flipped bit, in bytes. CRC-32 distinguishes one
/// flipped bit from two in up to 11 KiB. Both the search time and the chance of mistaking worse
/// damage for one bit grow with the length.
const MAX_REPAIRED_LEN: usize = 4096;

/// A part of a segment.
pub(super) enum Piece<'a> {
    /// The offset of a record, and its content, which matches its checksum.
    Record { at: usize, content: Cow<'a, [u8]> },
    /// Bytes that do not form a valid record.
    Unreadable(&'a [u8]),
}

/// An iterator over the pieces of a segment, up to its trailing zeros.
pub(super) struct Pieces<'a> {
    bytes: &'a [u8],
    at: usize,
    /// The offset of the trailing zeros.
    end: usize,
}

impl<'a> Pieces<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        Self { bytes, at: 0, end }
    }

    /// Returns the offset of the next piece.
    pub(super) fn at(&self) -> usize {
        self.at
    }

    /// Returns the offset of the first record after a damaged one. A job's body may itself contain
    /// records, so the damaged record's length field is trusted if anything confirms it.
    fn next_record(&self) -> usize {
        let rest = &self.bytes[self.at..];
        let len = HEADER_LEN + record::content_len(rest);
        let stated = self.at.saturating_add(len);
        let is_confirmed = record::job_start(rest).is_some_and(|(_, body_len, body)| {
            len.checked_sub(body_len) == Some(rest.len() - body.len())
        });
        if is_confirmed || (len > HEADER_LEN && self.is_record_at(stated)) {
            return stated.min(self.bytes.len());
        }
        (self.at + 1..self.end).find(|at| self.is_record_at(*at)).unwrap_or(self.end)
    }

    fn is_record_at(&self, at: usize) -> bool {
        let Some(framed) = self.bytes.get(at..).and_then(framed) else {
            return false;
        };
        // Parsing comes before the checksum, because it rejects random bytes without reading their
        // whole claimed length.
        let parsed = postcard::take_from_bytes::<Record<'_>>(&framed[HEADER_LEN..]);
        parsed.is_ok_and(|(_, rest)| rest.is_empty()) && record::content(framed).is_some()
    }
}

impl<'a> Iterator for Pieces<'a> {
    type Item = Piece<'a>;

    fn next(&mut self) -> Option<Piece<'a>> {
        let at = self.at;
        let rest = self.bytes.get(at..).filter(|_| at < self.end)?;
        let intact = framed(rest).and_then(record::content).or_else(|| with_wrong_length(rest));
        if let Some(content) = intact.map(Cow::Borrowed).or_else(|| repair(rest).map(Cow::Owned)) {
            self.at += HEADER_LEN + content.len();
            return Some(Piece::Record { at, content });
        }
        self.at = self.next_record();
        Some(Piece::Unreadable(&self.bytes[at..self.at]))
    }
}

/// Returns the record at the start of `bytes`, according to its length field.
fn framed(bytes: &[u8]) -> Option<&[u8]> {
    let len = record::content_len(bytes);
    bytes.get(..HEADER_LEN.checked_add(len)?).filter(|_| len > 0)
}

fn checksum(record: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(*record.get(4..)?.first_chunk()?))
}

/// Recovers the content of a record in which only the length field is damaged.
fn with_wrong_length(bytes: &[u8]) -> Option<&[u8]> {
    let rest = bytes.get(HEADER_LEN..)?;
    let (_, behind) = postcard::take_from_bytes::<Record<'_>>(rest).ok()?;
    let content = &rest[..rest.len() - behind.len()];
    (crc32fast::hash(content) == checksum(bytes)?).then_some(content)
}

/// Recovers the content of a record that has one flipped bit in its content or its checksum.
fn repair(bytes: &[u8]) -> Option<Vec<u8>> {
    let (content, expected) = (&framed(bytes)?[HEADER_LEN..], checksum(bytes)?);
    if content.len() > MAX_REPAIRED_LEN {
        return None;
    }
    let mut content = content.to_vec();
    if (crc32fast::hash(&content) ^ expected).is_power_of_two() {
        return Some(content);
    }
    for bit in 0..8 * content.len() {
        content[bit / 8] ^= 1 << (bit % 8);
        if crc32fast::hash(&content) == expected {
            return Some(content);
        }
        content[bit / 8] ^= 1 << (bit % 8);
    }
    None
}
