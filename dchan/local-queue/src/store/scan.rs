use std::{io, ops::Range};

use super::{
    disk::DiskFile,
    record::{self, HEADER_LEN, Record},
};

/// The size of each read when a whole file is scanned, in bytes.
pub(super) const CHUNK_SIZE: usize = 1 << 20;

/// Reads the records of a segment sequentially. Worst case memory: the largest record plus one
/// chunk.
pub(super) struct Scan<'a> {
    file: &'a dyn DiskFile,
    file_len: u64,
    /// The size of each read, in bytes.
    chunk: usize,
    /// The file offset of the next record.
    at: u64,
    buffer: Vec<u8>,
    /// The part of the buffer that has not been returned yet.
    unread: Range<usize>,
}

/// A record that matches its checksum.
pub(super) struct Found<'a> {
    /// The file offset of the record.
    pub(super) at: u64,
    /// The whole record, including its header.
    pub(super) bytes: &'a [u8],
    pub(super) content: &'a [u8],
}

impl<'a> Scan<'a> {
    pub(super) fn new(file: &'a dyn DiskFile, at: u64, chunk: usize) -> io::Result<Self> {
        let file_len = file.len()?;
        Ok(Self { file, file_len, chunk, at, buffer: Vec::new(), unread: 0..0 })
    }

    /// Returns the file offset of the next record.
    pub(super) fn at(&self) -> u64 {
        self.at
    }

    /// Returns the first bytes and the length of the next record, if it is longer than `most`. The
    /// checksum is not verified.
    pub(super) fn peek_larger(&mut self, most: usize) -> io::Result<Option<(&[u8], u64)>> {
        const PEEK_LEN: usize = 64;
        if !self.read(PEEK_LEN)? {
            return Ok(None);
        }
        let start = &self.buffer[self.unread.start..][..PEEK_LEN];
        let len = HEADER_LEN + record::content_len(start);
        Ok((len > most.max(PEEK_LEN)).then_some((start, len as u64)))
    }

    /// Skips `len` bytes.
    pub(super) fn skip(&mut self, len: u64) {
        self.at += len;
        let skipped = usize::try_from(len).unwrap_or(usize::MAX).min(self.unread.len());
        self.unread.start += skipped;
    }

    /// Returns the next record, or `None` at the end of the file or at a truncated or corrupted
    /// record.
    pub(super) fn next(&mut self) -> io::Result<Option<Found<'_>>> {
        if !self.read(HEADER_LEN)? {
            return Ok(None);
        }
        let len = HEADER_LEN + record::content_len(&self.buffer[self.unread.clone()]);
        if !self.read(len)? {
            return Ok(None);
        }
        let start = self.unread.start;
        let bytes = &self.buffer[start..start + len];
        let Some(content) = record::content(bytes) else {
            return Ok(None);
        };
        let at = self.at;
        self.at += len as u64;
        self.unread.start += len;
        Ok(Some(Found { at, bytes, content }))
    }

    /// Fills the buffer with at least `len` unread bytes. Returns `false` if the file is too short.
    fn read(&mut self, len: usize) -> io::Result<bool> {
        if self.unread.len() >= len {
            return Ok(true);
        }
        let left = self.file_len - self.at;
        if left < len as u64 {
            return Ok(false);
        }
        self.buffer.copy_within(self.unread.clone(), 0);
        let kept = self.unread.len();
        let end = len.max(self.chunk).min(usize::try_from(left).unwrap_or(usize::MAX));
        if self.buffer.len() < end {
            self.buffer.resize(end, 0);
        }
        self.unread = 0..kept;
        self.file.read_at(&mut self.buffer[kept..end], self.at + kept as u64)?;
        self.unread = 0..end;
        Ok(true)
    }
}

/// Searches the unreadable end of a segment for the last [`Record::Synced`]. Returns its fsynced
/// length, or 0 if there is none.
pub(super) fn last_mark(file: &dyn DiskFile, from: u64, salt: [u8; 8]) -> io::Result<u64> {
    let mut example = Vec::new();
    record::append(&mut example, &Record::Synced { salt, len: u64::MAX });
    let longest = example.len();
    let start = &example[HEADER_LEN..HEADER_LEN + 1 + salt.len()];
    let (len, mut last, mut at) = (file.len()?, 0, from);
    let mut buffer = vec![0; CHUNK_SIZE];
    while at < len {
        let size = usize::try_from(len - at).unwrap_or(usize::MAX).min(CHUNK_SIZE);
        let bytes = &mut buffer[..size];
        file.read_at(bytes, at)?;
        for (found, _) in bytes.windows(start.len()).enumerate().filter(|(_, w)| *w == start) {
            let record = &bytes[found.saturating_sub(HEADER_LEN)..];
            let end = (HEADER_LEN + record::content_len(record)).min(record.len());
            let content = record::content(&record[..end]);
            if let Some(Record::Synced { len, .. }) = content.and_then(record::parse) {
                last = last.max(len);
            }
        }
        // A record may begin in one chunk and end in the next.
        at += if size > longest { size - longest } else { size } as u64;
    }
    Ok(last)
}

/// Returns whether a file contains only zeros from the offset `from` on.
pub(super) fn is_zero(file: &dyn DiskFile, from: u64) -> io::Result<bool> {
    let (len, mut at) = (file.len()?, from);
    let mut buffer = vec![0; CHUNK_SIZE];
    while at < len {
        let size = usize::try_from(len - at).unwrap_or(usize::MAX).min(CHUNK_SIZE);
        file.read_at(&mut buffer[..size], at)?;
        if buffer[..size].iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        at += size as u64;
    }
    Ok(true)
}

/// Rewrites a file in place, including its trailing zeros and its length. After a failed fsync, the
/// page cache can hold data that is not on disk, and that the operating system would not write
/// again.
pub(super) fn rewrite(file: &dyn DiskFile) -> io::Result<()> {
    let (len, mut buffer, mut at) = (file.len()?, vec![0; CHUNK_SIZE], 0);
    while at < len {
        let size = usize::try_from(len - at).unwrap_or(usize::MAX).min(CHUNK_SIZE);
        file.read_at(&mut buffer[..size], at)?;
        file.write_at(&buffer[..size], at)?;
        at += size as u64;
    }
    // The file system only writes the length if it changes.
    file.set_len(len + 1)?;
    file.set_len(len)
}
