//! The interface through which openraft sends requests to other members.
//!
//! openraft trusts its peers, so each response is checked here before openraft gets it.
//!
//! Founders that are started from older files, such as a backup, elect the same terms again. Two logs can then have
//! different entries with the same ids, which Raft does not notice. So members compare *summaries* of their logs. A
//! summary has the log's *lineage*: the checksums of the first entries of each recent term. A log *covers* another if
//! their lineages agree, and it has all entries that Raft would let the other member keep (rule `raft-divergence`).
//!
//! In openraft, a *vote* is a term together with a candidate. Each of its requests carries the sender's vote, and a
//! member rejects a leader by answering with a higher one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use dchan_core::{
    Boot, Node, NodeId,
    internal::{
        environment,
        environment::{Step, observe},
    },
};
use futures::{Stream, StreamExt, future::join, stream};
use openraft::{
    LogIdOptionExt, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    AskError, ask,
    followers::{Followers, Refused},
    loyalty::Loyalty,
    messages::{Append, Condition, Request, Response, Rpc},
    process_of,
    validate::{LocalState, check_log_id},
};
use crate::{
    group::{
        clock::Clock,
        config::Timing,
        disk::{Disk, checkpoint::Checkpoint},
        store::{
            Store,
            raft_storage::{Snapshot, SnapshotData},
            transfer::{Outgoing, Part},
        },
        types::{Host, LogId, MemberId, TypeConfig, Vote, batch_of, size_of_entry},
    },
    types::{
        answered_vote, election_hold::DISK_TIMEOUT, lineage::LogSummary,
        wire::AppendEntriesResponse,
    },
};

/// The time that a member has for loading a snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(900);

/// Entries gather for a follower that the last commit has not needed, so that it takes several with one fsync. They do so
/// in steps of this length. If another follower fails meanwhile, a commit is delayed by two steps at most.
const LINGER_STEP: Duration = Duration::from_millis(4);
const MAX_LINGER_STEPS: u32 = 5;

/// There is no linger after a request with more bytes than this. Such a request is worth its fsync, and its follower
/// may be catching up.
const MAX_LINGER_BYTES: usize = 128 << 10;

/// A command of this length takes about a millisecond to apply.
const LONG_COMMAND: usize = 16 << 10;

/// A member is *near* if it has answered within this time. To any other, an announcement would delay the next entries by
/// more than it saves.
const NEAR_WITHIN: Duration = Duration::from_millis(4);

type Answer<T> = Result<T, RPCError<TypeConfig>>;

/// Makes a [`Peer`] for each member that openraft sends requests to.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) node: Node,
    pub(crate) store: Arc<Store>,
    pub(crate) timing: Timing,
    pub(crate) clock: Arc<Clock>,
    pub(crate) followers: Arc<Followers>,
    pub(crate) loyalty: Arc<Loyalty>,
}

/// Sends openraft's requests to one member.
pub(crate) struct Peer {
    network: Network,
    member: MemberId,
    node: NodeId,
    /// The term and the member's process for which this leader has last found that its log covers the member's.
    compared: Mutex<Option<(u64, Boot)>>,
    is_near: AtomicBool,
}

/// Which request of a stream is sent next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Any request, even one that only announces a commit. A near member then applies a long command while the leader
    /// does.
    Any,
    /// The next request with entries. Announcements are skipped, as the entries would wait behind them. The member
    /// still learns the commit index, from that request or from a heartbeat.
    Entries,
    /// Like `Entries`, but only after the leader of this term has [lingered](Peer::linger).
    EntriesLater { term: u64 },
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, member: MemberId, host: &Host) -> Peer {
        Peer {
            network: self.clone(),
            member,
            node: host.id(),
            compared: Mutex::new(None),
            is_near: AtomicBool::new(false),
        }
    }
}

