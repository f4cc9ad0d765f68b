//! The directory of the group on one node: what the node knows of the group, its replica, and replicas that were set aside.
//!
//! A replica that cannot be used any more is *set aside*: it is renamed, so that an operator can still export its jobs.
//! The *birth* of a group is its founding, which is decided by ballots (rule `raft-birth`).
//!
//! A group is *established* once an entry records that each founder has had an entry of it. Before that, it has no
//! jobs, and another birth may replace it. A *recovery* (`dchan recover`) moves a replica to the cluster's next *epoch*,
//! as its only voter. A *salvage* (`dchan salvage`) makes a new replica of what can be read of a damaged one.

use std::{io, path::PathBuf, sync::Arc};

use dchan_core::internal::{
    files::{self, DirLock, LockError},
    fs,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{
    Disk, checkpoint,
    failure::split_damage,
    record::Meta,
    small_file::{self, Fsync},
};
use crate::group::{
    config::GroupConfig,
    types::{GroupId, MemberId},
};

/// The name of the group's directory in a node's data directory.
pub const DIR_NAME: &str = "replicated";

/// The file with the node's [`Knowledge`].
const KNOWLEDGE: &str = "group";
/// The directory of the replica that is in use.
pub(crate) const REPLICA: &str = "copy";
/// A replica that is being created.
const NEW_REPLICA: &str = "copy.new";
/// A replica that is being deleted.
const OLD_REPLICA: &str = "copy.old";

/// The beginning of the names of the replicas that have diverged.
const DIVERGED: &str = "diverged-";
/// The number of damaged replicas that are kept. A failing disk can produce any number of them.
const MAX_DAMAGED: usize = 2;

/// What a node knows of the group. It outlasts the node's replica. A node gets from `Promised` to `Founding` when it
/// creates its replica during a birth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Knowledge {
    /// The node has promised to take part in no birth with a lower ballot. No replica has had the id `member` yet.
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

/// What a node finds in the directory when it opens it.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// `None` if the node knows of no group.
    pub(crate) knowledge: Option<Knowledge>,
    pub(crate) has_replica: bool,
}

/// Why a replica is set aside.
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
    segment_size: u64,
    lock: Mutex<Option<DirLock>>,
}

impl Home {
    pub(crate) fn new(config: &GroupConfig) -> Self {
        Self {
            path: config.dir.clone(),
            fsync: Fsync(config.fsync),
            segment_size: config.segment,
            lock: Mutex::new(None),
        }
    }

    /// Returns what the node knows, and whether it has a replica.
    ///
    /// Damage never makes a group [known](Knowledge::Known): the group's birth may be impossible to finish, and the
    /// node would then never help to found another. If no file names the group, it is an unnamed one of the epoch
    /// `epoch`.
    pub(crate) fn open(&self, epoch: u32) -> io::Result<Inventory> {
        if !fs::try_exists(&self.path)? {
            return Ok(Inventory::default());
        }

        // A killed process may have left a replica half created or half deleted, or a rename that is not durable yet.
        self.prepare()?;
        self.finish_salvage()?;
        self.remove_dir(NEW_REPLICA)?;
        self.remove_dir(OLD_REPLICA)?;
        self.fsync.dir(&self.path)?;

        // A file that is damaged is read as `None`, like one that is missing.
        let has_knowledge_file = fs::try_exists(&self.path.join(KNOWLEDGE))?;
        let stored = split_damage(small_file::read(&self.path, KNOWLEDGE))?.ok();
        let has_replica = self.has_replica()?;
        let meta = split_damage(Meta::read(&self.path.join(REPLICA)))?.ok();
        let group_of_replica = meta.map(|meta| meta.group);

        let knowledge = match (stored, group_of_replica) {
            // The knowledge is lost, or a crash has come between creating the replica and storing the knowledge. A replica
            // alone does not prove that its group is established.
            (None | Some(Knowledge::Promised { .. }), Some(group)) => Knowledge::Founding(group),
            // A recovery or a salvage has given the replica another group, and was interrupted before it stored that.
            (Some(stored), Some(group)) if stored.group() != group => Knowledge::Known(group),
            // The replica cannot name its group, so it is taken for that of the promise.
            (Some(Knowledge::Promised { group, .. }), None) if has_replica => {
                Knowledge::Founding(group)
            }
            (Some(stored), _) => stored,
            // There are files of some group, but all that would name it are damaged.
            (None, None) if has_knowledge_file || has_replica => {
                Knowledge::Founding(GroupId::unnamed(epoch))
            }
            (None, None) => return Ok(Inventory::default()),
        };

        if stored != Some(knowledge) {
            self.store(knowledge)?;
        }
        Ok(Inventory { knowledge: Some(knowledge), has_replica })
    }

