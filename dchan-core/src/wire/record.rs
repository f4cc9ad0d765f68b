//! Records: the length-prefixed messages inside a data frame.

use bytes::{Buf, Bytes};

use super::{CHUNK, WireError};
use crate::headers::HeaderBlock;

/// The length of the header before each message in a data frame: 23 bits of length, 9 bits of flags.
pub(crate) const RECORD_HEADER: usize = 4;
/// The number of header bits that hold the length.
const LENGTH_BITS: u32 = 23;

/// The flags of a message, sent in the 9 highest bits of its record header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Flags(u16);

impl Flags {
    /// A [block of headers](HeaderBlock) precedes the message. Only for peers with
    /// [`Features::HEADERS`](super::Features::HEADERS). Set only in frames, and cleared when the block is removed.
    pub(crate) const HEADERS: Flags = Flags(1);
    /// The sender holds a receipt for the message.
    pub(crate) const TRACKED: Flags = Flags::of_byte(1);
    /// The message was sent to another receiver before, which did not take it.
    pub(crate) const REROUTED: Flags = Flags::of_byte(2);
    /// The message was sent to another receiver before, which may have taken it.
    pub(crate) const REDELIVERED: Flags = Flags::of_byte(4);
    /// At-least-once delivery: the message may be redelivered even if its first receiver may have taken it.
    pub(crate) const AT_LEAST_ONCE: Flags = Flags::of_byte(8);

    /// The message begins with its schema: see `codec::schema`. Only within this process, as it is no part of the
    /// header: lanes to other nodes announce such messages.
    pub(crate) const DESCRIBED: Flags = Flags(1 << 9);

    /// The sender of a request does not wait for the answer any more, and the server settles the request without
    /// running it. These are the bits that count attempts: a request that is not [`AT_LEAST_ONCE`](Self::AT_LEAST_ONCE)
    /// has none.
    const WITHDRAWN: Flags = Flags::of_byte(0xf0);

    /// The message is a copy of a broadcast, which no other receiver gets. It uses the bits that count attempts: a copy
    /// is never [`AT_LEAST_ONCE`](Self::AT_LEAST_ONCE), and has none.
    pub(crate) const COPY: Flags = Flags::of_byte(0x10);

    /// The position of the bits that count earlier attempts. Nodes of the first release ignore them.
    const ATTEMPTS_SHIFT: u32 = 5;
    /// The highest number of attempts that can be counted.
    pub(crate) const MAX_ATTEMPTS: u8 = 15;

    /// The flags in one byte, which are all but [`HEADERS`](Self::HEADERS).
    pub(crate) const fn of_byte(byte: u8) -> Self {
        Self((byte as u16) << 1)
    }

    /// All flags but [`HEADERS`](Self::HEADERS).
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
        let others = self.0 & !(u16::from(Self::MAX_ATTEMPTS) << Self::ATTEMPTS_SHIFT);
        Flags(others | (u16::from(attempts) << Self::ATTEMPTS_SHIFT))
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

    /// Whether the message is a [copy](Self::COPY) of a broadcast.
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
        at += RECORD_HEADER + record_header(&records[at..]).map_or(0, |(_, len)| len);
    }
    records[at + RECORD_HEADER - 1] |= Flags::WITHDRAWN.byte();
}

/// Writes the header of a record to the start of `at`. `len`: the length of the body, at most [`CHUNK`].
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
    Some((Flags((word >> LENGTH_BITS) as u16), (word & ((1 << LENGTH_BITS) - 1)) as usize))
}

/// Validates the header block in front of a message, so that decoding it later cannot fail.
#[inline]
pub(crate) fn check_headers(message: &[u8]) -> Result<(), WireError> {
    let damaged = WireError::Undecodable { what: "message with headers", len: message.len() };
    HeaderBlock::split(message).map(|_| ()).ok_or(damaged)
}

/// A message in a data frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) flags: Flags,
    /// With [`Flags::HEADERS`], it begins with them.
    pub(crate) body: Bytes,
}

/// The messages of a data frame, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Records(pub(crate) Bytes);

impl Records {
    /// Checks that there are `expected` records, and at least one, that no body is longer than [`CHUNK`], that they
    /// fill the frame exactly, and that their headers can be decoded. Returns the total size of their bodies.
    pub(crate) fn check(&self, expected: u32) -> Result<u64, WireError> {
        let (mut at, mut found, all) = (0, 0u32, &self.0[..]);
        while let Some((flags, len)) = all.get(at..).and_then(record_header) {
            if len > CHUNK {
                return Err(WireError::TooLarge { expected: CHUNK as u64, found: len as u64 });
            }
            at += RECORD_HEADER + len;
            if flags.has(Flags::HEADERS) {
                check_headers(all.get(at - len..at).unwrap_or_default())?;
            }
            found += 1;
        }
        if at != all.len() || found != expected || found == 0 {
            return Err(WireError::RecordCount { expected, found, bytes: all.len() });
        }
        Ok((all.len() - RECORD_HEADER * found as usize) as u64)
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

    /// Moves past the next record, whose body has `len` bytes, and returns that body.
    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> &[u8] {
        let start = self.at + RECORD_HEADER;
        self.at = start + len;
        self.records.0.get(start..self.at).unwrap_or_default()
    }

    /// Returns the records that have not been read.
    pub(crate) fn rest(&mut self) -> &mut Records {
        self.records.0.advance(std::mem::take(&mut self.at).min(self.records.0.len()));
        &mut self.records
    }
}

impl Iterator for Records {
    type Item = Record;

    /// Removes the next record. Its body shares the frame's memory.
    fn next(&mut self) -> Option<Record> {
        let (flags, len) = record_header(&self.0)?;
        self.0.advance(RECORD_HEADER);
        Some(Record { flags, body: self.0.split_to(len.min(self.0.len())) })
    }
}
