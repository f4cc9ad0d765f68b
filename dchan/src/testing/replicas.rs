//! The disks and the wall clock of a test cluster's founders.

use std::{path::PathBuf, time::SystemTime};

use dchan_core::NodeOptions;
use dchan_jobs::internal::WallClock;
use dchan_raft::internal::{GroupConfig, LINEAGE_TAG};
use tempfile::TempDir;

use crate::Node;

/// Where the founders of a test cluster keep their copies of the replicated queues.
pub(super) struct Replicas {
    founders: usize,
    /// Contains a directory for each node. `None` if there are neither founders nor a data directory.
    root: Option<PathBuf>,
    pub(super) wall_clock: WallClock,
    /// The root if the test has given no data directory. Dropping it removes the files.
    _temporary: Option<TempDir>,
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

        Self { founders, root, wall_clock: WallClock::simulated(start), _temporary: temporary }
    }

    /// Returns the directory of the node with this number, if it is a founder.
    pub(super) fn dir_of(&self, at: usize) -> Option<PathBuf> {
        if at >= self.founders {
            return None;
        }
        Some(self.root.as_ref()?.join(format!("node-{at}")))
    }

    /// Gives a founder the tag of a real one, without which leaders would treat it as a node of an old release.
    pub(super) fn add_tag(&self, at: usize, options: &mut NodeOptions) {
        if at < self.founders {
            options.tags.insert(LINEAGE_TAG.into(), "1".into());
        }
    }

    /// Makes a new process of the node with this number keep its copy, if it is a founder.
    pub(super) fn keep(&self, at: usize, node: &Node) {
        if let Some(dir) = self.dir_of(at) {
            let config = GroupConfig {
                fsync: false,
                ..GroupConfig::new(dir.join(dchan_raft::internal::DIR_NAME))
            };
            node.replicated().keep(config, self.wall_clock.clone());
        }
    }
}
