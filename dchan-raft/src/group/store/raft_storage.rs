//! The storage traits of openraft, on a [`Store`].
//!
//! What openraft calls a *snapshot* is a *checkpoint* here: a file with the state after some entry. The payloads that
//! this state refers to are in other files, and are sent along with it. A *batch* is the content of an ordinary entry:
//! a command and its payloads.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use dchan_core::internal::environment::{Step, observe};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use openraft::{
    EntryPayload, LogIdOptionExt, LogState, OptionalSend, RaftLogReader, RaftSnapshotBuilder,
    alias,
    storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine},
};

use super::{
    Store,
    transfer::{Incoming, Outgoing, Received},
};
use crate::group::{
    disk::checkpoint::Checkpoint,
    types::{Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig, Vote, batch_of},
};

/// The size of the entries that are read or sent together, in bytes. A larger entry goes alone.
const MAX_READ: usize = 1 << 20;

pub(crate) type Raft = openraft::Raft<TypeConfig, RaftStorage>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, SnapshotData>;

/// The content of a snapshot, which openraft only passes on.
pub(crate) enum SnapshotData {
    /// The checkpoint of a replica.
    Stored(Arc<Checkpoint>),
    /// A snapshot that has arrived from the leader, and is to be installed.
    Received(Box<Received>),
}

/// Serves openraft both as its log and as its state machine.
#[derive(Clone)]
pub(crate) struct RaftStorage(pub(crate) Arc<Store>);

impl RaftLogReader<TypeConfig> for RaftStorage {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        if !self.0.is_starting.load(Relaxed) {
            return self.0.log.read(half_open(&range), usize::MAX).await;
        }

        // While it starts, openraft looks for memberships in 64 entries at a time, whose batches could take 100 MB. The
        // batches can be left out: openraft applies none of these entries, because it is not told the commit index.
        self.entries_stream(range).await.map_ok(without_batch).try_collect().await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self.0.log.read(start..end, MAX_READ).await?;
        // The replication of a former leader may still ask for entries that have been purged.
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            entries.clear();
        }
        Ok(entries)
    }

    /// Reads the range in parts. openraft's own implementation would read all of it into memory.
    async fn entries_stream<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        let start = (self.0.log.clone(), half_open(&range));
        let parts = stream::try_unfold(start, |(log, range)| async move {
            let entries = log.read(range.clone(), MAX_READ).await?;
            let Some(last) = entries.last() else {
                return io::Result::Ok(None);
            };

            let rest = last.log_id.index + 1..range.end;
            let part = stream::iter(entries).map(io::Result::Ok);
            io::Result::Ok(Some((part, (log, rest))))
        });
        parts.try_flatten().boxed()
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.0.log.vote())
    }
}

impl RaftLogStorage<TypeConfig> for RaftStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState { last_purged_log_id: self.0.log.purged(), last_log_id: self.0.log.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.log.save_vote(*vote).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().collect();
        self.0.log.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        observe(|| Step::Truncated { member: self.0.member, from: last.next_index() });
        self.0.log.truncate(last.next_index()).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.0.log.purge(upto).await
    }
}

impl RaftStateMachine<TypeConfig> for RaftStorage {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let header = &self.0.applied.lock().header;
        Ok((header.applied, header.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let output = self.0.apply(&entry).await?;
            match responder {
                Some(responder) => responder.send(output),
                // A long run of entries from memory must not keep other tasks from the thread.
                None if batch_of(&entry).is_some() => tokio::task::coop::consume_budget().await,
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the latest checkpoint, and writes a new one only if openraft insists. The member writes checkpoints by
    /// itself, and then has openraft ask for the latest one. So a checkpoint that fails does not end Raft.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if force {
            Some(Builder::Write(self.0.clone()))
        } else {
            self.0.checkpoint().map(Builder::Existing)
        }
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder::Write(self.0.clone())
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let store = self.0.clone();
        let install = move || match data {
            SnapshotData::Received(received) => store.install(*received),
            // openraft's test suite hands the snapshot of one store directly to another.
            SnapshotData::Stored(checkpoint) => {
                let received = transfer_locally(checkpoint, &store)?;
                store.install(received)
            }
        };
        self.0.disk.run(install).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.0.checkpoint().map(snapshot_of))
    }
}

/// How openraft gets a snapshot.
pub(crate) enum Builder {
    /// A new checkpoint is written.
    Write(Arc<Store>),
    /// This checkpoint is the snapshot.
    Existing(Arc<Checkpoint>),
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let store = match self {
            Self::Existing(checkpoint) => return Ok(snapshot_of(checkpoint.clone())),
            Self::Write(store) => store.clone(),
        };

        let disk = store.disk.clone();
        let checkpoint = disk.run(move || store.write_checkpoint(&BTreeSet::new())).await?;
        Ok(snapshot_of(checkpoint))
    }
}

fn without_batch(mut entry: Entry) -> Entry {
    if batch_of(&entry).is_some() {
        entry.payload = EntryPayload::Blank;
    }
    entry
}

fn snapshot_of(checkpoint: Arc<Checkpoint>) -> Snapshot {
    Snapshot { meta: checkpoint.header.snapshot_meta(), snapshot: SnapshotData::Stored(checkpoint) }
}

/// Transfers the checkpoint of another replica in this process. Blocks.
fn transfer_locally(checkpoint: Arc<Checkpoint>, to: &Store) -> io::Result<Received> {
    let size = Outgoing::size_of(&checkpoint);
    let mut incoming = Incoming::new(&to.disk, checkpoint.header.clone(), size)?;
    let mut outgoing = Outgoing::new(checkpoint)?;

    while let Some(part) = outgoing.next_part()? {
        incoming.add(&part)?;
    }
    incoming.finish(to.state_type)
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}
