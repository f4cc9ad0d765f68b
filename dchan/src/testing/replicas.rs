//! The disks and the wall clock of a test cluster's founders.

use std::{path::PathBuf, time::SystemTime};

use dchan_core::NodeOptions;
use dchan_jobs::internal::{QUEUES_TAG, WallClock, move_local_queues};
use dchan_raft::internal::GroupConfig;
use tempfile::TempDir;

use crate::Node;

/// Where the founders of a test cluster keep their replicas of the queues.
pub(super) struct Replicas {
    founders: usize,
    /// Contains a directory for each node. `None` if there are neither founders nor a data directory.
    root: Option<PathBuf>,
    pub(super) wall_clock: WallClock,
    /// The root if the test has given no data directory. Dropping it removes the files.
    temporary: Option<TempDir>,
}

impl Replicas {
    /// Panics if a temporary directory is needed and cannot be created.
    pub(super) fn new(founders: usize, data_dir: Option<PathBuf>, start: SystemTime) -> Self {
        let mut root = data_dir;
        let mut temporary = None;
        if founders > 0 && root.is_none() {
            let dir = TempDir::new()
                .unwrap_or_else(|error| panic!("cannot create a temporary directory: {error}"));
            root = Some(dir.path().to_owned());
            temporary = Some(dir);
        }

        Self { founders, root, wall_clock: WallClock::simulated(start), temporary }
    }

    /// Returns the directory of the node with this number. Only a founder writes to it.
    pub(super) fn dir_of(&self, at: usize) -> Option<PathBuf> {
        Some(self.root.as_ref()?.join(format!("node-{at}")))
    }

    /// Gives a founder the tag by which a real one announces its disk.
    pub(super) fn add_tag(&self, at: usize, options: &mut NodeOptions) {
        if at < self.founders {
            options.tags.insert(QUEUES_TAG.into(), "1".into());
        }
    }

    /// Makes a new process of the node with this number use its directory, as a real one does.
    pub(super) fn start(&self, at: usize, node: &Node) {
        let Some(dir) = self.dir_of(at) else {
            return;
        };

        if at < self.founders {
            let config = GroupConfig {
                fsync: false,
                ..GroupConfig::new(dir.join(dchan_raft::internal::DIR_NAME))
            };
            node.replicated().keep(config, self.wall_clock.clone());
        }
        if self.temporary.is_none() {
            move_local_queues(node.replicated(), &dir);
        }
    }
}
