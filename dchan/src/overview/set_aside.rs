//! Finds the copies of the replicated queues that this node has set aside. They take disk space until they are deleted.

use std::{io, path::Path};

use dchan_core::internal::fs;

/// How the names of their directories begin (`docs/internals/files.md`).
const PREFIXES: [&str; 4] = ["damaged-", "superseded-", "diverged-", "foreign-"];

/// Returns the path of each such copy in `dir`, and its bytes if they can be read. Blocks.
pub(super) fn find(dir: &Path) -> Vec<(String, Option<u64>)> {
    // The directory does not exist before the first queue. If it cannot be read, the replica reports that as its fault.
    let mut names = fs::names(dir).unwrap_or_default();
    names.retain(|name| PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
    names.sort_unstable();

    let paths = names.into_iter().map(|name| dir.join(name));
    paths.map(|path| (path.display().to_string(), size(&path).ok())).collect()
}

fn size(path: &Path) -> io::Result<u64> {
    if !fs::is_dir(path) {
        return fs::File::open_to_read(path)?.size();
    }
    fs::names(path)?.iter().map(|name| size(&path.join(name))).sum()
}
