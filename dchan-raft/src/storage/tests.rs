//! The suite of openraft for storage, on ours.

use std::sync::Arc;

use dchan_core::{ClusterId, Timers, View};
use openraft::{
    RaftSnapshotBuilder, StorageError,
    storage::{RaftLogStorage, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
    vote::leader_id_std::CommittedLeaderId,
};
use tokio::sync::watch;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::{StateMachine, Store, backend};
use crate::{
    DataDir, Writes,
    types::{LogId, SnapshotMeta, TypeConfig, runtime},
};

/// Stores in a new temporary directory each.
struct OnDisk(Writes);

impl StoreBuilder<TypeConfig, Store, StateMachine> for OnDisk {
    async fn build(&self) -> Result<((), Store, StateMachine), StorageError<TypeConfig>> {
        let dir = Arc::new(DataDir::temporary().expect("a directory"));
        let (store, machine) = open(dir, self.0, None);
        Ok(((), store, machine))
    }
}

struct InMemory;

impl StoreBuilder<TypeConfig, Store, StateMachine> for InMemory {
    async fn build(&self) -> Result<((), Store, StateMachine), StorageError<TypeConfig>> {
        let store = Store::in_memory(Arc::new(DataDir::in_memory()), Writes::Thread);
        let machine = state_machine(&store, None);
        Ok(((), store, machine))
    }
}

fn open(
    dir: Arc<DataDir>,
    writes: Writes,
    token: Option<TaskTrackerToken>,
) -> (Store, StateMachine) {
    let backend = backend(&dir).expect("a file");
    let store = Store::open(dir, writes, backend).expect("a store");
    let machine = state_machine(&store, token);
    (store, machine)
}

fn state_machine(store: &Store, token: Option<TaskTrackerToken>) -> StateMachine {
    let view = Arc::new(watch::Sender::new(Arc::new(View::default())));
    StateMachine::new(store, ClusterId(1), view, Arc::default(), token)
}

#[tokio::test]
async fn the_suite_passes_with_a_thread() {
    runtime::scope(1, Timers::default(), Suite::test_all(OnDisk(Writes::Thread)))
        .await
        .unwrap();
}

#[tokio::test]
async fn the_suite_passes_inline() {
    runtime::scope(1, Timers::default(), Suite::test_all(OnDisk(Writes::Inline)))
        .await
        .unwrap();
}

#[tokio::test]
async fn the_suite_passes_in_memory() {
    runtime::scope(1, Timers::default(), Suite::test_all(InMemory)).await.unwrap();
}

/// While a snapshot is built, the leader may send a newer one.
#[tokio::test]
async fn an_older_snapshot_does_not_replace_a_newer_one() {
    let path = tempfile::tempdir().unwrap();
    let dir = || Arc::new(DataDir::open(path.path()).unwrap());
    let id = |index| LogId { leader_id: CommittedLeaderId { term: 1 }, index };
    let up_to = |index| SnapshotMeta { last_log_id: Some(id(index)), ..Default::default() };
    let (mut store, mut machine) = open(dir(), Writes::Inline, None);
    let data = machine.get_snapshot_builder().await.build_snapshot().await.unwrap().snapshot;
    machine.install_snapshot(&up_to(50), data.clone()).await.unwrap();
    let mut builder = machine.get_snapshot_builder().await;
    machine.install_snapshot(&up_to(100), data).await.unwrap();
    builder.build_snapshot().await.unwrap();
    store.purge(id(100)).await.unwrap();
    drop((store, machine, builder));
    let (_store, mut machine) = open(dir(), Writes::Inline, None);
    let saved = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(saved.meta, up_to(100));
}

/// The builder keeps the directory locked, and openraft does not wait for it when it stops.
#[tokio::test]
async fn a_tracker_of_the_state_machine_also_waits_for_snapshot_builders() {
    let (dir, tasks) = (Arc::new(DataDir::temporary().unwrap()), TaskTracker::new());
    let (store, mut machine) = open(dir.clone(), Writes::Inline, Some(tasks.token()));
    let builder = machine.get_snapshot_builder().await;
    drop((store, machine));
    assert_eq!(tasks.len(), 1, "the builder's");
    drop(builder);
    assert!(tasks.is_empty());
    assert_eq!(Arc::strong_count(&dir), 1);
}
