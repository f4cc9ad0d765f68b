//! Starts nodes on copies of the recorded directories.
//!
//! The nodes are on a network in memory, where the addresses in those directories are only names.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use dchan::{
    Builder, Job, JobState, MemoryNetwork, Node, QueueJob, QueueStatus, ReplicatedQueue, Worker,
};
use dchan_test_support::{PATIENCE, Wait, soon, until};
use futures::future::join_all;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tempfile::TempDir;

/// Recorded founders have each queue twice: from before their checkpoint, and only in the log after it.
pub(crate) const PLACES: [&str; 2] = ["checkpoint", "log"];
/// The addresses of the founders of 0.4 and 0.5.
pub(crate) const NAMED_ADDRS: [&str; 3] = ["one:7001", "two:7001", "three:7001"];
/// The time since a recording counts, so its delays have 50 years or more. At least this much is left of them.
pub(crate) const FAR: Duration = Duration::from_hours(10 * 365 * 24);

const FOUNDER_DIRS: [&str; 3] = ["one", "two", "three"];

/// The type of the jobs of 0.4 and 0.8.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Mail {
    pub(crate) to: String,
    pub(crate) number: u32,
}

/// Returns the job with this id.
pub(crate) fn mail(id: u128) -> Mail {
    Mail { to: format!("user{id}@example.org"), number: id as u32 }
}

/// The three founders of a release.
pub(crate) struct Founders {
    pub(crate) nodes: Vec<Node>,
    dir: TempDir,
}

impl Founders {
    pub(crate) async fn start(release: &str, addrs: [&str; 3]) -> Self {
        let dir = copy_of(release);
        let dirs = FOUNDER_DIRS.map(|name| dir.path().join(name));
        Self { nodes: start_all(&addrs, &dirs).await, dir }
    }

    pub(crate) fn assert_known_ids(&self) {
        let ids: String = self.nodes.iter().map(|node| format!("{}\n", node.id())).collect();
        assert_eq!(ids, fs::read_to_string(self.dir.path().join("known")).unwrap());
    }

    /// A replica that cannot be read is set aside and copied from another founder, which would hide the fault.
    pub(crate) async fn assert_no_replica_is_replaced(&self) {
        let leads_three = |node: &Node| {
            let leader = node.metrics().replica.and_then(|replica| replica.leader);
            leader.is_some_and(|leader| leader.in_step == 3)
        };
        until("all replicas are in step", || self.nodes.iter().any(leads_three)).await;

        for name in FOUNDER_DIRS {
            let replicas = subdirectories(&self.dir.path().join(name).join("replicated"));
            assert_eq!(replicas.len(), 1, "{replicas:?}");
        }
    }
}

// ---- Files ----

pub(crate) fn recorded(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("directories").join(path)
}

/// Copies a recorded directory, because opening it changes it.
pub(crate) fn copy_of(path: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    copy(&recorded(path), dir.path());
    dir
}

pub(crate) fn copy(from: &Path, to: &Path) {
    for (path, content) in files(from) {
        let path = to.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

/// Returns the contents of all files below a directory, by their relative paths.
pub(crate) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            for (path, content) in files(&entry.path()) {
                found.insert(name.join(path), content);
            }
        } else {
            found.insert(name, fs::read(entry.path()).unwrap());
        }
    }
    found
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Vec::new(),
        entries => entries.unwrap(),
    };
    entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .collect()
}

// ---- Nodes ----

pub(crate) fn builder(
    network: &MemoryNetwork,
    addr: &str,
    founders: &[&str],
    dir: &Path,
) -> Builder {
    let transport = network.transport(&addr.parse().unwrap());
    Node::builder(addr)
        .cluster("kept")
        .founders(founders)
        .transport(transport)
        .data_dir(dir)
}

/// Starts a founder at each address, with the directory at the same position.
pub(crate) async fn start_all(addrs: &[&str], dirs: &[PathBuf]) -> Vec<Node> {
    let network = MemoryNetwork::new(1);
    let mut starts = Vec::new();
    for (addr, dir) in addrs.iter().zip(dirs) {
        starts.push(builder(&network, addr, addrs, dir).start());
    }
    soon("the start", join_all(starts))
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect()
}

pub(crate) async fn start_alone(addr: &str, dir: &Path) -> Node {
    start_all(&[addr], &[dir.into()]).await.remove(0)
}

/// Waits until a data directory has no local queue left, except for paused ones, which stay until their resume.
pub(crate) async fn until_moved(dir: &Path) {
    let is_paused = |queue: &PathBuf| queue.join("paused").exists();
    let have_moved = || subdirectories(&dir.join("queues")).iter().all(is_paused);
    until("the local queues have moved", have_moved).await;
}

/// Waits until a queue has this many waiting jobs. It opens no queue, which would create one ahead of a move.
pub(crate) async fn until_waiting(node: &Node, name: &str, jobs: usize) {
    let has_them = |queue: &QueueStatus| queue.name.as_str() == name && queue.jobs.waiting == jobs;
    until_async("the jobs wait", async || node.queues().await.unwrap().iter().any(has_them)).await;
}

pub(crate) async fn until_async(what: &str, check: impl AsyncFnMut() -> bool) {
    Wait::at_most(PATIENCE).until_async(what, check).await;
}

// ---- Queues ----

pub(crate) async fn open<T: 'static>(node: &Node, name: &str) -> ReplicatedQueue<T> {
    node.jobs(name).await.unwrap()
}

pub(crate) async fn status(node: &Node, name: &str) -> QueueStatus {
    let queues = node.queues().await.unwrap();
    queues.into_iter().find(|queue| queue.name.as_str() == name).unwrap()
}

/// Lists the jobs of all states, in the order of their pushes.
pub(crate) async fn all_jobs<T>(queue: &ReplicatedQueue<T>) -> Vec<QueueJob> {
    // Running jobs come first, so that one whose attempt ends meanwhile is not missed.
    let mut jobs = BTreeMap::new();
    for state in [JobState::Running, JobState::Delayed, JobState::Waiting, JobState::Failed] {
        for job in queue.jobs(state, None, 100).await.unwrap() {
            jobs.insert(job.number, job);
        }
    }
    jobs.into_values().collect()
}

pub(crate) async fn next<T: DeserializeOwned + Send + 'static>(worker: &mut Worker<T>) -> Job<T> {
    soon("a job", worker.recv()).await.unwrap().unwrap()
}
