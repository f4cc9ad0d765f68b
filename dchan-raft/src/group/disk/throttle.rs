//! Slows down the work that nobody waits for, so that it does not delay the commits.
//!
//! A checkpoint takes a processor for as long as the state is large. A file system that frees a large file at once holds
//! up all fsyncs meanwhile, above all if it discards the blocks. So both are done in steps, with pauses between them.

use std::{io, path::Path, sync::Arc, time::Duration};

use dchan_core::internal::fs::{self, File};
use tokio::time::Instant;
use tracing::debug;

use super::Disk;

/// A pause is so many times as long as the step before it.
const PAUSE_FACTOR: u32 = 4;
/// The longest pause. A step that took longer has waited for something else.
const MAX_PAUSE: Duration = Duration::from_millis(20);

/// Nothing is slowed down once the log has been left alone for this time.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// The bytes of a file that one step frees.
const FREED_PER_STEP: u64 = 512 << 10;

/// Paces one piece of work, on a thread that may block.
pub(crate) struct Throttle {
    disk: Arc<Disk>,
    step_began: Instant,
    /// Once the log has got so many bytes, the work goes on at full speed.
    logged_limit: u64,
}

impl Throttle {
    pub(crate) fn new(disk: Arc<Disk>) -> Self {
        // The log and the memory that a checkpoint keeps alive grow until the work is done, so it must not fall far behind.
        let allowance = disk.segment_size.max(disk.next_checkpoint_size() / 4);
        let logged_limit = disk.logged() + allowance;
        Self { disk, step_began: Instant::now(), logged_limit }
    }

    /// Pauses after a step. In a simulation, steps take no time, and so there are no pauses.
    pub(crate) fn end_step(&mut self) {
        if self.applies() {
            let pause = self.step_began.elapsed() * PAUSE_FACTOR;
            std::thread::sleep(pause.min(MAX_PAUSE));
        }
        self.step_began = Instant::now();
    }

    /// Frees the blocks of a file that is deleted, and that nobody else reads.
    pub(crate) fn free(&mut self, file: File) {
        // Closing the file frees the rest, also after an error.
        if let Err(error) = self.shorten_in_steps(&file) {
            debug!(%error, "a deleted file is freed at once");
        }
    }

    fn shorten_in_steps(&mut self, file: &File) -> io::Result<()> {
        let mut len = file.size()?;
        while len > FREED_PER_STEP && self.applies() {
            len -= FREED_PER_STEP;
            file.set_len(len)?;
            // A file system with a journal would otherwise gather the steps.
            self.disk.fsync.file(file)?;
            self.end_step();
        }
        Ok(())
    }

    fn applies(&self) -> bool {
        let disk = &self.disk;
        let is_urgent = disk.lacks_space() || disk.logged() >= self.logged_limit;
        !is_urgent && disk.writes.is_active(IDLE_AFTER) && !disk.stopped.is_cancelled()
    }
}

/// Opens a file that is about to be deleted or replaced, for [`Throttle::free`]. Without a result, it is freed at once.
pub(crate) fn open_to_free(path: &Path) -> Option<File> {
    let is_simulated = fs::simulated(|_| ()).is_some();
    if is_simulated || !has_one_name(path) {
        return None;
    }
    File::open(path, false).ok()
}

/// An operator may have made a hard link as a copy, which must keep its content.
#[cfg(unix)]
fn has_one_name(path: &Path) -> bool {
    rustix::fs::stat(path).is_ok_and(|stat| stat.st_nlink == 1)
}

#[cfg(not(unix))]
fn has_one_name(_: &Path) -> bool {
    false
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;
    use crate::group::disk::{Kind, small_file::Fsync};

    const SIZE: u64 = 4 * FREED_PER_STEP;

    /// Deletes a file while it is open here too, and returns the size that it is left with.
    fn size_after_deletion(prepare: impl FnOnce(&Disk, &Path)) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::new(dir.path().into(), Fsync(false), SIZE);
        let (file, handle) = disk.create(Kind::Segment).unwrap();
        handle.set_len(SIZE).unwrap();
        let path = disk.path_of(&file);
        drop(file);

        let _write_of_the_log = disk.writes.begin();
        prepare(&disk, &path);
        disk.delete_unused_files().unwrap();

        assert!(!path.exists());
        handle.size().unwrap()
    }

    #[test]
    fn a_file_is_freed_in_steps_while_the_log_is_written() {
        assert_eq!(size_after_deletion(|_, _| {}), FREED_PER_STEP);
    }

    #[test]
    fn a_file_is_freed_at_once_on_a_full_disk() {
        assert_eq!(size_after_deletion(|disk, _| disk.on_written(u64::MAX)), SIZE);
    }

    #[test]
    fn a_file_with_a_hard_link_keeps_its_content() {
        let link =
            |disk: &Disk, path: &Path| std::fs::hard_link(path, disk.path.join("copy")).unwrap();
        assert_eq!(size_after_deletion(link), SIZE);
    }
}
