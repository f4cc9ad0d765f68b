//! Tells whether a job of which another node has a copy is over, or is missing from the store (protocol rule 48).
//!
//! That the store lacks a job proves nothing: its directory may be new, salvaged or restored from a backup. So each opening of
//! the queue that makes copies is a *run* with a random id, and each copy has a mark: the run, and the number of its job. The
//! job is over only if the store descends from that run, and had got past that number when the run ended.
//!
//! The runs of a deleted queue stay in a *tombstone*, as a node with its copies may be down for any time.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use dchan_core::internal::files::create_dir;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::store::write_file;

/// The file with the [`Runs`], in postcard. A salvage removes it.
const FILE: &str = "id";
/// How many runs are remembered. The jobs of older copies count as missing, and run again.
const MAX_RUNS: usize = 1000;

/// Which job of which store a copy is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyMark {
    pub(super) run: u64,
    pub(super) number: u64,
}

/// The runs that a store descends from.
pub(super) struct History {
    dir: PathBuf,
    /// The id of this run.
    run: u64,
    runs: Mutex<Runs>,
}

/// What tells which jobs a store has had.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Runs {
    /// The store is older than this file, so it may have copies without marks.
    is_inherited: bool,
    /// Each with the number of the first job after it, once it has ended.
    runs: Vec<(u64, Option<u64>)>,
}

impl CopyMark {
    /// Whether the copy was made after the moment at which `now` was the next mark.
    pub(super) fn is_after(self, now: Self) -> bool {
        self.run == now.run && self.number >= now.number
    }
}

impl History {
    /// Reads the history of a store that was just opened, and ends its last run. A new store descends from the deleted one of
    /// its name. Blocks.
    pub(super) fn open(dir: &Path, next_number: u64) -> Self {
        let stored = Runs::read(&dir.join(FILE));
        let mut has_changed = stored.is_none() && next_number == 0;
        let mut runs = (stored.or_else(|| Runs::of_deleted(dir)))
            .unwrap_or(Runs { is_inherited: next_number > 0, runs: Vec::new() });
        if let Some((_, end @ None)) = runs.runs.last_mut() {
            (*end, has_changed) = (Some(next_number), true);
        }
        if has_changed && let Err(error) = runs.write(dir) {
            warn!(path = ?dir, %error, "cannot write down which copies belong to the queue");
        }
        // Not from the generator that tests seed: a restart must have another id.
        let run = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), next_number);
        Self { dir: dir.into(), run, runs: Mutex::new(runs) }
    }

    /// Writes this run down, unless that was done. Call it before a copy is sent.
    pub(super) fn begin_run(&self) -> io::Result<()> {
        let mut runs = self.runs.lock();
        if runs.runs.last().is_none_or(|(last, _)| *last != self.run) {
            let mut more = runs.clone();
            more.runs.drain(..more.runs.len().saturating_sub(MAX_RUNS - 1));
            more.runs.push((self.run, None));
            more.write(&self.dir)?;
            *runs = more;
        }
        Ok(())
    }

    /// The mark of a copy that this run makes of the job with that number.
    pub(super) fn mark(&self, number: u64) -> CopyMark {
        CopyMark { run: self.run, number }
    }

    /// See [`Runs::has_had`].
    pub(super) fn has_had(&self, copy: Option<CopyMark>) -> bool {
        self.runs.lock().has_had(copy)
    }

    /// Writes the tombstone of a store that is empty and about to be deleted, unless it has never made copies. Blocks.
    pub(super) fn bury(&self, next_number: u64) -> io::Result<()> {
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
    /// Those of the last queue that was deleted from this directory.
    pub(super) fn of_deleted(dir: &Path) -> Option<Self> {
        Self::read(&tombstone_of(dir)?.join(FILE))
    }

    /// Whether the store has had the job of a copy. Nodes of release 0.3 make and keep no marks.
    pub(super) fn has_had(&self, copy: Option<CopyMark>) -> bool {
        let Some(CopyMark { run, number }) = copy else { return self.is_inherited };
        self.runs.iter().any(|(known, end)| *known == run && end.is_none_or(|end| number < end))
    }

    /// `None` if the file is missing or damaged: the jobs of all copies count as missing then, which loses none.
    fn read(file: &Path) -> Option<Self> {
        postcard::from_bytes(&fs::read(file).ok()?).ok()
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        write_file(dir, FILE, &postcard::to_allocvec(self).map_err(io::Error::other)?)
    }
}

/// The directory of the tombstone for `queues/NAME`: `deleted-queues/NAME`.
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
        fs::write(dir.path().join("id"), [1, 2, 7, 1, 5, 9, 0]).unwrap();
        let history = History::open(dir.path(), 8);
        let has_had = |(run, number)| history.has_had(Some(CopyMark { run, number }));
        assert_eq!([(7, 4), (7, 5), (9, 7), (9, 8)].map(has_had), [true, false, true, false]);
        assert!(history.has_had(None));
    }
}
