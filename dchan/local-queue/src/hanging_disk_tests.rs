//! A disk that hangs blocks no thread of the runtime. Each test has only one such thread.

use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use dchan::testing::Cluster;
use dchan_core::{Headers, JobId, Namespace, StoredMessage};
use dchan_jobs::internal::Replicated;
use dchan_test_support::{soon, until};
use futures::poll;
use parking_lot::{Condvar, Mutex};
use tempfile::TempDir;

use crate::{
    home::{Home, Unstored},
    open::Settings,
    queues::Queues,
    service::{OPERATIONS, Request},
};

/// A hang ends by itself after this time, so that a test whose runtime is blocked fails.
const LONGEST_HANG: Duration = Duration::from_secs(20);

static HANGS: Mutex<Vec<Weak<Hang>>> = Mutex::new(Vec::new());

/// Holds up all reads, writes and fsyncs of the stores in a directory.
struct Hang {
    dir: PathBuf,
    state: Mutex<HangState>,
    ended: Condvar,
}

#[derive(Default)]
struct HangState {
    is_reached: bool,
    is_over: bool,
}

impl Hang {
    fn begin(dir: &Path) -> Arc<Self> {
        let hang =
            Arc::new(Self { dir: dir.into(), state: Mutex::default(), ended: Condvar::new() });
        HANGS.lock().push(Arc::downgrade(&hang));
        hang
    }

    async fn reached(&self) {
        until("a thread waits for the disk", || self.state.lock().is_reached).await;
    }

    fn end(&self) {
        let was_over = std::mem::replace(&mut self.state.lock().is_over, true);
        assert!(!was_over, "the runtime has waited for the disk");
        self.ended.notify_all();
    }
}

/// Blocks while a test lets this file hang.
pub(crate) fn wait_for_disk(file: &Path) {
    let hang = HANGS
        .lock()
        .iter()
        .filter_map(Weak::upgrade)
        .find(|it| file.starts_with(&it.dir));
    if let Some(hang) = hang {
        let mut state = hang.state.lock();
        state.is_reached = true;
        hang.ended.wait_while_for(&mut state, |state| !state.is_over, LONGEST_HANG);
        state.is_over = true;
    }
}

/// A node whose queue `slow` has the job 1.
struct World {
    cluster: Cluster,
    queues: Arc<Queues>,
    slow: Arc<Home>,
    _dir: TempDir,
}

impl World {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(1).await;
        let node = cluster.node(0);
        let queues =
            Queues::new(&node, Replicated::new(&node), Some(dir.path()), LONGEST_HANG, None);
        let slow = open(&queues, "slow").await;
        slow.push(job(1)).await.unwrap();
        Self { cluster, queues, slow, _dir: dir }
    }

    /// Runs a job of another queue and looks at the one that hangs, and only then ends the hang.
    async fn go_on_during(&self, hang: &Hang) {
        hang.reached().await;
        let node = self.cluster.node(0);
        let mut worker = node.worker::<u32>("other").await.unwrap();
        open(&self.queues, "other").await.push(job(9)).await.unwrap();
        soon("the other job begins", worker.recv()).await.unwrap().unwrap().done();
        assert_eq!(self.queues.status().len(), 2);
        assert_eq!(self.slow.activity().pushed, 1);
        hang.end();
    }
}

async fn open(queues: &Arc<Queues>, name: &str) -> Arc<Home> {
    queues
        .open_here(Namespace::new(name).unwrap(), Settings::default())
        .await
        .unwrap()
}

fn job(id: u128) -> Unstored {
    Unstored {
        id: JobId(id),
        headers: Headers::default(),
        message: StoredMessage::new(&7_u32).unwrap(),
        delay: Duration::ZERO,
        unique: None,
    }
}

#[tokio::test]
async fn tasks_go_on_while_a_push_hangs() {
    let world = World::start().await;
    let hang = Hang::begin(&world.slow.dir);
    tokio::join!(world.slow.push(job(2)), world.go_on_during(&hang)).0.unwrap();
}

#[tokio::test]
async fn tasks_go_on_while_an_attempt_hangs() {
    let world = World::start().await;
    let hang = Hang::begin(&world.slow.dir);
    let mut worker = world.cluster.node(0).worker::<u32>("slow").await.unwrap();
    let (begun, ()) = tokio::join!(worker.recv(), world.go_on_during(&hang));
    assert_eq!(begun.unwrap().unwrap().id(), JobId(1));
}

#[tokio::test]
async fn tasks_go_on_while_an_outcome_hangs() {
    let world = World::start().await;
    let mut worker = world.cluster.node(0).worker::<u32>("slow").await.unwrap();
    let begun = soon("the job begins", worker.recv()).await.unwrap().unwrap();
    let hang = Hang::begin(&world.slow.dir);
    begun.done();
    world.go_on_during(&hang).await;
    until("the job has left", || !world.slow.has_jobs()).await;
}

#[tokio::test]
async fn tasks_go_on_while_reads_hang() {
    let world = World::start().await;
    let hang = Hang::begin(&world.slow.dir);
    let queue = || world.slow.name.clone();
    let requests = [
        Request::Read { queue: queue(), job: JobId(1) },
        Request::ReadWhole { queue: queue(), job: JobId(1) },
        Request::Excerpt { queue: queue(), job: JobId(1) },
    ];
    let answers = requests.map(|request| world.queues.try_answer(OPERATIONS, request));
    let mut answers = pin!(futures::future::try_join_all(answers));
    assert!(poll!(&mut answers).is_pending(), "the runtime has waited for the disk");
    world.go_on_during(&hang).await;
    soon("the reads end", answers).await.unwrap();
}
