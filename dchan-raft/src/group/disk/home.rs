//! The directory of the group on one node: what the node knows of the group, its copy, and copies that were set aside.

use std::{io, path::PathBuf, sync::Arc};

use dchan_core::internal::{
    files::{self, DirLock, LockError},
    fs,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{
    Disk,
    failure::split_damage,
    record::Meta,
    small_file::{self, Fsync},
};
use crate::group::{
    config::GroupConfig,
    types::{GroupId, MemberId, TARGET},
};

/// The name of the group's directory in a node's data directory.
pub const DIR_NAME: &str = "replicated";

const KNOWLEDGE: &str = "group";
pub(crate) const COPY: &str = "copy";
/// A copy that is being created.
const NEW_COPY: &str = "copy.new";
/// A copy that is being deleted.
const OLD_COPY: &str = "copy.old";

/// The beginning of the names of the copies that have diverged.
const DIVERGED: &str = "diverged-";
/// The number of damaged copies that are kept. A failing disk can produce any number of them.
const MAX_DAMAGED: usize = 2;

/// What a node knows of the group. It outlasts the node's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Knowledge {
    /// The node has promised to take part in no birth with a lower ballot. No copy has had the id `member` yet.
    Promised { ballot: u64, group: GroupId, member: MemberId },
    /// The node is or was a voter of a group that may not be established yet.
    Founding(GroupId),
    /// The group exists, so the node never helps to found another in this epoch.
    Known(GroupId),
}

impl Knowledge {
    pub(crate) fn group(self) -> GroupId {
        let (Self::Promised { group, .. } | Self::Founding(group) | Self::Known(group)) = self;
        group
    }
}

/// Why a copy is set aside.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Aside {
    Damaged,
    /// The cluster was recovered from another node.
    Superseded,
    /// It has committed entries that the other members have lost.
    Diverged,
    /// It belongs to another node.
    Foreign,
}

/// The directory, which is locked from its first use until this value is dropped.
#[derive(Debug)]
pub(crate) struct Home {
    pub(crate) path: PathBuf,
    fsync: Fsync,
    segment: u64,
    lock: Mutex<Option<DirLock>>,
}

impl Home {
    pub(crate) fn new(config: &GroupConfig) -> Self {
        let (path, fsync) = (config.dir.clone(), Fsync(config.fsync));
        Self { path, fsync, segment: config.segment, lock: Mutex::new(None) }
    }

    /// Returns what the node knows, and whether it has a copy.
    ///
    /// Damage never makes a group known, because nobody may be able to finish its birth. If no file names the group, it
    /// is an unnamed one of the epoch `epoch`.
    pub(crate) fn open(&self, epoch: u32) -> io::Result<(Option<Knowledge>, bool)> {
        if !fs::try_exists(&self.path)? {
            return Ok((None, false));
        }
        self.prepare()?;
        self.remove_dir(NEW_COPY)?;
        self.remove_dir(OLD_COPY)?;
        // A killed process may have left a rename that is not durable yet.
        self.fsync.dir(&self.path)?;
        let is_stored = fs::try_exists(&self.path.join(KNOWLEDGE))?;
        let stored = split_damage(small_file::read(&self.path, KNOWLEDGE))?.ok();
        let has_copy = self.has_copy()?;
        let of_copy = split_damage(Meta::read(&self.path.join(COPY)))?.ok().map(|meta| meta.group);
        let knowledge = match (stored, of_copy) {
            (None | Some(Knowledge::Promised { .. }), Some(group)) => Knowledge::Founding(group),
            (Some(stored), Some(group)) if stored.group() != group => Knowledge::Known(group),
            (Some(Knowledge::Promised { group, .. }), None) if has_copy => {
                Knowledge::Founding(group)
            }
            (Some(stored), _) => stored,
            (None, None) if is_stored || has_copy => Knowledge::Founding(GroupId::unnamed(epoch)),
            (None, None) => return Ok((None, false)),
        };
        if stored != Some(knowledge) {
            self.store(knowledge)?;
        }
        Ok((Some(knowledge), has_copy))
    }

