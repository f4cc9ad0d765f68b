//! The store of one node after power failures: everything that was acknowledged is still there.

use std::{io, sync::Arc};

use dchan_core::{ClusterId, NodeId};
use openraft::{
    RaftLogReader,
    entry::RaftEntry,
    storage::{RaftLogStorage, RaftLogStorageExt},
    vote::RaftLeaderId,
};

use super::{disk::SimulatedDisk, rounds};
use crate::{
    DataDir, DataDirError, Writes,
    storage::{Store, StoredCluster},
    types::{Entry, InitialCluster, LogId, SnapshotMeta, Vote},
};

/// What a store should hold.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    vote: Option<Vote>,
    purged: Option<LogId>,
    log: Vec<Entry>,
    cluster: StoredCluster,
}

#[derive(Debug)]
enum Operation {
    SaveVote(Vote),
    Append(Vec<Entry>),
    TruncateAfter(Option<LogId>),
    Purge(LogId),
    RecordInitialCluster(InitialCluster),
    SaveCommitted(Option<LogId>),
}

impl Model {
    /// The id of the last log entry; if the log is empty, of the last purged one.
    fn last(&self) -> Option<LogId> {
        self.log.last().map(|entry| entry.log_id).or(self.purged)
    }

    /// A random operation that is valid now.
    fn next_operation(&self, rng: &mut fastrand::Rng) -> Operation {
        let term = self.vote.map_or(0, |vote| vote.leader_id.term);
        let next = self.last().map_or(0, |last| last.index + 1);
        let any_entry = |rng: &mut fastrand::Rng| {
            let at = rng.usize(0..self.log.len().max(1));
            self.log.get(at).map(|entry| entry.log_id)
        };
        match rng.u8(0..10) {
            0 | 1 => Operation::SaveVote(Vote::new(term + 1, rng.u64(1..4))),
            2 => Operation::TruncateAfter(any_entry(rng).or(self.purged)),
            3 => any_entry(rng).map_or(Operation::SaveCommitted(self.last()), Operation::Purge),
            4 => Operation::RecordInitialCluster(InitialCluster {
                cluster: ClusterId(rng.u128(1..)),
                founders: [("127.0.0.1:1".parse().unwrap(), NodeId(1))].into(),
            }),
            5 => Operation::SaveCommitted(self.last()),
            _ => {
                let id = |index| LogId::new(Vote::new(term, 1).leader_id.to_committed(), index);
                let entries = (next..next + rng.u64(1..20)).map(|at| Entry::new_blank(id(at)));
                Operation::Append(entries.collect())
            }
        }
    }

    /// Applies an operation to the model, which holds the expected content of the Raft store. [`perform`] does the same
    /// to the store itself.
    fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::SaveVote(vote) => self.vote = Some(*vote),
            Operation::Append(entries) => self.log.extend(entries.iter().cloned()),
            Operation::TruncateAfter(last) => {
                self.log.retain(|entry| Some(entry.log_id) <= *last);
            }
            Operation::Purge(upto) => {
                self.purged = Some(*upto);
                self.log.retain(|entry| entry.log_id > *upto);
            }
            Operation::RecordInitialCluster(initial) if self.cluster.id.is_none() => {
                let id = Some(initial.cluster);
                self.cluster = StoredCluster { id, initial: Some(initial.clone()) };
            }
            Operation::RecordInitialCluster(_) | Operation::SaveCommitted(_) => {}
        }
    }

    /// Reads the actual content of a store, for the comparison with the expected one.
    async fn of(store: &mut Store) -> Self {
        let purged = store.get_log_state().await.unwrap().last_purged_log_id;
        Self {
            vote: store.read_vote().await.unwrap(),
            purged,
            log: store.try_get_log_entries(..).await.unwrap(),
            cluster: store.cluster(),
        }
    }
}

