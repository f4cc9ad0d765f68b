//! Records: the length-prefixed messages inside a data frame.
//!
//! *Header* has two meanings here. The *record header* is the 4 bytes of length and flags before each message. A *block
//! of headers* holds the keys and values that travel with a message, and is the start of the record's body.

use bytes::{Buf, Bytes};

use super::{CHUNK, WireError};
use crate::headers::HeaderBlock;

/// The length of the header before each message in a data frame: 23 bits of length, 9 bits of flags.
pub(crate) const RECORD_HEADER: usize = 4;
/// The number of header bits that hold the length.
const LENGTH_BITS: u32 = 23;
const LENGTH_MASK: u32 = (1 << LENGTH_BITS) - 1;

/// The flags of a message, sent in the 9 highest bits of its record header.
///
/// The lowest bit is [`HEADERS`](Self::HEADERS). The other eight are the last byte of the record header: four single
/// flags, and four bits that count earlier attempts. Only a message that is [`AT_LEAST_ONCE`](Self::AT_LEAST_ONCE) has
/// attempts, so other messages use those four bits to mark a copy or a withdrawn request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Flags(u16);

impl Flags {
    /// A [block of headers](HeaderBlock) precedes the message. Set only in frames, and cleared when the block is
    /// removed.
    pub(crate) const HEADERS: Flags = Flags(1);
    /// The sender holds a `Receipt` for the message, with which it can wait until the message is taken.
    pub(crate) const TRACKED: Flags = Flags::of_byte(1);
    /// The message was sent to another receiver before, which did not take it.
    pub(crate) const REROUTED: Flags = Flags::of_byte(2);
    /// The message was sent to another receiver before, which may have taken it.
    pub(crate) const REDELIVERED: Flags = Flags::of_byte(4);
    /// At-least-once delivery: the message may be redelivered even if its first receiver may have taken it.
    pub(crate) const AT_LEAST_ONCE: Flags = Flags::of_byte(8);

    /// The message begins with its schema: see `codec::schema`. This flag does not fit into the record header, and is
    /// used only within this process. Lanes to other nodes announce such messages instead.
    pub(crate) const DESCRIBED: Flags = Flags(1 << 9);

    /// The sender of a request does not wait for the answer any more, and the server settles the request without
    /// running it. These are the bits that count attempts: a request that is not [`AT_LEAST_ONCE`](Self::AT_LEAST_ONCE)
    /// has none.
    const WITHDRAWN: Flags = Flags::of_byte(0xf0);

    /// The message is a copy of a broadcast, which no other receiver gets. It uses the bits that count attempts: a copy
    /// is never [`AT_LEAST_ONCE`](Self::AT_LEAST_ONCE), and has none.
    pub(crate) const COPY: Flags = Flags::of_byte(0x10);

    /// The position of the bits that count earlier attempts.
    const ATTEMPTS_SHIFT: u32 = 5;
    /// The highest number of attempts that can be counted.
    pub(crate) const MAX_ATTEMPTS: u8 = 15;

    /// The flags whose [byte](Self::byte) this is. They do not have [`HEADERS`](Self::HEADERS).
    pub(crate) const fn of_byte(byte: u8) -> Self {
        Self((byte as u16) << 1)
    }

    /// All flags of the record header but [`HEADERS`](Self::HEADERS), as one byte.
    pub(super) fn byte(self) -> u8 {
        (self.0 >> 1) as u8
    }

    /// How many times a receiver has started to process the message and did not finish. Counts up to
    /// [`MAX_ATTEMPTS`](Self::MAX_ATTEMPTS).
    pub(crate) fn attempts(self) -> u8 {
        (self.0 >> Self::ATTEMPTS_SHIFT) as u8 & Self::MAX_ATTEMPTS
    }

    /// These flags with one more attempt counted.
    #[must_use]
    pub(crate) fn after_attempt(self) -> Flags {
        let attempts = (self.attempts() + 1).min(Self::MAX_ATTEMPTS);
        let attempts_mask = u16::from(Self::MAX_ATTEMPTS) << Self::ATTEMPTS_SHIFT;
        let other_flags = self.0 & !attempts_mask;
        Flags(other_flags | (u16::from(attempts) << Self::ATTEMPTS_SHIFT))
    }

    /// These flags for a request that its sender withdraws before it is sent: the server settles it without running it.
    /// The request must not be [`AT_LEAST_ONCE`](Self::AT_LEAST_ONCE).
    #[must_use]
    pub(crate) fn withdrawn(self) -> Flags {
        self.with(Self::WITHDRAWN)
    }

    /// Whether the sender of a request no longer waits for the answer: the server settles it without running it.
    pub(crate) fn is_withdrawn(self) -> bool {
        self.has(Self::WITHDRAWN) && !self.has(Self::AT_LEAST_ONCE)
    }

    /// Whether the message is a [copy](Self::COPY) of a broadcast. All four bits are compared, because `WITHDRAWN`
    /// includes the bit of `COPY`.
    pub(crate) fn is_copy(self) -> bool {
        !self.has(Self::AT_LEAST_ONCE) && self.attempts() == Self::COPY.attempts()
    }

