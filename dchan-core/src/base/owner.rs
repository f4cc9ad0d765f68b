//! Detects files that belong to another user.

use std::{io, path::Path};

/// Returns the owner of a file or directory if this process runs as root, and it belongs to another user. That user's
/// node could not open the files that this process writes there.
#[cfg(unix)]
pub fn other_owner(path: &Path) -> io::Result<Option<u32>> {
    let owner = owner_of(path)?;
    Ok((owner != 0 && rustix::process::geteuid().is_root()).then_some(owner))
}

/// Returns `None`, because only Unix has such owners.
#[cfg(not(unix))]
pub fn other_owner(_: &Path) -> io::Result<Option<u32>> {
    Ok(None)
}

/// Adds the path and its owner to an error that denies access to a file of another user. Other errors stay as they are.
#[cfg(unix)]
pub fn name_owner(path: &Path, error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }

    // If the file cannot be created or reached, the obstacle is a directory above it.
    let found = path.ancestors().find_map(|path| Some((path, owner_of(path).ok()?)));
    let user = rustix::process::geteuid().as_raw();
    let Some((obstacle, owner)) = found.filter(|(_, owner)| *owner != user) else {
        return error;
    };

    let message = format!(
        "{error}: {} belongs to user {owner}, and this process runs as user {user}. Run it as that user, or give the \
         whole data directory to this one, as with `chown -R {user} DIR`",
        obstacle.display()
    );
    io::Error::new(error.kind(), message)
}

/// Returns the error, because only Unix has such owners.
#[cfg(not(unix))]
pub fn name_owner(_: &Path, error: io::Error) -> io::Error {
    error
}

#[cfg(unix)]
fn owner_of(path: &Path) -> io::Result<u32> {
    Ok(std::os::unix::fs::MetadataExt::uid(&path.metadata()?))
}
