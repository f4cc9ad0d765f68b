//! The file that says which segments of a local queue must exist, and how much of the last one was fsynced.
//!
//! The segments are chained by checksums, but only this file reveals a missing first or last segment, or a truncated
//! end. After a power failure it may have an older value, which detects less but is still correct.

use std::{io, path::Path};

use serde::Deserialize;

use super::directory::read_if_present;

pub(super) const FILE: &str = "watermark";
/// The length of the file without the CRC-32 at its end, in bytes.
pub(super) const LEN: usize = 60;

/// The start of the file's content, which is encoded with postcard.
#[derive(Clone, Copy, Debug, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
pub(super) struct Watermark {
    /// The oldest segment that must exist. Release 0.3 has removed segments without updating this.
    pub(super) oldest: u32,
    /// The segment in which the fsynced part of the log ends.
    pub(super) segment: u32,
    pub(super) salt: [u8; 8],
    pub(super) len: u64,
}

impl Watermark {
    /// Reads the file. Returns `None` if it is missing or damaged, because the segments do not depend on it.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let bytes = read_if_present(&dir.join(FILE))?.unwrap_or_default();
        let Some((content, rest)) = bytes.split_at_checked(LEN) else {
            return Ok(None);
        };
        if !rest.starts_with(&crc32fast::hash(content).to_le_bytes()) {
            return Ok(None);
        }
        Ok(postcard::from_bytes(content).ok())
    }
}
