//! One term in which this member leads: its writes, its lease, and its handover to a successor.
//!
//! - The *user* is the code that commits through the `Term`: the leader of the queues.
//! - The *lease* is the time after an answer of a majority in which no other leader can be elected, because followers
//!   refuse to vote for a while after they have heard from their leader.
//! - The *monitor* is the task that creates this value when the member is elected. Once `ended` is cancelled, it has
//!   openraft transfer the leadership to `successor`, if that is set.

use std::{
    any::Any,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{
    Addr, NodeId, Timers,
    internal::{
        environment,
        environment::{Step, observe},
        suspend,
    },
};
use openraft::{
    LogIdOptionExt, RaftMetrics, ServerState, async_runtime::watch::WatchReceiver,
    errors::ClientWriteError, impls::ProgressResponder, raft::linearizable_read::LinearizerOption,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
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

/// The pause before a refused entry is proposed again, while the leader has no lease.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The number of committed entries that a successor may lack. It gets them before it stands for election.
const MAX_LAG_OF_SUCCESSOR: u64 = 16;

/// How long a handover waits for the user of the term. It covers two commits on disks that take seconds for each.
const MAX_NOTICE: Duration = Duration::from_secs(6);

/// The size in bytes above which an entry is a bug of the user. It exceeds [`MAX_ENTRY`], because the encoded lengths
/// of the payloads count here too, and still fits into one message.
const MAX_ENCODED_ENTRY: usize = MAX_ENTRY / 2 * 3;

/// One term of this member. The user's `Term` is a handle to it.
pub(crate) struct Leadership {
    pub(super) raft: Raft,
    /// The vote with which this member was elected.
    pub(super) vote: Vote,
    /// The node of the last leader that this member has followed.
    pub(crate) predecessor: Option<NodeId>,
    pub(super) group: GroupId,
    pub(super) addr: Addr,
    pub(super) timing: Timing,
    pub(super) timers: Timers,
    pub(super) clock: Arc<Clock>,
    pub(super) followers: Arc<Followers>,
    pub(super) suspends: suspend::Detector,
    /// Held from when an entry is proposed until it is committed.
    pub(super) write_lock: tokio::sync::Mutex<()>,
    /// Set to `true` when a handover begins. The handover then waits until all receivers of this channel are dropped.
    pub(crate) notice: watch::Sender<bool>,
    /// The member that is to lead next. It is set before the term ends.
    pub(super) successor: OnceLock<MemberId>,
    /// Cancelled when the term is over for this member. Cancelling it also makes the monitor end the term in openraft.
    pub(crate) ended: CancellationToken,
}

/// How well a voter is suited to lead next. The fields are compared in their order, and the greatest rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether it stores entries without having been slow for some seconds.
    is_fast: bool,
    /// The index after the last entry that it has acknowledged.
    next_index: u64,
    voter: MemberId,
}

impl Leadership {
    pub(super) fn term(&self) -> u64 {
        self.vote.leader_id.term
    }

    pub(super) fn me(&self) -> MemberId {
        self.vote.leader_id.voted_for
    }

    /// Returns the fencing token: the epoch in the upper 32 bits, and the term in the lower (rule `raft-recovery`).
    pub(crate) fn fence(&self) -> u64 {
        u64::from(self.group.epoch) << 32 | self.term()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Commits a command with its payloads, and returns the state machine's output for it.
    pub(crate) async fn commit(
        &self,
        command: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<Box<dyn Any + Send>, Deposed> {
        let batch = Batch { time: self.clock.now(), command, payloads: payloads.into() };
        assert!(batch.size() <= MAX_ENCODED_ENTRY, "an entry has {} bytes", batch.size());

        let output = self.write(Data::Batch(batch)).await?;
        output.value.into_inner().ok_or(Deposed)
    }

    /// Commits an entry without taking `write_lock`, so it does not wait for an entry that is on its way. Nor does it
    /// wait for this member to apply either entry. Applying needs the own disk, but a majority of other voters commits
    /// without it.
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
        let proposing = self.scope(self.propose(&data));
        let Some(output) = self.ended.run_until_cancelled(proposing).await.flatten() else {
            // The error tells the caller that the term has ended, so that must hold even if only this write has failed.
            self.ended.cancel();
            return Err(Deposed);
        };
        Ok(output)
    }

    /// Proposes an entry until openraft appends it, and waits for its output. Returns `None` if openraft has stopped,
    /// or has given the entry up.
    async fn propose(&self, data: &Data) -> Option<Output> {
        let _writing = self.write_lock.lock().await;
        loop {
            // The request names this term, so that openraft does not append the entry in a later term of this member.
            // `log_id` only serves to spell the term in openraft's type, and its index is not used.
            let leader = log_id(self.term(), 0).leader_id;
            let (responder, outcome) = ProgressResponder::complete_only();
            let request = self.raft.write(data.clone()).responder(responder);
            request.with_leader(leader).await.ok()?;

            match outcome.await.ok()? {
                Ok(response) => return Some(response.data),
                // The entry was not appended: the lease has lapsed, or the term is about to end.
                Err(ClientWriteError::ForwardToLeader(_)) => self.timers.sleep(RETRY_DELAY).await,
                Err(_) => return None,
            }
        }
    }

    /// Returns whether no other leader can have been elected (rule `raft-lease`).
    pub(crate) fn has_lease(&self) -> bool {
        let has_lease = self.is_answered_within(self.timing.lease);
        if has_lease {
            // Only a simulation listens to this.
            observe(|| Step::Leased { group: self.group.random, fence: self.fence() });
        }
        has_lease
    }

    /// Returns whether a majority has answered so recently that it is still patient with this leader, if it is connected.
    pub(crate) fn has_majority(&self) -> bool {
        self.is_answered_within(self.timing.election_max)
    }

    /// Returns whether this member leads, and a majority has answered a request that is younger than `time`. A tenth of
    /// that time is left for clocks that run at different rates.
    fn is_answered_within(&self, time: Duration) -> bool {
        let watched = self.raft.metrics();
        let metrics = watched.borrow_watched();

        // openraft's clock stands still while this machine is suspended, whereas the followers' clocks go on. So an
        // answer from before a suspend may be of any age.
        let is_fresh = metrics.last_quorum_acked.as_ref().is_some_and(|acked| {
            let now = Instant::now();
            let age = openraft::Instant::elapsed(&**acked);
            age < time * 9 / 10 && !self.suspends.may_have_slept_since(now - age)
        });

        // A sole voter needs no answers. That is checked last, because listing the voters allocates, and this function
        // runs for each job that is handed out.
        self.is_current(&metrics)
            && (is_fresh || metrics.membership_config.voter_ids().eq([self.me()]))
    }

    /// Confirms with a majority that this member still leads.
    pub(crate) async fn confirm(&self) -> Result<(), Deposed> {
        // No earlier answer counts, so a heartbeat is sent. Its answers may take longer than a short lease.
        let with_heartbeat = true;
        let read_index = LinearizerOption::new(Some(Duration::ZERO), with_heartbeat)
            .with_wait_timeout(self.timing.election_max);

        let reading = self.scope(self.raft.get_read_linearizer(read_index));
        let reading_in_time = timeout(self.timing.election_max * 2, reading);
        let read = self.ended.run_until_cancelled(reading_in_time).await;
        let has_majority = matches!(read, Some(Ok(Ok(_))));

        // The majority may have confirmed a later term of this member.
        let is_current = self.is_current(&self.raft.metrics().borrow_watched());
        if has_majority && is_current {
            Ok(())
        } else {
            Err(Deposed)
        }
    }

    /// Returns whether openraft still leads in this term, and the term has not been ended.
    fn is_current(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        metrics.state == ServerState::Leader
            && metrics.current_term == self.term()
            && !self.has_ended()
    }

    /// Describes the disks that are too full for new payloads: those that a majority needs, or else the leader's own.
    pub(crate) fn lack_of_space(&self) -> Option<String> {
        self.followers
            .lack_of_space()
            .or_else(|| self.followers.own_lack_of_space(self.addr.as_str()))
    }

    pub(crate) fn spare_space(&self) -> Option<u64> {
        self.followers.spare_space()
    }

    /// Returns the voter that is best suited to lead next, among those that `may_lead`.
    pub(super) fn successor(&self, may_lead: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let watched = self.raft.metrics();
        let metrics = watched.borrow_watched();
        let members = metrics.membership_config.clone();
        let committed_end = metrics.local_committed.next_index();
        drop(metrics);

        let candidates = members.voter_ids().filter(|voter| may_lead(*voter));
        let best = candidates.filter_map(|voter| self.rank(voter, committed_end)).max()?;
        Some(best.voter)
    }

    /// Ranks a voter as a successor, or returns `None` if it cannot take over. `committed_end` is the index after the
    /// last committed entry.
    fn rank(&self, voter: MemberId, committed_end: u64) -> Option<Rank> {
        let follower = self.followers.answering(voter)?;
        let next_index = follower.matched(self.term())?.index + 1;
        let is_far_behind = next_index + MAX_LAG_OF_SUCCESSOR < committed_end;
        if is_far_behind || follower.is_full() || follower.condition.is_leaving {
            return None;
        }

        let is_fast = self.followers.appends(voter).slow().is_none();
        Some(Rank { is_fast, next_index, voter })
    }

    /// Ends the term in favour of another voter. The monitor then has openraft transfer the leadership.
    pub(super) async fn hand_over(&self, to: MemberId) {
        // The user gets notice first, and drops its receiver when it has finished its last commits.
        self.notice.send_replace(true);
        let _is_late = timeout(MAX_NOTICE, self.notice.closed()).await;

        // An entry that is on its way gets a moment to be committed, so that its caller learns the outcome. Holding the
        // lock then keeps a further entry from being proposed before the term has ended.
        let _writing = timeout(self.timing.heartbeat, self.write_lock.lock()).await;
        self.successor.get_or_init(|| to);
        self.ended.cancel();
    }

    /// Runs a future that calls openraft.
    fn scope<F: Future>(&self, calls_raft: F) -> impl Future<Output = F::Output> + use<F> {
        runtime::scope(environment::unpredictable(), self.timers.clone(), calls_raft)
    }
}