    /// Puts the new replica of a salvage in place, if the salvage was interrupted after it had set the old replica aside.
    fn finish_salvage(&self) -> io::Result<()> {
        // Only a salvage creates a replica with a checkpoint, and publishes that last.
        let is_salvaged = fs::try_exists(&self.path.join(NEW_REPLICA).join(checkpoint::NAME))?;
        if is_salvaged && !self.has_replica()? {
            self.rename(NEW_REPLICA, REPLICA)?;
        }
        Ok(())
    }

    pub(crate) fn store(&self, knowledge: Knowledge) -> io::Result<()> {
        self.prepare()?;
        small_file::write(&self.path, KNOWLEDGE, &knowledge, self.fsync)
    }

    pub(crate) fn has_replica(&self) -> io::Result<bool> {
        fs::try_exists(&self.path.join(REPLICA))
    }

    /// Returns the directory of the replica, for one period of use.
    pub(crate) fn disk(&self) -> Arc<Disk> {
        Disk::new(self.path.join(REPLICA), self.fsync, self.segment_size)
    }

    /// Creates a replica atomically. `fill` writes its files.
    pub(crate) fn create_replica(
        &self,
        fill: impl FnOnce(&Arc<Disk>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.prepare()?;
        self.remove_dir(NEW_REPLICA)?;

        let new = self.path.join(NEW_REPLICA);
        fs::create_dir(&new)?;
        fill(&Disk::new(new.clone(), self.fsync, self.segment_size))?;
        self.rename(NEW_REPLICA, REPLICA)
    }

    /// Deletes the replica atomically.
    pub(crate) fn remove_replica(&self) -> io::Result<()> {
        self.rename(REPLICA, OLD_REPLICA)?;
        self.remove_dir(OLD_REPLICA)
    }

    /// Moves the replica out of the way, and returns its new path. Deletes the oldest damaged replicas. Those that were set
    /// aside for other reasons are never deleted, as they may have jobs that exist nowhere else.
    pub(crate) fn set_aside(&self, reason: Aside) -> io::Result<PathBuf> {
        let (prefix, max_kept) = match reason {
            Aside::Damaged => ("damaged-", MAX_DAMAGED),
            Aside::Superseded => ("superseded-", usize::MAX),
            Aside::Diverged => (DIVERGED, usize::MAX),
            Aside::Foreign => ("foreign-", usize::MAX),
        };
        let earlier = self.numbers_with_prefix(prefix)?;
        let number = earlier.last().map_or(1, |last| u64::from(*last) + 1);
        let name = format!("{prefix}{number}");

        // An operator may have removed a damaged replica already.
        if self.has_replica()? {
            self.rename(REPLICA, &name)?;

            // The replica that was just renamed is one of those that are kept.
            for old_number in earlier.iter().rev().skip(max_kept - 1) {
                let old = format!("{prefix}{old_number}");
                self.remove_dir(&old)?;
                warn!(path = %self.path.join(old).display(), "an older damaged copy of the replicated queues is deleted");
            }
        }

        Ok(self.path.join(name))
    }

    /// Returns the numbers of the replicas that were set aside under this prefix, in ascending order.
    fn numbers_with_prefix(&self, prefix: &str) -> io::Result<Vec<u32>> {
        let names = fs::names(&self.path)?;
        let mut numbers: Vec<_> = names
            .iter()
            .filter_map(|name| name.strip_prefix(prefix)?.parse::<u32>().ok())
            .collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Returns the path of a replica that was set aside because it has diverged, and that no operator has removed yet.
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
