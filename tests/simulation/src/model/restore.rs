//! Finds out what the backups of a run contain, by restoring each into a cluster without faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs,
    ops::Range,
    thread,
    time::Duration,
};

use dchan::{BatchCounts, JobId, JobState, Node, QueueChange, QueueJob, testing::Cluster};

use crate::{
    history::{BackupFile, Entry, Event, Interest},
    plan::{
        TaskPlan,
        batches::{FOLLOW_UPS, MEMBERS},
        topics,
    },
};

#[derive(Default)]
pub(super) struct Restored {
    /// When the backup was taken.
    pub(super) period: Range<Duration>,
    pub(super) jobs: BTreeMap<&'static str, Vec<QueueJob>>,
    pub(super) subscriptions: BTreeMap<&'static str, Vec<(String, Interest)>>,
    pub(super) batches: BTreeMap<u64, Option<BatchCounts>>,
    /// The follow-ups of the backup, once the restore is resumed and all members are discarded.
    pub(super) last_follow_ups: Vec<QueueJob>,
}

pub(super) fn restore_all(history: &[Entry]) -> Result<Vec<Restored>, String> {
    let mut all = Vec::new();
    let mut batches = BTreeSet::new();
    for entry in history {
        match &entry.event {
            Event::Batch(number, _) => _ = batches.insert(*number),
            Event::BackedUp(began, file) => {
                // A thread of its own has neither the clocks nor the disks of the run.
                let restore = || restore(file, &batches).map_err(|error| error.to_string());
                let restored = thread::scope(|scope| scope.spawn(restore).join());
                let restored = restored.map_err(|_| "it panics")??;
                all.push(Restored { period: *began..entry.at, ..restored });
            }
            _ => {}
        }
    }
    Ok(all)
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn restore(
    BackupFile(bytes): &BackupFile,
    batches: &BTreeSet<u64>,
) -> Result<Restored, Box<dyn Error>> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, bytes)?;
    let cluster = Cluster::start(1).founders(1).seed(0).await;
    let node = cluster.node(0);
    node.restore(&file).await?;

    let mut restored = Restored::default();
    for name in [TaskPlan::QUEUE, MEMBERS, FOLLOW_UPS].into_iter().chain(topics::QUEUES) {
        restored.jobs.insert(name, list(&node, name).await?);
    }
    for name in topics::QUEUES {
        let listed = node.jobs::<()>(name).await?.subscriptions().await?;
        restored
            .subscriptions
            .insert(name, listed.into_iter().map(Interest::of).collect());
    }
    for &number in batches {
        restored
            .batches
            .insert(number, node.batch(JobId(number.into())).counts().await?);
    }

    node.resume_restored().await?;
    node.jobs::<()>(MEMBERS).await?.change(QueueChange::DiscardAll(None)).await?;
    restored.last_follow_ups = list(&node, FOLLOW_UPS).await?;
    Ok(restored)
}

async fn list(node: &Node, name: &str) -> Result<Vec<QueueJob>, Box<dyn Error>> {
    let queue = node.jobs::<()>(name).await?;
    let mut jobs = Vec::new();
    for state in [JobState::Failed, JobState::Delayed, JobState::Waiting] {
        jobs.extend(queue.jobs(state, None, usize::MAX).await?);
    }
    Ok(jobs)
}
