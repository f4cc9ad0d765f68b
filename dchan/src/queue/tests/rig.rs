//! Nodes with and without a disk, on a network in memory.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use dchan_core::{JobCounts, Namespace, NodeId};
use dchan_test_support::{PATIENCE, Wait};
use tempfile::TempDir;

use super::Nodes;
use crate::{
    Node,
    queue::keeper::{FOR_ALL, OWN, QUEUES_TAG},
};

pub(super) const WAIT: Wait = Wait::at_most(PATIENCE).every(Duration::from_millis(20));
/// Holders of copies check their homes every half of this, and take over after four times this.
const LANE: Duration = Duration::from_secs(2);

pub(super) struct Rig {
    pub(super) nodes: Nodes,
    root: TempDir,
    incarnation: AtomicU64,
}

impl Rig {
    pub(super) fn new() -> Self {
        Self { nodes: Nodes::new(), root: tempfile::tempdir().unwrap(), incarnation: 1.into() }
    }

    /// The data directory of a node.
    pub(super) fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    /// Starts a node that keeps queues for others. It may have run before.
    pub(super) async fn keeper(&self, id: u64) -> Node {
        let node = self.start(id, &[(QUEUES_TAG, FOR_ALL)], Some(&self.dir(id))).await;
        node.queues().keep_all().await;
        node
    }

    /// Starts a node with a disk for its own queues.
    pub(super) async fn with_disk(&self, id: u64) -> Node {
        self.start(id, &[(QUEUES_TAG, OWN)], Some(&self.dir(id))).await
    }

    pub(super) async fn without_disk(&self, id: u64) -> Node {
        self.start(id, &[], None).await
    }

    async fn start(&self, id: u64, tags: &[(&str, &str)], dir: Option<&Path>) -> Node {
        let incarnation = self.incarnation.fetch_add(1, Relaxed);
        Node::new(self.nodes.start(id, incarnation, tags).await, dir, LANE, Some(NodeId(id)))
    }
}

pub(super) fn name(name: &str) -> Namespace {
    Namespace::new(name).unwrap()
}

/// Stops a node at once, and waits until its files are closed.
pub(super) async fn kill(node: Node) {
    node.abort();
    // Messages that nobody has taken are no error of a process that was killed.
    let _lost = node.shutdown_within(Duration::ZERO).await;
}

/// The jobs of a queue on the disk of a node.
pub(super) fn counts(node: &Node, queue: &str) -> JobCounts {
    node.metrics().queues.get(&name(queue)).copied().unwrap_or_default()
}

/// Does so many jobs of the queue `q`, and returns them.
pub(super) async fn work(node: &Node, jobs: usize) -> BTreeSet<u32> {
    let (mut worker, mut done) = (node.worker::<u32>("q").await.unwrap(), BTreeSet::new());
    while done.len() < jobs {
        let next = WAIT.try_soon("a job", worker.recv()).await;
        let job = next.unwrap_or_else(|late| panic!("{late}, after {done:?}")).unwrap().unwrap();
        assert!(done.insert(*job), "{} runs twice", *job);
        assert!(job.done().await);
    }
    done
}

/// Copies a directory that has only files.
pub(super) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Flips a bit in an early job of a queue.
pub(super) fn damage(queue: &Path) {
    let files = fs::read_dir(queue).unwrap().map(|file| file.unwrap().path());
    let log = files.filter(|file| file.extension().is_some_and(|end| end == "log")).min().unwrap();
    let mut bytes = fs::read(&log).unwrap();
    bytes[100] ^= 1;
    fs::write(log, bytes).unwrap();
}
