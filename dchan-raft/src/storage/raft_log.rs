//! The interface through which openraft reads and writes the log and the vote.
//!
//! All reads are served from memory. A change of the log is made in memory first, and then passed to the writer.

use std::{fmt::Debug, io, ops::RangeBounds};

use openraft::{
    LogState, OptionalSend, RaftLogReader,
    entry::RaftEntry,
    storage::{IOFlushed, RaftLogStorage},
};

use super::{
    Store,
    tables::{COMMITTED, VOTE, encode_value},
    writer::WriteOp,
};
use crate::types::{Entry, LogId, TypeConfig, Vote, election_hold::only_confirms};

/// The maximum size of the entries in one request to a follower, in bytes. A larger entry is sent alone.
const MAX_APPEND_BYTES: usize = 1 << 20;

impl RaftLogReader<TypeConfig> for Store {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let contents = self.inner.contents.lock();
        Ok(contents.log.range(range).map(|(_, sized)| sized.entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let contents = self.inner.contents.lock();
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (_, sized) in contents.log.range(start..end) {
            let is_first = bytes == 0;
            bytes += sized.len;
            if bytes > MAX_APPEND_BYTES && !is_first {
                break;
            }
            entries.push(sized.entry.clone());
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.inner.contents.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let contents = self.inner.contents.lock();
        let last = contents.log.last_key_value().map(|(_, sized)| sized.entry.log_id());
        Ok(LogState { last_purged_log_id: contents.purged, last_log_id: last.or(contents.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let encoded = encode_value(vote)?;
        let stored = self.inner.contents.lock().vote;

        let writer = &self.inner.writer;
        // A vote that only adds that its candidate has won may be lost in a crash. Any other must be fsynced, and the
        // hold keeps this node from asking for or granting pre-votes meanwhile, so that a slow disk does not cause one
        // election after another.
        if only_confirms(vote, stored) {
            writer.queue(WriteOp::PutUnsynced(VOTE, encoded)).await?;
        } else {
            self.election_hold().during(writer.put(VOTE, encoded)).await?;
        }

        self.inner.contents.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let encoded = encode_value(&committed)?;
        self.inner.contents.lock().committed = committed;

        // The commit index needs no fsync: if a crash loses it, openraft applies these entries again once there is a
        // leader.
        self.inner.writer.queue(WriteOp::PutUnsynced(COMMITTED, encoded)).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.inner.contents.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // openraft expects to read the entries as soon as this returns. `callback` tells it when they are fsynced.
        let mut encoded = Vec::new();
        for entry in entries {
            let bytes = encode_value(&entry)?;
            self.inner.contents.lock().insert(entry.index(), entry.clone(), bytes.len());
            encoded.push((entry.index(), bytes));
        }

        self.inner.writer.append(WriteOp::Append(encoded), callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        self.inner.contents.lock().remove(from..);

        let truncating = self.inner.writer.write(WriteOp::Truncate(from));
        self.election_hold().during(truncating).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let encoded = encode_value(&upto)?;
        {
            let mut contents = self.inner.contents.lock();
            contents.purged = Some(upto);
            contents.remove(..=upto.index);
        }

        // The purge is only queued, because a leader that waited for the disk would send no heartbeats meanwhile. That
        // is safe, as the snapshot has these entries.
        self.inner.writer.queue(WriteOp::Purge(upto.index, encoded)).await
    }
}
