//! The directory of a cluster of processes.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
};

use tempfile::TempDir;

use crate::Process;

/// A temporary directory with the data and the logs of a cluster's processes, which it starts.
///
/// To restart a node, drop its [`Process`] and start another one with the same [data directory](Self::data). Drop the
/// processes before this directory, because they check their logs.
#[derive(Debug)]
pub struct ClusterDir {
    dir: TempDir,
    started: AtomicU32,
}

impl ClusterDir {
    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the data directory of the node with this number.
    pub fn data(&self, at: usize) -> PathBuf {
        self.path().join(format!("data{at}"))
    }

    /// Starts a process with a log of its own.
    pub fn start(&self, command: &mut Command) -> Process {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        Process::start(command, self.path().join(format!("{number}.stderr")))
    }
}

impl Default for ClusterDir {
    fn default() -> Self {
        Self { dir: tempfile::tempdir().expect("a directory"), started: AtomicU32::new(0) }
    }
}

impl AsRef<Path> for ClusterDir {
    fn as_ref(&self) -> &Path {
        self.path()
    }
}
