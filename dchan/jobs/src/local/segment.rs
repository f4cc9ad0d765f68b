//! One file of a local queue's log: how much of it is intact, and which records can be read behind damage.

use std::borrow::Cow;

use super::record::{self, HEADER_LEN, Record};

/// The length of the first record of a segment, in bytes.
const FIRST_RECORD_LEN: usize = 17;
/// The longest content of a [`Record::Synced`], in bytes.
const MAX_SYNCED_LEN: usize = 19;
/// The longest content that is searched for a flipped bit, in bytes. CRC-32 tells one flipped bit from two in up to
/// 11 KiB. Both the time of the search and the chance of mistaking worse damage for one bit grow with the length.
const MAX_REPAIRED_LEN: usize = 4096;

pub(super) fn file_name(segment: u32) -> String {
    format!("{segment:010}.log")
}

/// Returns the numbers of the segments among these files, in ascending order.
pub(super) fn numbers(file_names: &[String]) -> Vec<u32> {
    let mut numbers: Vec<u32> = file_names.iter().filter_map(|name| number(name)).collect();
    numbers.sort_unstable();
    numbers
}

fn number(name: &str) -> Option<u32> {
    let number = name.strip_suffix(".log")?.parse().ok()?;
    (file_name(number) == name).then_some(number)
}

/// The length and the checksum of a segment, by which the next one is linked to it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Link {
    pub(super) len: u64,
    pub(super) checksum: u32,
}

/// The start of a segment, up to its first record that is truncated or corrupted.
pub(super) struct IntactPart {
    pub(super) len: usize,
    checksum: u32,
    pub(super) salt: Option<[u8; 8]>,
    /// What the previous segment was like when this one began.
    pub(super) previous: Option<Link>,
}

impl IntactPart {
    pub(super) fn of(segment: &[u8]) -> Self {
        let mut part = Self { len: 0, checksum: 0, salt: None, previous: None };
        let mut hasher = crc32fast::Hasher::new();

        while let Some(content) = record::content(&segment[part.len..]) {
            match record::parse(content) {
                Some(Record::Segment { salt }) => part.salt = Some(salt),
                Some(Record::Previous { len, checksum }) => {
                    part.previous = Some(Link { len, checksum });
                }
                Some(Record::Follows { checksum }) if checksum != hasher.clone().finalize() => {
                    break;
                }
                _ => {}
            }

            let end = part.len + HEADER_LEN + content.len();
            hasher.update(&segment[part.len..end]);
            part.len = end;
        }

        part.checksum = hasher.finalize();
        part
    }

    pub(super) fn link(&self) -> Link {
        Link { len: self.len as u64, checksum: self.checksum }
    }

    /// Returns whether the segment itself shows that more than this part of it was fsynced. Otherwise, what follows this
    /// part in the last segment is a torn write.
    pub(super) fn is_short_of_fsync(&self, segment: &[u8]) -> bool {
        let rest = &segment[self.len..];
        let Some(salt) = self.salt else {
            // The first record was fsynced before anything else was written.
            return rest.len() > FIRST_RECORD_LEN && rest.iter().any(|byte| *byte != 0);
        };

        // The limit on the length spares the checksums of long stretches of other bytes.
        for start in 0..rest.len() {
            if record::stated_len(&rest[start..]) <= MAX_SYNCED_LEN
                && let Some(content) = record::content(&rest[start..])
                && let Some(Record::Synced { salt: found, len }) = record::parse(content)
                && found == salt
                && len > self.len as u64
            {
                return true;
            }
        }
        false
    }

    /// Returns whether the segment was in use. If not, a crash has interrupted its creation, and the log ends before it.
    pub(super) fn has_begun(&self, segment: &[u8]) -> bool {
        match self.salt {
            Some(_) => self.previous.is_some() || self.is_short_of_fsync(segment),
            None => segment.len() > FIRST_RECORD_LEN,
        }
    }
}

/// A part of a segment.
pub(super) enum Piece<'a> {
    /// The offset of a record, and its content, which matches its checksum.
    Record { at: usize, content: Cow<'a, [u8]> },
    /// Bytes that form no valid record.
    Unreadable,
}

/// Iterates over the pieces of a segment, up to its trailing zeros. It repairs a single flipped bit, and goes on at the
/// next record after worse damage.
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

    /// Returns the offset of the first record after a damaged one. A job's body may itself contain records, so the
    /// length of the damaged record is trusted if anything confirms it.
    fn next_record(&self) -> usize {
        let rest = &self.bytes[self.at..];
        let len = HEADER_LEN.saturating_add(record::stated_len(rest));
        let stated_end = self.at.saturating_add(len);

        let is_confirmed = record::len_of_job(rest) == Some(len)
            || (len > HEADER_LEN && self.is_record_at(stated_end));
        if is_confirmed {
            return stated_end.min(self.bytes.len());
        }
        (self.at + 1..self.end).find(|at| self.is_record_at(*at)).unwrap_or(self.end)
    }

    fn is_record_at(&self, at: usize) -> bool {
        let rest = self.bytes.get(at..).unwrap_or_default();
        let Some(content) = record::stated_content(rest) else {
            return false;
        };

        // Parsing comes before the checksum, because it rejects random bytes without reading their whole stated length.
        postcard::from_bytes_exact::<Record<'_>>(content).is_ok() && record::content(rest).is_some()
    }
}

impl<'a> Iterator for Pieces<'a> {
    type Item = Piece<'a>;

    fn next(&mut self) -> Option<Piece<'a>> {
        let at = self.at;
        if at >= self.end {
            return None;
        }

        let rest = &self.bytes[at..];
        let intact = record::content(rest).or_else(|| with_wrong_length(rest));
        let Some(content) = intact.map(Cow::Borrowed).or_else(|| repair(rest).map(Cow::Owned))
        else {
            self.at = self.next_record();
            return Some(Piece::Unreadable);
        };

        self.at += HEADER_LEN + content.len();
        Some(Piece::Record { at, content })
    }
}

/// Recovers the content of a record in which only the length is damaged.
fn with_wrong_length(bytes: &[u8]) -> Option<&[u8]> {
    let rest = bytes.get(HEADER_LEN..)?;
    let (_, behind) = postcard::take_from_bytes::<Record<'_>>(rest).ok()?;
    let content = &rest[..rest.len() - behind.len()];
    (crc32fast::hash(content) == record::stated_checksum(bytes)?).then_some(content)
}

/// Recovers the content of a record that has one flipped bit in its content or its checksum.
fn repair(bytes: &[u8]) -> Option<Vec<u8>> {
    let content = record::stated_content(bytes)?;
    let expected = record::stated_checksum(bytes)?;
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
