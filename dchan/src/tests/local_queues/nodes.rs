//! Nodes with and without a disk in a test cluster, and their queues.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use dchan_core::{JobCounts, Namespace};
use dchan_jobs::internal::QUEUES_TAG;
use dchan_local_queue::internal::FOR_ALL;
use dchan_test_support::{PATIENCE, Wait};
use tempfile::TempDir;

use crate::{
    Node,
    testing::{Cluster, Storage},
};

pub(super) const WAIT: Wait = Wait::at_most(PATIENCE).every(Duration::from_millis(20));
/// Holders of copies check their homes every half of this, and take over after four times this.
const LANE: Duration = Duration::from_secs(2);

/// These methods take the id of a node, which is its number plus one. Each may start a node that has run before.
impl Cluster {
    /// Creates a cluster without nodes, and the directory that holds their data.
    pub(super) async fn empty() -> (TempDir, Self) {
        let root = tempfile::tempdir().unwrap();
        let cluster = Self::start(0).data_dir(root.path()).await;
        (root, cluster)
    }

    /// Returns the data directory of a node.
    pub(super) fn dir(&self, id: u64) -> PathBuf {
        self.dir_of(number(id)).unwrap()
    }

    /// Starts a node that keeps queues for others.
    pub(super) async fn keeper(&self, id: u64) -> Node {
        let storage = Storage { dir: Some(self.dir(id)), is_keeper: true, lane: LANE };
        self.start_node(number(id), storage).await
    }

    /// Starts a node with a disk for its own queues.
    pub(super) async fn with_disk(&self, id: u64) -> Node {
        let storage = Storage { dir: Some(self.dir(id)), is_keeper: false, lane: LANE };
        self.start_node(number(id), storage).await
    }

    pub(super) async fn without_disk(&self, id: u64) -> Node {
        self.start_node(number(id), Storage { dir: None, is_keeper: false, lane: LANE })
            .await
    }

    /// Starts a node that others take for a keeper of queues, before it offers that service.
    pub(super) async fn bare_keeper(&self, id: u64) -> dchan_core::Node {
        self.start_bare(number(id), &[(QUEUES_TAG, FOR_ALL)]).await
    }

    /// Starts a node without queues or services.
    pub(super) async fn bare(&self, id: u64) -> dchan_core::Node {
        self.start_bare(number(id), &[]).await
    }
}

fn number(id: u64) -> usize {
    usize::try_from(id - 1).unwrap()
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
    let log = files
        .filter(|file| file.extension().is_some_and(|end| end == "log"))
        .min()
        .unwrap();
    let mut bytes = fs::read(&log).unwrap();
    bytes[100] ^= 1;
    fs::write(log, bytes).unwrap();
}
