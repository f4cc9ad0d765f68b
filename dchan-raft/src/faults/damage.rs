//! Damaged data directories: a node refuses them, unless the damage makes no difference.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use dchan_core::Membership;
use openraft::{RaftLogReader, storage::RaftLogStorage};

use super::rounds;
use crate::{
    DataDir, DataDirError, Writes,
    cluster_tests::net::{Cluster, config, open_when_free},
    storage::{Store, StoredCluster, backend},
    types::{Entry, LogId, Vote},
};

/// The files of a data directory.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// All that a node reads from its data directory.
#[derive(Debug, PartialEq)]
struct StoredState {
    node: u64,
    vote: Option<Vote>,
    purged: Option<LogId>,
    log: Vec<Entry>,
    cluster: StoredCluster,
    snapshot: Option<Vec<u8>>,
}

/// Reads all files of a data directory except those without state.
fn read_files(dir: &Path) -> Files {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let files =
        files.filter(|entry| entry.file_name() != "lock" && entry.file_name() != ".gitignore");
    files
        .map(|entry| (entry.file_name().into(), fs::read(entry.path()).unwrap()))
        .collect()
}

/// Opens a data directory with these files.
async fn open(files: &Files) -> Result<StoredState, DataDirError> {
    let path = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        fs::write(path.path().join(name), bytes).unwrap();
    }
    let dir = DataDir::open(path.path())?;
    let node = dir.node_id().0;
    let backend = backend(&dir)?;
    let mut store = Store::open(Arc::new(dir), Writes::Inline, backend)?;
    Ok(StoredState {
        node,
        vote: store.read_vote().await.unwrap(),
        purged: store.get_log_state().await.unwrap().last_purged_log_id,
        log: store.try_get_log_entries(..).await.unwrap(),
        cluster: store.cluster(),
        snapshot: fs::read(path.path().join("snapshot")).ok(),
    })
}

/// The files of a node with a log and a snapshot: as they are when the node is killed, and after it has stopped.
async fn used_files() -> [Files; 2] {
    let mut config = config(1);
    config.limits.log_entries = 20;
    config.limits.kept_entries = 5;
    let cluster = Cluster::new(config);
    let node = cluster.start(1).await;
    for counter in 0..50 {
        node.raft.apply(vec![node.receiver(counter)]).await.unwrap();
    }
    let path = cluster.path(1);
    let killed = read_files(&path);
    node.raft.leave(Duration::from_secs(5)).await.unwrap();
    node.kill();
    drop(open_when_free(&path).await);
    [killed, read_files(&path)]
}

/// How often damage was refused, and how often it made no difference.
#[derive(Debug, Default)]
struct Outcomes {
    refused: u64,
    harmless: u64,
}

impl Outcomes {
    /// Opens the damaged files, and counts whether they are refused or have the same content as the intact ones. Panics
    /// if they are accepted with other content. `case` describes the damage.
    async fn check(&mut self, case: &str, damaged: &Files, intact: &StoredState) {
        match open(damaged).await {
            Ok(state) => {
                assert_eq!(state, *intact, "{case} was not noticed");
                self.harmless += 1;
            }
            Err(DataDirError::Damaged { .. } | DataDirError::Newer { .. }) => self.refused += 1,
            Err(error) => panic!("{case}: {error:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_flipped_bit_is_refused_or_makes_no_difference() {
    let mut outcomes = Outcomes::default();
    for (at, files) in used_files().await.into_iter().enumerate() {
        let intact = open(&files).await.unwrap();
        assert!(intact.snapshot.is_some() && intact.purged.is_some() && !intact.log.is_empty());
        for seed in 0..rounds(40) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut flipped = files.clone();
            // Each file with the same probability, however small it is.
            let (name, bytes) = flipped.iter_mut().nth(rng.usize(0..files.len())).unwrap();
            // Most of the database is unused space.
            let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
            let place = *rng.choice(&used).unwrap();
            bytes[place] ^= 1 << rng.u8(0..8);
            let case = format!("files {at}, seed {seed}: a bit of {} at {place}", name.display());
            outcomes.check(&case, &flipped, &intact).await;
        }
    }
    eprintln!("flipped bits: {outcomes:?}");
    assert!(outcomes.refused > 0);
}

#[tokio::test(start_paused = true)]
async fn a_truncated_or_missing_file_is_refused() {
    let mut outcomes = Outcomes::default();
    for (at, files) in used_files().await.into_iter().enumerate() {
        let intact = open(&files).await.unwrap();
        for seed in 0..rounds(20) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut truncated = files.clone();
            let (name, bytes) = truncated.iter_mut().nth(rng.usize(0..files.len())).unwrap();
            let len = rng.usize(0..bytes.len());
            bytes.truncate(len);
            let case = format!("files {at}, seed {seed}: {} truncated to {len}", name.display());
            outcomes.check(&case, &truncated, &intact).await;
        }
        for missing in files.keys() {
            let mut others = files.clone();
            others.remove(missing);
            let error = open(&others).await.unwrap_err();
            let text = error.to_string();
            assert!(matches!(error, DataDirError::Damaged { .. }), "{missing:?}: {text}");
            assert!(text.contains("start the node with an empty one"), "{text}");
        }
    }
    eprintln!("truncated files: {outcomes:?}");
    assert!(outcomes.refused > 0);
}

/// Each file is intact, but one is older than the others.
#[tokio::test(start_paused = true)]
async fn an_older_file_is_refused() {
    let [earlier, later] = used_files().await;
    let with_older = |name: &str| {
        let mut mixed = later.clone();
        mixed.insert(name.into(), earlier[Path::new(name)].clone());
        mixed
    };
    for name in ["raft.redb", "snapshot"] {
        let mixed = with_older(name);
        if mixed == later {
            continue;
        }
        let error = open(&mixed).await.unwrap_err();
        assert!(matches!(error, DataDirError::Damaged { .. }), "{name}: {error}");
    }
    let text = open(&with_older("raft.redb")).await.unwrap_err().to_string();
    assert!(text.contains("is the last one that was acknowledged"), "{text}");
}