/// Performs an operation on the Raft store, through the interface that openraft uses. [`Model::apply`] does the same to
/// the expected content.
async fn perform(store: &mut Store, operation: &Operation) -> io::Result<()> {
    match operation {
        Operation::SaveVote(vote) => store.save_vote(vote).await,
        Operation::Append(entries) => {
            store.blocking_append(entries.clone()).await.map_err(io::Error::other)
        }
        Operation::TruncateAfter(last) => store.truncate_after(*last).await,
        Operation::Purge(upto) => {
            store.purge(*upto).await?;
            // A purge does not wait for the disk. This removes nothing, and does wait.
            let last = store.get_log_state().await?.last_log_id;
            store.truncate_after(last).await
        }
        Operation::RecordInitialCluster(initial) => {
            store.record_initial_cluster(initial.clone()).await.map(drop)
        }
        Operation::SaveCommitted(upto) => store.save_committed(*upto).await,
    }
}

/// Opens the store of a data directory whose database is on the simulated disk.
fn open(dir: DataDir, disk: &SimulatedDisk) -> Result<Store, DataDirError> {
    Store::open(Arc::new(dir), Writes::Inline, disk.open())
}

/// Performs operations until the disk fails. Returns what the store should hold without the last operation, and with
/// it.
async fn run_until_failure(
    store: &mut Store,
    mut model: Model,
    rng: &mut fastrand::Rng,
) -> [Model; 2] {
    for _ in 0..200 {
        let operation = model.next_operation(rng);
        let mut next = model.clone();
        next.apply(&operation);
        if perform(store, &operation).await.is_err() {
            // No later write succeeds either.
            let vote = Operation::SaveVote(Vote::new(99, 1));
            assert!(perform(store, &vote).await.is_err());
            return [model, next];
        }
        model = next;
    }
    [model.clone(), model]
}

/// Restarts a node several times, after write errors and power failures, and compares its store with the model. Only
/// the log is tested: a snapshot that covers all purged entries is always there.
async fn restart_repeatedly(seed: u64, ignores_flushes: bool) -> Result<(), DataDirError> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::default());
    let mut model = Model::default();
    for run in 0..8 {
        let mut store = open(DataDir::open(dir.path()).unwrap(), &disk)?;
        assert_eq!(Model::of(&mut store).await, model, "seed {seed}, run {run}");
        if ignores_flushes {
            disk.ignore_flushes();
        }
        let error = *rng.choice(&[io::ErrorKind::StorageFull, io::ErrorKind::Other]).unwrap();
        disk.fail_after(rng.u64(0..150), error);
        let [before, after] = run_until_failure(&mut store, model, &mut rng).await;
        let meta = SnapshotMeta { last_log_id: after.purged, ..Default::default() };
        store.snapshots().save(meta, bytes::Bytes::new()).await.unwrap();
        if rng.bool() {
            disk.lose_power(&mut rng);
            drop(store);
        } else {
            drop(store);
            disk.repair();
        }
        let mut store = open(DataDir::open(dir.path()).unwrap(), &disk)?;
        model = Model::of(&mut store).await;
        assert!(
            model == before || model == after,
            "seed {seed}, run {run}: {model:#?} {before:#?}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn acknowledged_writes_outlive_a_power_failure() {
    for seed in 0..rounds(12) {
        restart_repeatedly(seed, false).await.unwrap();
    }
}

/// Shows that the test above can fail.
#[tokio::test]
async fn a_disk_that_ignores_flushes_is_reported_as_damaged() {
    let (mut reported, mut seed) = (0, 0);
    // In some runs there is no power failure after the disk began to ignore flushes.
    while reported < 8 {
        assert!(seed < 20, "reported in {reported} of {seed} runs");
        match restart_repeatedly(seed, true).await {
            Err(DataDirError::Damaged { .. }) => reported += 1,
            Err(error) => panic!("{error}"),
            Ok(()) => {}
        }
        seed += 1;
    }
}

/// The second caller must not learn of the first one's cluster before that is on disk.
#[tokio::test]
async fn a_cluster_that_could_not_be_written_is_not_returned_to_another_caller() {
    let disk = SimulatedDisk::default();
    let dir = Arc::new(DataDir::temporary().unwrap());
    let store = Store::open(dir, Writes::Thread, disk.open()).unwrap();
    disk.fail_after(0, io::ErrorKind::StorageFull);
    let record = |id| {
        let initial = InitialCluster { cluster: ClusterId(id), founders: Default::default() };
        store.record_initial_cluster(initial)
    };
    let (one, two) = tokio::join!(record(1), record(2));
    assert!(one.is_err() && two.is_err(), "{one:?} {two:?}");
    assert_eq!(store.cluster(), StoredCluster::default());
}
