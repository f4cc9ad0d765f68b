//! A high-water mark that detects lost writes: the number of the last acknowledged transaction, in a small file beside
//! the database.
//!
//! After a crash, the database rolls back a damaged last transaction. That is correct only if the transaction was not
//! acknowledged yet. Otherwise the node would forget a vote or an entry that other nodes rely on. The store therefore
//! compares the database's transaction number with the watermark when it opens.
//!
//! The watermark needs no fsync. It survives a process crash, and after a power failure it holds an older number, which
//! detects less but never raises a false alarm. Only the first two numbers are fsynced, one in each slot. After that
//! neither slot holds 0, so damage to one slot cannot make the database look unused.

use std::{io, path::Path};

use dchan_core::internal::fs::File;

use super::{checksum, files};

/// The size of a slot, in bytes. The file has two slots, which are written alternately. Each has its own sector, so a
/// power failure can damage only the slot that is being written.
const SLOT_BYTES: usize = 512;
/// The number of slots.
const SLOTS: u64 = 2;
/// The length of a number and its checksum, in bytes.
const RECORD_LEN: usize = 12;

/// The open file.
#[derive(Debug)]
pub(super) struct AckWatermark(File);

/// The content of a new file: 0 in both slots.
pub(crate) fn initial_bytes() -> Vec<u8> {
    let mut slot = encode_slot(0);
    slot.resize(SLOT_BYTES, 0);
    slot.repeat(SLOTS as usize)
}

impl AckWatermark {
    /// Opens the file, which must exist, and reads the recorded number of the last acknowledged transaction. `None` if
    /// both slots are damaged.
    pub(super) fn open(dir: &Path) -> io::Result<(Self, Option<u64>)> {
        Self::read(File::open(&dir.join(files::WATERMARK), false)?)
    }

    /// Like [`open`](Self::open), for a store that is only read. Recording a number then fails.
    pub(super) fn open_to_read(dir: &Path) -> io::Result<(Self, Option<u64>)> {
        Self::read(File::open_to_read(&dir.join(files::WATERMARK))?)
    }

    fn read(file: File) -> io::Result<(Self, Option<u64>)> {
        // The file may have become longer than it should be.
        let bytes = file.read_up_to(SLOTS * SLOT_BYTES as u64, 0)?;
        let last = bytes.chunks(SLOT_BYTES).filter_map(parse_slot).max();
        Ok((Self(file), last))
    }

    /// Writes the number of an fsynced database transaction to the file, so that the next start can detect if the
    /// database has lost it. Call this before the transaction is acknowledged. Only the first two numbers are fsynced.
    pub(super) fn record(&self, transaction: u64) -> io::Result<()> {
        let offset = (transaction % SLOTS) * SLOT_BYTES as u64;
        self.0.write_at(&encode_slot(transaction), offset)?;

        // The first number in each slot replaces its 0, which would mean that the database is unused.
        if transaction <= SLOTS {
            self.0.sync_data()?;
        }
        Ok(())
    }
}

/// Encodes a transaction number with its checksum, as a slot stores it: `RECORD_LEN` bytes.
fn encode_slot(transaction: u64) -> Vec<u8> {
    checksum::append(files::WATERMARK.as_bytes(), transaction.to_le_bytes().to_vec())
}

/// The number of the transaction in a slot; `None` if it does not match its checksum.
fn parse_slot(bytes: &[u8]) -> Option<u64> {
    let record = bytes.get(..RECORD_LEN)?;
    let number = checksum::verify(files::WATERMARK.as_bytes(), record)?;
    Some(u64::from_le_bytes(number.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn last(dir: &Path) -> Option<u64> {
        AckWatermark::open(dir).unwrap().1
    }

    #[test]
    fn damage_to_one_slot_leaves_the_other_number() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(files::WATERMARK);
        fs::write(&path, initial_bytes()).unwrap();
        assert_eq!(last(dir.path()), Some(0));
        let (watermark, _) = AckWatermark::open(dir.path()).unwrap();
        for number in 1..=7 {
            watermark.record(number).unwrap();
            assert_eq!(last(dir.path()), Some(number));
        }
        let intact = fs::read(&path).unwrap();
        let damaged = |at: &[usize]| {
            let mut bytes = intact.clone();
            at.iter().for_each(|at| bytes[*at] ^= 8);
            fs::write(&path, bytes).unwrap();
            last(dir.path())
        };
        assert_eq!(damaged(&[3]), Some(7), "the older one");
        assert_eq!(damaged(&[SLOT_BYTES + 3]), Some(6), "the newer one");
        assert_eq!(damaged(&[3, SLOT_BYTES + 9]), None);
        fs::write(&path, &intact[..RECORD_LEN - 1]).unwrap();
        assert_eq!(last(dir.path()), None, "cut off");
    }
}
