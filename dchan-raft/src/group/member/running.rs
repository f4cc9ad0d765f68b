//! A copy together with its instance of openraft.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use dchan_core::Node;
use openraft::{EntryPayload, RaftMetrics, async_runtime::watch::WatchReceiver};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{leadership::Leadership, receiver::Receiver};
use crate::group::{
    clock::Clock,
    config::Timing,
    network::{followers::Followers, peer::Network, validate::Own},
    store::{
        Store,
        raft_storage::{Raft, RaftStorage},
    },
    types::{MemberId, TypeConfig},
};

pub(crate) struct Running {
    pub(super) raft: Raft,
    pub(super) store: Arc<Store>,
    pub(super) followers: Arc<Followers>,
    pub(super) receiver: Receiver,
    /// Until then the member takes part in no election: before its restart, it may have granted a lease to a leader.
    pub(super) quiet_until: Instant,
    /// When the last request of a leader has arrived.
    pub(super) led_at: Mutex<Instant>,
    /// The voters in the first entry, if the copy had that entry when it was opened.
    pub(super) first_voters: Vec<MemberId>,
    /// The term in which this member leads.
    pub(super) term: Mutex<Option<Arc<Leadership>>>,
    /// Cancelled to stop the copy.
    pub(super) stop: CancellationToken,
}

impl Running {
    /// Starts openraft. Call this in a [scope](super::engine::Engine::scope). The copy must have answered no
    /// leader after `silent_since`.
    pub(super) async fn start(
        node: Node,
        timing: Timing,
        clock: Arc<Clock>,
        store: Arc<Store>,
        silent_since: Instant,
    ) -> io::Result<Arc<Self>> {
        let me = store.member;
        let followers = Arc::new(Followers::new(me, store.disk.clone(), timing.election_max * 2));
        let network =
            Network { node, store: store.clone(), timing, clock, followers: followers.clone() };
        let config = Arc::new(timing.for_openraft().map_err(io::Error::other)?);
        let first_voters = match store.log.read(0..1, 0).await?.pop().map(|entry| entry.payload) {
            Some(EntryPayload::Membership(members)) => members.voter_ids().collect(),
            _ => Vec::new(),
        };
        // The disk may not know that the candidate has won.
        let followed = store.log.vote().filter(|vote| vote.leader_id.voted_for != me);
        let quiet_until = silent_since + timing.election_max * u32::from(followed.is_some());
        if followed.is_some() {
            // Otherwise openraft would wait for a whole lease from now, however long the copy took to load.
            store.log.unconfirm_vote();
        }
        let storage = RaftStorage(store.clone());
        store.is_starting.store(true, Relaxed);
        let raft = Raft::new(me, config, network, storage.clone(), storage).await;
        store.is_starting.store(false, Relaxed);
        Ok(Arc::new(Self {
            raft: raft.map_err(io::Error::other)?,
            receiver: Receiver::new(store.clone()),
            store,
            followers,
            quiet_until,
            led_at: Mutex::new(Instant::now()),
            first_voters,
            term: Mutex::new(None),
            stop: CancellationToken::new(),
        }))
    }

    pub(super) fn metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> T {
        read(&self.raft.metrics().borrow_watched())
    }

    /// Returns what the messages of other members are checked against.
    pub(super) fn own(&self) -> Own {
        let (term, committed) = self.metrics(|now| (now.current_term, now.local_committed));
        let stored = self.store.log.vote().map_or(0, |vote| vote.leader_id.term);
        let committed = committed.max(self.store.committed);
        Own { member: self.store.member, term: term.max(stored), committed }
    }

    /// Lets the member stand for election, or not. A sole voter always may.
    pub(super) fn allow_elections(&self, allow: bool) {
        let is_sole = self.metrics(|now| now.membership_config.voter_ids().eq([self.store.member]));
        self.raft.runtime_config().elect(allow || is_sole);
    }
}
