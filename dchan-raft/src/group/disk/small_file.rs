//! Small files with a version and a checksum, which are replaced atomically.
//!
//! A *sealed* value is the prefix with the version of the format, the encoded value, and a checksum.

use std::{io, path::Path};

use dchan_core::internal::{
    files,
    fs::{self, File},
};
use serde::{Serialize, de::DeserializeOwned};

use super::failure::{classify_read_error, damaged, in_file, unsupported};
use crate::{
    group::types::PREFIX,
    types::{append_encoded, decode},
};

/// A file that is longer is damaged.
const MAX_LEN: u64 = 1 << 16;

/// Whether writes are fsynced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fsync(pub(crate) bool);

impl Fsync {
    pub(crate) fn file(self, file: &File) -> io::Result<()> {
        if self.0 { file.sync_data() } else { Ok(()) }
    }

    pub(crate) fn dir(self, dir: &Path) -> io::Result<()> {
        if self.0 { fs::sync_dir(dir) } else { Ok(()) }
    }
}

/// Reads and verifies the value in a file.
pub(crate) fn read<T: DeserializeOwned>(dir: &Path, name: &str) -> io::Result<T> {
    let sealed = read_bytes(dir, name, MAX_LEN)?;
    unseal(name, &sealed).map_err(in_file(name))
}

/// Reads a file up to `max_len` bytes, without verifying them.
pub(super) fn read_bytes(dir: &Path, name: &str, max_len: u64) -> io::Result<Vec<u8>> {
    File::open_to_read(&dir.join(name))
        .and_then(|file| file.read_up_to(max_len, 0))
        .map_err(classify_read_error)
        .map_err(in_file(name))
}

/// Replaces a file. After a crash, it has either the old or the new content.
pub(crate) fn write(
    dir: &Path,
    name: &str,
    value: &impl Serialize,
    fsync: Fsync,
) -> io::Result<()> {
    let path = dir.join(name);
    let bytes = seal(name, value)?;
    if fsync.0 {
        return files::replace(&path, &bytes).map_err(in_file(name));
    }

    // `files::replace` always fsyncs, so its other steps are repeated here.
    let temporary = path.with_extension("new");
    let file = File::open(&temporary, true)?;
    file.set_len(0)?;
    file.write_at(&bytes, 0)?;
    fs::rename(&temporary, &path)
}

/// Encodes a value between the prefix and a checksum, which also covers the name of its file.
pub(crate) fn seal(name: &str, value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = PREFIX.to_vec();
    append_encoded(value, &mut bytes).map_err(io::Error::other)?;
    bytes.extend_from_slice(&checksum(name, &bytes));
    Ok(bytes)
}

/// The inverse of [`seal`].
pub(crate) fn unseal<T: DeserializeOwned>(name: &str, sealed: &[u8]) -> io::Result<T> {
    let verified = sealed.split_last_chunk().filter(|(bytes, sum)| checksum(name, bytes) == **sum);
    let (bytes, _) = verified.ok_or_else(|| damaged("the checksum does not match"))?;

    // The bytes are as they were written, so it is no damage if they cannot be decoded.
    let value = bytes.strip_prefix(&PREFIX).and_then(|bytes| decode(bytes).ok());
    value.ok_or_else(|| unsupported("the format is that of a later version of dchan"))
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(name.as_bytes());
    hasher.update(bytes);
    hasher.finalize().to_le_bytes()
}