impl Peer {
    /// Sends a request to the member, and waits up to `within` for its response.
    async fn call(&self, rpc: Rpc, within: Duration) -> Result<Response, AskError> {
        let Network { node, store, timing, followers, .. } = &self.network;
        // A member that runs takes these at any time, which is not so for a vote or a part of a snapshot.
        let is_always_taken = matches!(rpc, Rpc::Append(_) | Rpc::Summary);

        let request = Request::Member { group: store.group, member: self.member, rpc };
        let response = tokio::select! {
            biased;
            // openraft would otherwise hold the replica until its last requests time out.
            () = store.disk.stopped.cancelled() => Err(AskError::Refused("this member has stopped".into())),
            response = ask(node, self.node, &request, timing.request, within) => response,
        };

        if is_always_taken && matches!(response, Err(AskError::Refused(_) | AskError::NoService)) {
            followers.on_gone(self.member);
        }
        response
    }

    /// Compares the logs, once for each term and each process of the member, which may have been started with other
    /// files. Returns the vote that deposes this leader, if the logs differ and the member has a later term.
    ///
    /// A member whose log is not covered gets no entries, heartbeats or snapshots, so it keeps all that it has. It is
    /// left to the leader's duties to have that member's replica set aside.
    ///
    /// The lease is announced at the same occasions.
    async fn compare_logs(&self, own: &Vote) -> Result<Option<Vote>, AskError> {
        let term = own.leader_id.term;

        loop {
            // The process is looked up again after each comparison, as the member may have been restarted meanwhile.
            let process = process_of(&self.network.node, self.node)?;
            if *self.compared.lock() == Some((term, process)) {
                return Ok(None);
            }

            let (theirs, announced) = join(self.summary(), self.announce_lease(*own)).await;
            let theirs = theirs?;
            announced?;

            if self.network.store.summary().covers(&theirs) {
                *self.compared.lock() = Some((term, process));
            } else if theirs.term > term {
                let higher = self.check_rejection(own, Vote::new(theirs.term, self.member))?;
                return Ok(Some(higher));
            } else {
                return Err(AskError::Refused("it has entries that the leader lacks".into()));
            }
        }
    }

    /// Asks the member for the summary of its log.
    async fn summary(&self) -> Result<LogSummary, AskError> {
        match self.call(Rpc::Summary, self.network.timing.request).await? {
            Response::Summary(summary) => Ok(summary),
            _ => Err(AskError::UNEXPECTED),
        }
    }

    /// Tells the member that this leader relies only on a short lease, if it does.
    async fn announce_lease(&self, vote: Vote) -> Result<(), AskError> {
        let timing = self.network.timing;
        if !timing.has_short_lease() {
            return Ok(());
        }

        let millis = timing.lease.as_millis() as u32;
        match self.call(Rpc::Lease { vote, millis }, timing.request).await? {
            Response::Done => Ok(()),
            _ => Err(AskError::UNEXPECTED),
        }
    }

    /// Sends entries, or a heartbeat if there are none.
    async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, AskError> {
        let followers = &self.network.followers;
        let has_entries = !request.entries.is_empty();
        let vote = request.vote;
        let prev = request.prev_log_id;
        let last = last_of(&request);

        if let Some(higher) = self.compare_logs(&vote).await? {
            return Ok(Err(AppendError::HigherVote(higher)));
        }

        // openraft purges nothing while it streams entries to a follower that is behind. The error ends that stream, so
        // that the purge can take place.
        if has_entries && prev.next_index() < followers.purged_before() {
            return Err(AskError::Refused("it is too far behind, and gets a snapshot".into()));
        }

        // This is read before the request is sent. What the member acknowledges later says nothing about this answer.
        let matched = followers.matched(self.member, vote.leader_id.term);

        let append = Append {
            time: self.network.clock.now(),
            needed_from: followers.needed_from(),
            may_refuse: has_entries && followers.lack_of_space().is_none(),
            request,
        };
        let answer = if has_entries {
            // The answer to entries waits for the member's fsync. The measurement ends when it is dropped, and tells
            // the leader which members are fast enough to hand over to.
            let _measurement = followers.appends(self.member).begin();
            self.call(Rpc::Append(append), DISK_TIMEOUT).await
        } else {
            self.call(Rpc::Append(append), self.network.timing.request).await
        };
        let (mut response, condition) = match answer? {
            Response::Appended(response, condition) => (response, condition),
            Response::Full(condition) => return Err(self.on_full(condition, Refused::Entries)),
            _ => return Err(AskError::UNEXPECTED),
        };

        match &mut response {
            AppendEntriesResponse::Success => {}
            AppendEntriesResponse::HigherVote(higher) => {
                *higher = self.check_rejection(&vote, *higher)?;
            }
            // The member lacks an entry that it has never acknowledged, which is an ordinary conflict.
            AppendEntriesResponse::Conflict if prev.next_index() > matched.next_index() => {}
            // The member lacks an entry that it has acknowledged in this term.
            AppendEntriesResponse::Conflict if prev.is_some() => {
                return Err(self.on_reverted().await);
            }
            // No log conflicts before its first entry.
            _ => return Err(AskError::UNEXPECTED),
        }

        followers.on_answer(self.member, condition);
        if matches!(response, AppendEntriesResponse::Success) {
            followers.on_matched(self.member, vote.leader_id.term, last);
        }
        response.for_openraft(prev, last).ok_or(AskError::UNEXPECTED)
    }