    pub(crate) fn store(&self, knowledge: Knowledge) -> io::Result<()> {
        self.prepare()?;
        small_file::write(&self.path, KNOWLEDGE, &knowledge, self.fsync)
    }

    pub(crate) fn has_copy(&self) -> io::Result<bool> {
        fs::try_exists(&self.path.join(COPY))
    }

    /// Returns the directory of the copy, for one period of use.
    pub(crate) fn disk(&self) -> Arc<Disk> {
        Disk::new(self.path.join(COPY), self.fsync, self.segment)
    }

    /// Creates a copy atomically. `fill` writes its files.
    pub(crate) fn create_copy(
        &self,
        fill: impl FnOnce(&Arc<Disk>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.prepare()?;
        self.remove_dir(NEW_COPY)?;
        let new = self.path.join(NEW_COPY);
        fs::create_dir(&new)?;
        fill(&Disk::new(new.clone(), self.fsync, self.segment))?;
        self.rename(NEW_COPY, COPY)
    }

    /// Deletes the copy atomically.
    pub(crate) fn remove_copy(&self) -> io::Result<()> {
        self.rename(COPY, OLD_COPY)?;
        self.remove_dir(OLD_COPY)
    }

    /// Moves the copy out of the way, and returns its new path. Deletes the oldest damaged copies, but never
    /// another one, which may have the only copy of some jobs.
    pub(crate) fn set_aside(&self, reason: Aside) -> io::Result<PathBuf> {
        let (prefix, kept) = match reason {
            Aside::Damaged => ("damaged-", MAX_DAMAGED),
            Aside::Superseded => ("superseded-", usize::MAX),
            Aside::Diverged => (DIVERGED, usize::MAX),
            Aside::Foreign => ("foreign-", usize::MAX),
        };
        let number_of = |name: &String| name.strip_prefix(prefix)?.parse::<u32>().ok();
        let mut numbers: Vec<_> = fs::names(&self.path)?.iter().filter_map(number_of).collect();
        numbers.sort_unstable();
        let name = format!("{prefix}{}", numbers.last().map_or(1, |last| u64::from(*last) + 1));
        // An operator may have removed a damaged copy already.
        if self.has_copy()? {
            self.rename(COPY, &name)?;
            for old in numbers.iter().rev().skip(kept - 1) {
                let old = format!("{prefix}{old}");
                self.remove_dir(&old)?;
                warn!(target: TARGET, path = %self.path.join(old).display(), "an older damaged copy of the replicated queues is deleted");
            }
        }
        Ok(self.path.join(name))
    }

    /// Returns the path of a copy that was set aside because it has diverged, and that no operator has removed yet.
    pub(crate) fn find_diverged(&self) -> io::Result<Option<PathBuf>> {
        if !fs::try_exists(&self.path)? {
            return Ok(None);
        }
        let names = fs::names(&self.path)?.into_iter().filter(|name| name.starts_with(DIVERGED));
        Ok(names.min().map(|name| self.path.join(name)))
    }

    /// Creates and locks the directory, unless that has been done.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        files::create_dir(&self.path)?;
        let mut lock = self.lock.lock();
        if lock.is_none() {
            *lock = Some(DirLock::acquire(&self.path).map_err(|error| self.lock_error(error))?);
        }
        Ok(())
    }

    /// Keeps a member from using the directory until the result is dropped, and writes nothing.
    pub(crate) fn lock_to_read(&self) -> io::Result<Option<DirLock>> {
        DirLock::acquire_to_read(&self.path).map_err(|error| self.lock_error(error))
    }

    fn lock_error(&self, error: LockError) -> io::Error {
        match error {
            LockError::Io { source, .. } => source,
            LockError::InUse { holder } => io::Error::new(
                io::ErrorKind::ResourceBusy,
                format!("{} is in use by process {holder}", self.path.display()),
            ),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(&self.path.join(from), &self.path.join(to))?;
        self.fsync.dir(&self.path)
    }

    fn remove_dir(&self, name: &str) -> io::Result<()> {
        let path = self.path.join(name);
        if fs::try_exists(&path)? {
            fs::remove_dir_all(&path)
        } else {
            Ok(())
        }
    }
}
