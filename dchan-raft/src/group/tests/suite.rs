//! The suite of openraft for storage, on ours.

use std::sync::Arc;

use dchan_core::Timers;
use openraft::{
    StorageError,
    testing::log::{StoreBuilder, Suite},
};
use tempfile::TempDir;

use super::toy::Toy;
use crate::{
    group::{
        clock::{Clock, Reading},
        disk::{Disk, small_file::Fsync, writer::LogWriter},
        state_machine::StateType,
        store::{Store, raft_storage::RaftStorage},
        types::{GroupId, TypeConfig},
    },
    types::runtime,
};

struct OnDisk;

impl StoreBuilder<TypeConfig, RaftStorage, RaftStorage, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, RaftStorage, RaftStorage), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let disk = || Disk::new(dir.path().into(), Fsync(false), 1 << 10);
        LogWriter::create(&disk(), GroupId { epoch: 0, random: 1 }, 0, Reading::at(0)).unwrap();
        let store = Store::open(&disk(), StateType::of::<Toy>(), Arc::new(Clock::new())).unwrap();
        Ok((dir, RaftStorage(store.clone()), RaftStorage(store)))
    }
}

#[tokio::test(start_paused = true)]
async fn the_suite_passes() {
    runtime::scope(1, Timers::default(), Suite::test_all(OnDisk)).await.unwrap();
}