    /// Sends the next request of a stream. Returns its answer and what is to follow it, or `None` at the stream's end.
    async fn append_next(
        &self,
        input: &mut (impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin),
        next: Next,
    ) -> Option<(Answer<AppendResult<TypeConfig>>, Next)> {
        if let Next::EntriesLater { term } = next {
            self.linger(term).await;
        }
        let mut request = input.next().await?;
        while next != Next::Any && request.entries.is_empty() {
            request = input.next().await?;
        }

        let term = request.vote.leader_id.term;
        let last = last_of(&request);
        let size: usize = request.entries.iter().map(size_of_entry).sum();
        // The size is 0 for a request without entries, after which there is no linger either.
        let is_small = (1..=MAX_LINGER_BYTES).contains(&size);
        let has_long_command = request
            .entries
            .iter()
            .filter_map(batch_of)
            .any(|batch| batch.command.len() >= LONG_COMMAND);

        let sent_at = Instant::now();
        let result = self.append(request).await.map_err(|error| self.on_error(error));
        if result.is_ok() && sent_at.elapsed() < NEAR_WITHIN {
            self.is_near.store(true, Relaxed);
        }

        let next = if has_long_command && self.is_near.load(Relaxed) {
            Next::Any
        } else if is_small && self.network.followers.has_majority_without(self.member, term, last) {
            // The others were quicker, so the next commit probably does not wait for this member either.
            Next::EntriesLater { term }
        } else {
            Next::Entries
        };
        Some((result, next))
    }

    /// Lets entries gather, for as long as the other members commit each of them within a step.
    async fn linger(&self, term: u64) {
        let Network { store, followers, .. } = &self.network;
        for _ in 0..MAX_LINGER_STEPS {
            let last = store.log.last();
            tokio::time::sleep(LINGER_STEP).await;
            if !followers.has_majority_without(self.member, term, last) {
                return;
            }
        }
    }

    /// Notes why entries or a snapshot have not reached the member.
    fn on_error(&self, error: AskError) -> RPCError<TypeConfig> {
        self.network.followers.on_error(self.member, error.to_string());
        unreachable(error)
    }

    /// Notes that the member has no space for entries or a snapshot.
    fn on_full(&self, condition: Condition, refused: Refused) -> AskError {
        self.network.followers.on_full(self.member, condition, refused);
        AskError::Refused("its disk is full".into())
    }

    /// Tells a follower that it has lost entries, so that it becomes a new member. openraft gets an error in place of
    /// the conflict, because it does not allow a follower's log to go back.
    async fn on_reverted(&self) -> AskError {
        match self.call(Rpc::Reverted, self.network.timing.request).await {
            Ok(_) => AskError::Invalid("it has lost entries"),
            Err(error) => error,
        }
    }

