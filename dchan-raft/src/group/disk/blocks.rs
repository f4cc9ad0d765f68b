//! A file of *sections* of any length, which are streamed in blocks with checksums.
//!
//! A block is its length, its checksum and its bytes, and an empty block ends a section. Each checksum continues that
//! of the previous block, so a block is only valid at its own position. A reader only ever gets verified bytes.

use std::{io, sync::Arc};

use dchan_core::internal::fs::File;

use super::{
    Disk,
    failure::{classify_read_error, damaged},
    throttle::Throttle,
};

/// The length of what precedes a block's bytes: four bytes for their length, and four for the checksum.
const HEADER_LEN: usize = 8;

/// The most bytes in a block, without its header.
const MAX_BLOCK: usize = 256 << 10;

/// Writes one section after the other. The bytes of a section come through [`io::Write`].
pub(crate) struct BlockWriter {
    disk: Arc<Disk>,
    file: File,
    /// Where the next block goes.
    offset: u64,
    /// The checksum of the previous block.
    checksum: u32,
    /// The space for a header, and the bytes of the next block.
    block: Vec<u8>,
    throttle: Throttle,
}

impl BlockWriter {
    pub(crate) fn new(disk: Arc<Disk>, file: File) -> Self {
        let throttle = Throttle::new(disk.clone());
        Self { disk, file, offset: 0, checksum: 0, block: vec![0; HEADER_LEN], throttle }
    }

    pub(crate) fn end_section(&mut self) -> io::Result<()> {
        if self.block.len() > HEADER_LEN {
            self.write_block()?;
        }

        // This block is empty, which marks the end.
        self.write_block()
    }

    /// Ends the last section, and fsyncs the file.
    pub(crate) fn finish(mut self) -> io::Result<File> {
        self.end_section()?;
        self.disk.fsync.file(&self.file)?;
        Ok(self.file)
    }

    fn write_block(&mut self) -> io::Result<()> {
        self.disk.claim(self.block.len())?;

        let (header, bytes) = self.block.split_at_mut(HEADER_LEN);
        self.checksum = checksum(self.checksum, bytes);
        header[..4].copy_from_slice(&(bytes.len() as u32).to_le_bytes());
        header[4..].copy_from_slice(&self.checksum.to_le_bytes());
        self.disk.write_long_file(&self.file, &self.block, self.offset)?;

        self.offset += self.block.len() as u64;
        self.block.truncate(HEADER_LEN);
        Ok(())
    }
}

impl io::Write for BlockWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == HEADER_LEN + MAX_BLOCK {
            self.write_block()?;
            self.throttle.end_step();
        }

        let len = bytes.len().min(HEADER_LEN + MAX_BLOCK - self.block.len());
        self.block.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads one section after the other. To [`io::Read`], the end of a section is the end of the file.
pub(crate) struct BlockReader {
    disk: Arc<Disk>,
    file: Arc<File>,
    /// Where the next block begins.
    offset: u64,
    /// The checksum of `block`.
    checksum: u32,
    /// The bytes of the block that was read last.
    block: Vec<u8>,
    /// How many bytes of `block` have been returned.
    consumed: usize,
    is_at_section_end: bool,
    /// The first error of the file itself. It is kept here because the code that reads from this reader may replace the
    /// errors that it gets by its own, which would hide the damage.
    pub(crate) error: Option<io::Error>,
}

impl BlockReader {
    pub(crate) fn new(disk: Arc<Disk>, file: Arc<File>) -> Self {
        Self {
            disk,
            file,
            offset: 0,
            checksum: 0,
            block: Vec::new(),
            consumed: 0,
            is_at_section_end: false,
            error: None,
        }
    }

    /// Returns whether the present section has bytes left. It may have to read a block to find out.
    pub(crate) fn has_unread_bytes(&mut self) -> io::Result<bool> {
        Ok(!self.fill()?.is_empty())
    }

    /// Goes on to the next section. The present one must have been read to its end.
    pub(crate) fn next_section(&mut self) {
        self.is_at_section_end = false;
    }

    /// Returns the next bytes of the section, which are empty at its end.
    fn fill(&mut self) -> io::Result<&[u8]> {
        if self.consumed < self.block.len() || self.is_at_section_end {
            return Ok(&self.block[self.consumed..]);
        }

        if let Err(error) = self.read_block() {
            let copy = io::Error::new(error.kind(), error.to_string());
            self.error.get_or_insert(error);
            return Err(copy);
        }
        Ok(&self.block)
    }

    fn read_block(&mut self) -> io::Result<()> {
        self.disk.check()?;

        let mut header = [0; HEADER_LEN];
        self.file.read_at(&mut header, self.offset).map_err(classify_read_error)?;
        let header = u64::from_le_bytes(header);
        let len = header as u32 as usize;
        let stored_checksum = (header >> 32) as u32;

        // The length is not verified yet, so it must not decide how much is allocated.
        let mut block = vec![0; len.min(MAX_BLOCK)];
        self.file
            .read_at(&mut block, self.offset + HEADER_LEN as u64)
            .map_err(classify_read_error)?;
        if block.len() != len || checksum(self.checksum, &block) != stored_checksum {
            return Err(damaged(format!("the checksum at {} does not match", self.offset)));
        }

        self.offset += (HEADER_LEN + len) as u64;
        self.checksum = stored_checksum;
        self.block = block;
        self.consumed = 0;
        self.is_at_section_end = len == 0;
        Ok(())
    }
}

impl io::Read for BlockReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill()?;
        let len = bytes.len().min(buffer.len());
        buffer[..len].copy_from_slice(&bytes[..len]);
        self.consumed += len;
        Ok(len)
    }
}

fn checksum(previous: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(previous);
    hasher.update(&(bytes.len() as u32).to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}
