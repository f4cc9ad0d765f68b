use std::{path::PathBuf, time::SystemTime};

use dchan_jobs::internal::WallClock;
use dchan_raft::internal::GroupConfig;
use tempfile::TempDir;

use crate::Node;

/// Where the founders of a test cluster keep their copies of the replicated queues.
pub(super) struct Replicas {
    founders: usize,
    /// Contains a directory for each node. `None` if there are no founders.
    root: Option<PathBuf>,
    pub(super) wall_clock: WallClock,
    _temporary: Option<TempDir>,
}

impl Replicas {
    /// Panics if a temporary directory is needed and cannot be created.
    pub(super) fn new(founders: usize, data_dir: Option<PathBuf>, start: SystemTime) -> Self {
        let create = || {
            TempDir::new()
                .unwrap_or_else(|error| panic!("cannot create a temporary directory: {error}"))
        };
        let temporary = (founders > 0 && data_dir.is_none()).then(create);
        let root = data_dir.or_else(|| Some(temporary.as_ref()?.path().into()));
        Self { founders, root, wall_clock: WallClock::simulated(start), _temporary: temporary }
    }

    /// Returns the directory of the node with this number, if it is a founder.
    pub(super) fn dir_of(&self, at: usize) -> Option<PathBuf> {
        Some(self.root.as_ref().filter(|_| at < self.founders)?.join(format!("node-{at}")))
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