    /// Checks the vote in the response to a request that had the vote `own`.
    fn check_vote(&self, own: &Vote, answered: &Vote) -> Result<(), AskError> {
        let member = self.network.store.member;
        let local = LocalState { member, term: own.leader_id.term, committed: None };
        local.check_term(answered).map_err(AskError::Invalid)
    }

    /// Checks the vote for which the member has rejected this leader, and returns the vote for openraft to adopt. That
    /// always has a later term than `own`, even if `answered` has not, so that this leader steps down.
    fn check_rejection(&self, own: &Vote, answered: Vote) -> Result<Vote, AskError> {
        self.check_vote(own, &answered)?;
        Ok(answered_vote::of_rejection(own, answered, self.member))
    }

    /// Sends a request for a vote or a pre-vote, in which this member has the vote `own`.
    async fn request_vote(
        &self,
        own: Vote,
        rpc: Rpc,
    ) -> Result<VoteResponse<TypeConfig>, AskError> {
        // A vote is fsynced before it is granted, and a pre-vote is not.
        let within = if matches!(rpc, Rpc::Vote(_)) {
            DISK_TIMEOUT
        } else {
            self.network.timing.request
        };
        let Response::Voted(mut response) = self.call(rpc, within).await? else {
            return Err(AskError::UNEXPECTED);
        };

        self.check_vote(&own, &response.vote)?;
        check_log_id(response.last_log_id, &response.vote).map_err(AskError::Invalid)?;
        // A vote for this member in a later term stems from an election that it has forgotten. It is turned into a vote
        // for the answering member, or openraft would lead a term that it has not won.
        response.vote = answered_vote::of_voter(&own, response.vote, self.member);
        Ok(response)
    }

    /// Asks for a pre-vote, which counts only if this log covers the member's. Otherwise a single member with later
    /// terms could depose a majority that has gone on without it, and has confirmed other entries.
    async fn request_pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, AskError> {
        let voting = self.request_vote(request.vote, Rpc::PreVote(request.into()));
        let (response, theirs) = join(voting, self.summary()).await;
        let mut response = response?;
        // A refusal is passed on even if the request for the summary has failed.
        if response.vote_granted {
            response.vote_granted = self.network.store.summary().covers(&theirs?);
        }
        Ok(response)
    }

    /// Sends a checkpoint with its blobs, and returns the member's vote once it has installed or refused them.
    async fn send_snapshot(
        &self,
        vote: Vote,
        checkpoint: Arc<Checkpoint>,
    ) -> Result<Vote, AskError> {
        if let Some(higher) = self.compare_logs(&vote).await? {
            return Ok(higher);
        }

        let transfer = environment::unpredictable();
        let header = checkpoint.header.clone();
        let last = header.applied;
        let size = Outgoing::size_of(&checkpoint);

        // A member that has a later vote, or no space, says so at once, and gets no parts.
        let mut response =
            self.call(Rpc::Offer { transfer, vote, header, size }, DISK_TIMEOUT).await?;
        if let Response::Done = response {
            let parts = self.send_parts(transfer, checkpoint).await?;
            response = self.call(Rpc::Install { transfer, parts }, INSTALL_TIMEOUT).await?;
        }

        match response {
            Response::Installed(answered) if answered == vote => {
                self.network.followers.on_part_taken(self.member);
                self.network.followers.on_matched(self.member, vote.leader_id.term, last);
                Ok(answered)
            }
            Response::Installed(answered) if answered > vote => {
                self.check_rejection(&vote, answered)
            }
            Response::Full(condition) => Err(self.on_full(condition, Refused::Snapshot { size })),
            _ => Err(AskError::UNEXPECTED),
        }
    }

