//! Keeps the lineage of a replica's log across checkpoints and snapshots. The *lineage* has the checksums of the first
//! entries of each recent term, and tells apart logs that have the same ids but other contents.
//!
//! The file is replaced before each checkpoint, and has the lineage up to the checkpoint's last entry. The rest follows
//! from the log. In a replica that dchan 0.5 or earlier has written, the file can be missing or behind. The lineage
//! then covers fewer terms, but is still right about those.

use std::io;

use openraft::LogIdOptionExt;
use tracing::warn;

use crate::{
    group::{
        disk::{Disk, failure::split_damage, scan::Scan, small_file},
        types::LogId,
    },
    types::lineage::Lineage,
};

const NAME: &str = "lineage";

/// Stores the part of a lineage up to the committed entry `applied`. Blocks.
pub(super) fn write(disk: &Disk, mut lineage: Lineage, applied: Option<LogId>) -> io::Result<()> {
    lineage.truncate(applied);
    small_file::write(&disk.path, NAME, &lineage, disk.fsync)
}

/// Returns the lineage of the whole log, whose checkpoint ends with `applied`. Blocks.
pub(super) fn read(disk: &Disk, scan: &Scan, applied: Option<LogId>) -> io::Result<Lineage> {
    let mut lineage = read_stored(disk)?;
    if lineage.last().next_index() > applied.next_index() {
        // The checkpoint or snapshot for which the file was written has not come into effect.
        lineage.truncate(applied);
    }
    if lineage.last().next_index() < scan.meta.purged.next_index() {
        // The entries between the end of the file and the beginning of the log are gone, and a lineage has no gaps.
        lineage = Lineage::after(scan.meta.purged);
    }

    let first = lineage.last().next_index();
    for slot in scan.slots.iter().filter(|slot| slot.id.index >= first) {
        lineage.push(slot.id, || slot.read_entry(disk))?;
    }
    Ok(lineage)
}

/// Reads the file. If it is missing or damaged, the lineage is empty. No job is lost with it, so the replica stays in use.
fn read_stored(disk: &Disk) -> io::Result<Lineage> {
    let stored = split_damage(small_file::read(&disk.path, NAME))?;
    if let Err(error) = &stored
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(%error, "a file of the replicated queues is damaged, and is written anew: check the disk");
    }
    Ok(stored.unwrap_or_default())
}
