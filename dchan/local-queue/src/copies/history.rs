//! Decides whether a copy belongs to a finished job or to a job that the store has lost (protocol
//! rule 48).
//!
//! The absence of a job from the store proves nothing, because the directory may be new, salvaged
//! or restored from a backup. Therefore each opening of a queue that makes copies starts a *run*
//! with a random id, and each copy has a *mark*: the run and the job's sequence number. The job is
//! finished only if the store descends from that run, and had passed that sequence number when the
//! run ended.
//!
//! The runs of a deleted queue are kept in a *tombstone*, because a holder of its copies may be
//! down for any length of time.

use std::{
    io,
    path::{Path, PathBuf},
};

use dchan_core::internal::{environment, files::create_dir, fs};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::{store::write_file, targets};

/// The file that holds the [`Runs`], encoded with postcard. A salvage removes it.
const RUNS_FILE: &str = "id";
/// The number of runs that are remembered. Jobs with copies from older runs count as missing, and
/// run again.
const MAX_RUNS: usize = 1000;

/// Identifies the store and the job that a copy was made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyMark {
    pub(crate) run: u64,
    pub(crate) number: u64,
}

/// The runs that a store descends from.
pub(crate) struct History {
    dir: PathBuf,
    /// The id of this run.
    run: u64,
    runs: Mutex<Runs>,
}

/// The persistent list of runs, which determines the jobs that a store has contained.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Runs {
    /// The store is older than this file, so there may be copies without marks.
    is_inherited: bool,
    /// The id of each run and, once it has ended, the sequence number of the first job after it.
    runs: Vec<(u64, Option<u64>)>,
}

impl CopyMark {
    /// Returns whether the copy was made after the moment at which `now` was the next mark.
    pub(crate) fn is_after(self, now: Self) -> bool {
        self.run == now.run && self.number >= now.number
    }
}

impl History {
    /// Reads the history of a store that was just opened, and ends its last run. A new store
    /// descends from a deleted store with the same name. Blocks.
    pub(crate) fn open(dir: &Path, next_number: u64) -> Self {
        let stored = Runs::read(&dir.join(RUNS_FILE));
        let mut has_changed = stored.is_none() && next_number == 0;
        let mut runs = (stored.or_else(|| Runs::of_deleted(dir)))
            .unwrap_or(Runs { is_inherited: next_number > 0, runs: Vec::new() });
        if let Some((_, end @ None)) = runs.runs.last_mut() {
            (*end, has_changed) = (Some(next_number), true);
        }
        if has_changed && let Err(error) = runs.write(dir) {
            warn!(target: targets::HISTORY, path = ?dir, %error, "cannot write down which copies belong to the queue");
        }
        // This avoids the generator that tests seed, because a restart must get a different id.
        let run = environment::unpredictable();
        Self { dir: dir.into(), run, runs: Mutex::new(runs) }
    }

    /// Persists this run, unless that has been done. Call it before sending a copy, from one thread at a
    /// time. Blocks.
    pub(crate) fn begin_run(&self) -> io::Result<()> {
        if !self.has_begun_run() {
            let mut more = self.runs.lock().clone();
            more.runs.drain(..more.runs.len().saturating_sub(MAX_RUNS - 1));
            more.runs.push((self.run, None));
            more.write(&self.dir)?;
            *self.runs.lock() = more;
        }
        Ok(())
    }

    pub(crate) fn has_begun_run(&self) -> bool {
        self.runs.lock().runs.last().is_some_and(|(last, _)| *last == self.run)
    }

    /// Returns the mark for a copy of the job with this sequence number.
    pub(crate) fn mark(&self, number: u64) -> CopyMark {
        CopyMark { run: self.run, number }
    }

    /// See [`Runs::has_had`].
    pub(crate) fn has_had(&self, copy: Option<CopyMark>) -> bool {
        self.runs.lock().has_had(copy)
    }

    /// Writes the tombstone of a store that is empty and about to be deleted, unless it has never made copies. Blocks.
    pub(crate) fn bury(&self, next_number: u64) -> io::Result<()> {
        let mut runs = self.runs.lock().clone();
        if runs.runs.is_empty() && !runs.is_inherited {
            return Ok(());
        }
        runs.runs.iter_mut().for_each(|(_, end)| _ = end.get_or_insert(next_number));
        let tombstone = tombstone_of(&self.dir).ok_or(io::ErrorKind::InvalidInput)?;
        create_dir(&tombstone)?;
        runs.write(&tombstone)
    }
}

impl Runs {
    /// Reads the runs from the tombstone of the queue that was last deleted from this directory.
    pub(crate) fn of_deleted(dir: &Path) -> Option<Self> {
        Self::read(&tombstone_of(dir)?.join(RUNS_FILE))
    }

    /// Returns whether the store has ever contained the job of a copy. Release 0.3 neither creates
    /// nor stores marks.
    pub(crate) fn has_had(&self, copy: Option<CopyMark>) -> bool {
        let Some(CopyMark { run, number }) = copy else {
            return self.is_inherited;
        };
        self.runs
            .iter()
            .any(|(known, end)| *known == run && end.is_none_or(|end| number < end))
    }

    /// Returns `None` if the file is missing or damaged. The jobs of all copies then count as
    /// missing, so no job is lost.
    fn read(file: &Path) -> Option<Self> {
        postcard::from_bytes(&fs::read(file).ok()?).ok()
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        write_file(dir, RUNS_FILE, &postcard::to_allocvec(self).map_err(io::Error::other)?)
    }
}

/// Returns the tombstone directory `deleted-queues/NAME` for `queues/NAME`.
fn tombstone_of(dir: &Path) -> Option<PathBuf> {
    Some(dir.parent()?.with_file_name("deleted-queues").join(dir.file_name()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_store_has_had_only_the_jobs_before_its_backup() {
        let dir = tempfile::tempdir().unwrap();
        let first = History::open(dir.path(), 0);
        first.begin_run().unwrap();
        let (early, late) = (Some(first.mark(4)), Some(first.mark(5)));
        assert!(first.has_had(late) && !first.has_had(None));
        // The backup has five jobs. Later ones get the numbers of those that it lacks.
        for next_number in [5, 100] {
            let restored = History::open(dir.path(), next_number);
            assert!(restored.has_had(early) && !restored.has_had(late));
        }
        let other = tempfile::tempdir().unwrap();
        let inherited = History::open(other.path(), 100);
        assert!(!inherited.has_had(early) && inherited.has_had(None));
    }

    #[test]
    fn recorded_bytes_are_read() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("id"), [1, 2, 7, 1, 5, 9, 0]).unwrap();
        let history = History::open(dir.path(), 8);
        let has_had = |(run, number)| history.has_had(Some(CopyMark { run, number }));
        assert_eq!([(7, 4), (7, 5), (9, 7), (9, 8)].map(has_had), [true, false, true, false]);
        assert!(history.has_had(None));
    }
}
