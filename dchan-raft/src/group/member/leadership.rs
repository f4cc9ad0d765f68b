//! One term in which this member leads.

use std::{
    any::Any,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{
    Addr, Timers,
    internal::{
        environment,
        environment::{Step, observe},
    },
};
use openraft::{
    LogIdOptionExt, RaftMetrics, ReadPolicy, ServerState, async_runtime::watch::WatchReceiver,
    errors::ClientWriteError, impls::ProgressResponder,
};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    group::{
        clock::Clock,
        config::Timing,
        network::followers::Followers,
        status::Deposed,
        store::raft_storage::Raft,
        types::{Batch, Data, GroupId, MAX_ENTRY, MemberId, Output, TypeConfig, Vote, log_id},
    },
    types::runtime,
};

/// How often a refused entry is proposed again while the leader has no lease.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The number of committed entries that a successor may lack. It gets them before it stands for election.
const MAX_LAG_OF_SUCCESSOR: u64 = 16;

/// How long a handover waits for the user of the term. It covers two commits on disks that take seconds for each.
const MAX_NOTICE: Duration = Duration::from_secs(6);

pub(crate) struct Leadership {
    pub(super) raft: Raft,
    pub(super) vote: Vote,
    pub(super) group: GroupId,
    pub(super) addr: Addr,
    pub(super) timing: Timing,
    pub(super) timers: Timers,
    pub(super) clock: Arc<Clock>,
    pub(super) followers: Arc<Followers>,
    /// Held while an entry is on its way.
    pub(super) turn: tokio::sync::Mutex<()>,
    /// Set when a handover begins, which then waits until its receivers are dropped.
    pub(crate) notice: watch::Sender<bool>,
    /// The member that is to lead next. It is set before the term ends.
    pub(super) successor: OnceLock<MemberId>,
    pub(crate) ended: CancellationToken,
}

impl Leadership {
    pub(super) fn term(&self) -> u64 {
        self.vote.leader_id.term
    }

    pub(super) fn me(&self) -> MemberId {
        self.vote.leader_id.voted_for
    }

    pub(crate) fn fence(&self) -> u64 {
        u64::from(self.group.epoch) << 32 | self.term()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    pub(crate) async fn commit(
        &self,
        command: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<Box<dyn Any + Send>, Deposed> {
        let batch = Batch { time: self.clock.now(), command, payloads: payloads.into() };
        // The lengths of the payloads count here, and the whole must fit into one message.
        assert!(batch.size() <= MAX_ENTRY / 2 * 3, "an entry has {} bytes", batch.size());
        self.write(Data::Batch(batch)).await?.value.into_inner().ok_or(Deposed)
    }

    /// Commits an entry without waiting for the one on its way, nor for this member to apply either. Applying needs the
    /// own disk, but a majority of other voters commits without it.
    pub(crate) async fn commit_out_of_turn(&self, command: Bytes) -> Result<(), Deposed> {
        let batch = Batch { time: self.clock.now(), command, payloads: Vec::new().into() };
        let writing = async {
            let (responder, committed, _applied) = ProgressResponder::new();
            let request = self.raft.write(Data::Batch(batch)).responder(responder);
            request.with_leader(log_id(self.term(), 0).leader_id).await.ok()?;
            committed.await.ok()
        };
        match self.ended.run_until_cancelled(self.scope(writing)).await {
            Some(Some(_)) => Ok(()),
            Some(None) | None => Err(Deposed),
        }
    }

    /// Commits an entry. An error means that the term has ended.
    pub(super) async fn write(&self, data: Data) -> Result<Output, Deposed> {
        let writing = async {
            let _turn = self.turn.lock().await;
            loop {
                let (responder, outcome) = ProgressResponder::complete_only();
                let request = self.raft.write(data.clone()).responder(responder);
                request.with_leader(log_id(self.term(), 0).leader_id).await.ok()?;
                match outcome.await.ok()? {
                    Ok(response) => return Some(response.data),
                    // The entry was not appended: the lease has lapsed, or the term is about to end.
                    Err(ClientWriteError::ForwardToLeader(_)) => {
                        self.timers.sleep(RETRY_DELAY).await
                    }
                    Err(_) => return None,
                }
            }
        };
        let output = self.ended.run_until_cancelled(self.scope(writing)).await.flatten();
        output.ok_or(Deposed).inspect_err(|_| self.ended.cancel())
    }

    /// A tenth of the lease is left for clocks that run at different rates.
    pub(crate) fn has_lease(&self) -> bool {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let age = now.last_quorum_acked.as_ref().map(|acked| openraft::Instant::elapsed(&**acked));
        let is_fresh = age.is_some_and(|age| age < self.timing.election_max * 9 / 10);
        // Listing the voters allocates, and this runs for each job that is handed out.
        let is_sole = || now.membership_config.voter_ids().eq([self.me()]);
        let has_lease = self.is_current(&now) && (is_fresh || is_sole());
        if has_lease {
            observe(|| Step::Leased { group: self.group.random, fence: self.fence() });
        }
        has_lease
    }

    pub(crate) async fn confirm(&self) -> Result<(), Deposed> {
        let reading = self.scope(self.raft.get_read_linearizer(ReadPolicy::ReadIndex));
        let read = self
            .ended
            .run_until_cancelled(timeout(self.timing.election_max * 2, reading))
            .await;
        let is_current = self.is_current(&self.raft.metrics().borrow_watched());
        if is_current && matches!(read, Some(Ok(Ok(_)))) {
            Ok(())
        } else {
            Err(Deposed)
        }
    }

    fn is_current(&self, now: &RaftMetrics<TypeConfig>) -> bool {
        now.state == ServerState::Leader && now.current_term == self.term() && !self.has_ended()
    }

    pub(crate) fn lack_of_room(&self) -> Option<String> {
        let own = || self.followers.own_lack_of_room(self.addr.as_str());
        self.followers.lack_of_room().or_else(own)
    }

    pub(crate) fn spare_room(&self) -> Option<u64> {
        self.followers.spare_room()
    }

    /// Returns the voter that is best suited to lead next, among those that `may_lead`.
    pub(super) fn successor(&self, may_lead: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let metrics = self.raft.metrics();
        let (members, committed) = {
            let now = metrics.borrow_watched();
            (now.membership_config.clone(), now.local_committed)
        };
        let suited = members.voter_ids().filter(|voter| may_lead(*voter)).filter_map(|voter| {
            let follower = self.followers.answering(voter)?;
            let next = follower.matched(self.term())?.index + 1;
            let is_near = next + MAX_LAG_OF_SUCCESSOR >= committed.next_index();
            let is_fit = is_near && !follower.is_full() && !follower.condition.is_leaving;
            is_fit.then(|| (self.followers.appends(voter).slow().is_none(), next, voter))
        });
        suited.max().map(|(.., voter)| voter)
    }

    /// Ends the term in favour of another voter. Its user gets notice first, and then the entry that is on its way gets a
    /// moment to be committed.
    pub(super) async fn hand_over(&self, to: MemberId) {
        self.notice.send_replace(true);
        let _is_late = timeout(MAX_NOTICE, self.notice.closed()).await;

        let _turn = timeout(self.timing.heartbeat, self.turn.lock()).await;
        self.successor.get_or_init(|| to);
        self.ended.cancel();
    }

    fn scope<F: Future>(&self, calls_raft: F) -> impl Future<Output = F::Output> + use<F> {
        runtime::scope(environment::unpredictable(), self.timers.clone(), calls_raft)
    }
}