    /// Whether all flags of `other` are set.
    pub(crate) fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// These flags, and those of `other`.
    #[must_use]
    pub(crate) fn with(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// These flags without those of `other`.
    #[must_use]
    pub(crate) fn without(self, other: Flags) -> Flags {
        Flags(self.0 & !other.0)
    }
}

/// Marks the `nth` of these records, from 0 on, as a withdrawn request: the server settles it without running it.
pub(crate) fn withdraw_record(records: &mut [u8], nth: u64) {
    let mut at = 0;
    for _ in 0..nth {
        let len = record_header(&records[at..]).map_or(0, |(_, len)| len);
        at += RECORD_HEADER + len;
    }

    // The header is little-endian, so its last byte has the flags.
    records[at + RECORD_HEADER - 1] |= Flags::WITHDRAWN.byte();
}

/// Writes the header of a record to the start of `at`. `len` is the length of the body, and at most [`CHUNK`].
#[inline]
pub(crate) fn put_record_header(at: &mut [u8], len: usize, flags: Flags) {
    debug_assert!(len <= CHUNK);
    let word = (len as u32) | (u32::from(flags.0) << LENGTH_BITS);
    at[..RECORD_HEADER].copy_from_slice(&word.to_le_bytes());
}

/// The flags of the first of these records, and the length of its body. `None` if not even its header is there.
#[inline]
fn record_header(records: &[u8]) -> Option<(Flags, usize)> {
    let word = u32::from_le_bytes(*records.first_chunk()?);
    let flags = Flags((word >> LENGTH_BITS) as u16);
    let len = (word & LENGTH_MASK) as usize;
    Some((flags, len))
}

fn first_record(records: &[u8]) -> Option<(Flags, &[u8])> {
    let (flags, len) = record_header(records)?;
    Some((flags, records.get(RECORD_HEADER..RECORD_HEADER + len)?))
}

/// Validates the header block in front of a message, so that decoding it later cannot fail.
#[inline]
pub(crate) fn check_headers(message: &[u8]) -> Result<(), WireError> {
    match HeaderBlock::split(message) {
        Some(_) => Ok(()),
        None => Err(WireError::Undecodable { what: "message with headers", len: message.len() }),
    }
}

/// A message in a data frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) flags: Flags,
    /// The encoded message. With [`Flags::HEADERS`], its block of headers comes first.
    pub(crate) body: Bytes,
}

/// The messages of a data frame, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Records(pub(crate) Bytes);

impl Records {
    /// Returns the flags and the body of the next record.
    pub(crate) fn first(&self) -> Option<(Flags, &[u8])> {
        first_record(&self.0)
    }

    /// Returns the flags and the body of each record, without removing any.
    pub(crate) fn in_place(&self) -> impl Iterator<Item = (Flags, &[u8])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (flags, body) = first_record(rest)?;
            rest = &rest[RECORD_HEADER + body.len()..];
            Some((flags, body))
        })
    }

    /// Checks that there are `expected` records, and at least one, that no body is longer than [`CHUNK`], that they
    /// fill the frame exactly, and that their headers can be decoded. Returns the total size of their bodies.
    pub(crate) fn check(&self, expected: u32) -> Result<u64, WireError> {
        let records = &self.0[..];
        let mut at = 0;
        let mut found = 0u32;
        while let Some((flags, len)) = records.get(at..).and_then(record_header) {
            if len > CHUNK {
                return Err(WireError::TooLarge { expected: CHUNK as u64, found: len as u64 });
            }

            at += RECORD_HEADER + len;
            if flags.has(Flags::HEADERS) {
                // A body that the frame cuts off counts as empty, which is no valid block.
                let body = records.get(at - len..at).unwrap_or_default();
                check_headers(body)?;
            }
            found += 1;
        }

        // `at` is beyond the end if the last body is cut off, and before it if the last header is.
        if at != records.len() || found != expected || found == 0 {
            return Err(WireError::RecordCount { expected, found, bytes: records.len() });
        }
        Ok((records.len() - RECORD_HEADER * found as usize) as u64)
    }
}

/// Reads [`Records`] in place, which is faster than removing them one by one. [`check`](Records::check) must have
/// succeeded before.
pub(crate) struct RecordCursor {
    records: Records,
    /// The position of the next record.
    at: usize,
}

impl RecordCursor {
    pub(crate) fn new(records: Records) -> Self {
        Self { records, at: 0 }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.at >= self.records.0.len()
    }

    /// Returns the flags of the next record and the length of its body, or `None` at the end.
    #[inline]
    pub(crate) fn peek(&self) -> Option<(Flags, usize)> {
        record_header(self.records.0.get(self.at..self.at + RECORD_HEADER)?)
    }

    /// Returns the flags and the body of the next record.
    pub(crate) fn first(&self) -> Option<(Flags, &[u8])> {
        first_record(self.records.0.get(self.at..)?)
    }

    /// Moves past the next record, whose body has `len` bytes, and returns that body.
    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> &[u8] {
        let start = self.at + RECORD_HEADER;
        self.at = start + len;
        self.records.0.get(start..self.at).unwrap_or_default()
    }

    /// Returns the records that have not been read.
    pub(crate) fn rest(&mut self) -> &mut Records {
        let read = self.at.min(self.records.0.len());
        self.records.0.advance(read);
        self.at = 0;
        &mut self.records
    }
}

impl Iterator for Records {
    type Item = Record;

    /// Removes the next record. Its body shares the frame's memory.
    fn next(&mut self) -> Option<Record> {
        let (flags, len) = record_header(&self.0)?;
        self.0.advance(RECORD_HEADER);
        let body = self.0.split_to(len.min(self.0.len()));
        Some(Record { flags, body })
    }
}
