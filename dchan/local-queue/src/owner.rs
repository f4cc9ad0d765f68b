//! Detects a directory that belongs to another user.

use std::{io, path::Path};

/// Returns the owner of a directory if this process runs as root, and the directory belongs to another user. That
/// user's node could not open the files that this process writes there.
#[cfg(unix)]
pub fn other_owner(dir: &Path) -> io::Result<Option<u32>> {
    let owner = std::os::unix::fs::MetadataExt::uid(&std::fs::metadata(dir)?);
    Ok((owner != 0 && rustix::process::geteuid().is_root()).then_some(owner))
}

/// Returns `None`, because only Unix has such owners.
#[cfg(not(unix))]
pub fn other_owner(_: &Path) -> io::Result<Option<u32>> {
    Ok(None)
}