    /// Sends the parts of a snapshot, and returns their number.
    async fn send_parts(
        &self,
        transfer: u64,
        checkpoint: Arc<Checkpoint>,
    ) -> Result<u64, AskError> {
        let disk = checkpoint.disk.clone();

        // The snapshot replaces the member's log, so the member needs the lineage of the entries in it.
        let mut lineage = self.network.store.log.lineage();
        lineage.truncate(checkpoint.header.applied);
        self.send_part(transfer, 0, Part::Lineage(lineage)).await?;

        let mut number = 1;
        let mut outgoing = read(&disk, move || Outgoing::new(checkpoint)).await?;
        loop {
            self.network.followers.on_part_taken(self.member);

            // The task that reads must own `outgoing`, and hands it back with the part.
            let (part, rest) = read(&disk, move || Ok((outgoing.next_part()?, outgoing))).await?;
            outgoing = rest;
            let Some(part) = part else {
                return Ok(number);
            };

            self.send_part(transfer, number, part).await?;
            number += 1;
        }
    }

    async fn send_part(&self, transfer: u64, number: u64, part: Part) -> Result<(), AskError> {
        match self.call(Rpc::Part { transfer, number, part }, DISK_TIMEOUT).await? {
            Response::Done => Ok(()),
            _ => Err(AskError::UNEXPECTED),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Answer<AppendResult<TypeConfig>> {
        self.append(request).await.map_err(unreachable)
    }

    /// Sends one request at a time. The stream of responses ends with the first one that is no success.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Answer<BoxStream<'s, Answer<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let peer = &*self;
        let responses = stream::unfold(Some((input, Next::Any)), move |state| async move {
            let (mut input, next) = state?;
            let (result, next) = peer.append_next(&mut input, next).await?;
            let rest = match result {
                Ok(Ok(_)) => Some((input, next)),
                _ => None,
            };
            Some((result, rest))
        });
        Box::pin(async move { Ok(Box::pin(responses) as BoxStream<'s, _>) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Answer<VoteResponse<TypeConfig>> {
        // A late answer to an earlier round of pre-votes can begin an election during a lease.
        let loyalty = &self.network.loyalty;
        if request.leadership_transfer_from.is_none() && loyalty.is_bound() {
            return Err(unreachable(AskError::Refused("this member has granted a lease".into())));
        }

        loyalty.on_voted();
        observe(|| Step::Voted {
            member: self.network.store.member,
            term: request.vote.leader_id.term,
        });
        self.request_vote(request.vote, Rpc::Vote(request.into()))
            .await
            .map_err(unreachable)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Answer<VoteResponse<TypeConfig>> {
        if !self.network.loyalty.may_stand() {
            return Err(unreachable(AskError::Refused("this member waits for its leader".into())));
        }

        // On a slow disk, the next election would otherwise begin before the last one is decided
        // (rule `raft-elections`).
        if self.network.store.log.election_hold.is_active(self.network.timing.election_min) {
            return Err(unreachable(AskError::Refused("this member has only just voted".into())));
        }
        self.request_pre_vote(request).await.map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotData::Stored(checkpoint) = snapshot.snapshot else {
            return Err(ReplicationClosed::new("the snapshot is not in effect").into());
        };

        let sent = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            sent = self.send_snapshot(vote, checkpoint) => sent,
        };

        match sent {
            Ok(answered) => Ok(SnapshotResponse::new(answered)),
            Err(error) => {
                self.network.followers.on_snapshot_failed(self.member);
                Err(self.on_error(error).into())
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Answer<TransferLeaderResponse<TypeConfig>> {
        match self.call(Rpc::Transfer(request), self.network.timing.request).await {
            Ok(Response::Transferred(response)) => Ok(response),
            Ok(_) => Err(unreachable(AskError::UNEXPECTED)),
            Err(error) => Err(unreachable(error)),
        }
    }
}

/// Runs a task that reads from this member's own replica. An error stops the replica.
async fn read<T: Send + 'static>(
    disk: &Arc<Disk>,
    task: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, AskError> {
    let result = disk.run(task).await.inspect_err(|error| disk.fail(error));
    result.map_err(|error| AskError::Refused(error.to_string()))
}

/// Returns the id of the last entry that the follower has once it accepts the request.
fn last_of(request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// Converts an error for openraft, which then tries again with backoff.
fn unreachable(error: AskError) -> RPCError<TypeConfig> {
    Unreachable::new(&error).into()
}
