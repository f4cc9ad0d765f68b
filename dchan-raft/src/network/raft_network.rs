//! The interface through which openraft sends requests to other nodes.

use std::{future::Future, pin::Pin, time::Duration};

use bytes::Bytes;
use dchan_core::{Addr, NodeId, RequestError};
use futures::{Stream, StreamExt, future::join, stream};
use openraft::{
    BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio_util::{sync::CancellationToken, task::task_tracker::TaskTrackerToken};

use super::{CallError, PeerClient, Request, Response, SnapshotChunk};
use crate::types::{
    LogId, Snapshot, TypeConfig, Vote, answered_vote, election_hold::DISK_TIMEOUT,
    wire::AppendEntriesResponse,
};

/// The most requests with entries that are in flight to one node.
const MAX_IN_FLIGHT: usize = 4;

/// Makes a [`RaftPeer`] for each node that openraft sends requests to.
#[derive(Clone, Debug)]
pub(crate) struct NetworkFactory {
    pub(crate) peers: PeerClient,
    /// How long to wait for the response to a request that carries entries or a part of a snapshot.
    pub(crate) data_timeout: Duration,
    pub(crate) election_min: Duration,
    /// The size of the chunks of a snapshot, in bytes.
    pub(crate) chunk_size: usize,
    /// Cancelled when openraft has stopped. It would otherwise hold the network until its last requests time out.
    pub(crate) stopped: CancellationToken,
    /// Keeps the task tracker waiting until openraft has released the network.
    pub(crate) _token: TaskTrackerToken,
}

/// Sends openraft's requests to one node.
#[derive(Clone, Debug)]
pub(crate) struct RaftPeer {
    id: NodeId,
    /// The address in the Raft membership, for a node that is not in the view yet.
    configured_addr: Option<Addr>,
    network: NetworkFactory,
}

type Rpc<T> = Result<T, RPCError<TypeConfig>>;
/// A follower's answer to entries or a heartbeat. The outer error means that there is no valid answer, and the inner
/// one that the follower has rejected the request.
type Appended = Rpc<AppendResult<TypeConfig>>;

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> RaftPeer {
        let configured_addr = node.addr.parse().ok();
        RaftPeer { id: NodeId(target), configured_addr, network: self.clone() }
    }
}

impl RaftPeer {
    /// Returns the node's address in the view. If it is not in the view yet, returns the one in the Raft membership.
    fn addr(&self) -> Option<Addr> {
        self.network.peers.addr_of(self.id).or_else(|| self.configured_addr.clone())
    }

    /// Sends a request to the node. Fails at once when openraft stops.
    async fn call(&self, request: Request, timeout: Duration) -> Result<Response, CallError> {
        let peers = &self.network.peers;
        let addr = self.addr().ok_or(CallError::UnknownAddr)?;
        tokio::select! {
            biased;
            () = self.network.stopped.cancelled() => Err(RequestError::Broken.into()),
            response = peers.call(self.id, &addr, request, timeout) => response,
        }
    }

    /// Sends log entries to the node, or a heartbeat if there are none. A response that cannot belong to the request is
    /// an error.
    async fn append(&self, rpc: AppendEntriesRequest<TypeConfig>, option: &RPCOption) -> Appended {
        let prev = rpc.prev_log_id;
        let last = last_of(&rpc);
        let own_vote = rpc.vote;

        // A late heartbeat is useless, but entries may take longer on a slow link.
        let is_heartbeat = rpc.entries.is_empty();
        let timeout = if is_heartbeat {
            option.hard_ttl()
        } else {
            self.network.data_timeout
        };
        let answer = self.call(Request::Append(rpc), timeout).await.map_err(rpc_error)?;
        let Response::Append(mut response) = answer else {
            return Err(rpc_error(CallError::Unexpected));
        };

        // After founders were started from older files, the vote in a rejection may be one that Raft holds to be
        // impossible, such as that of a second leader in this term. openraft gets one that makes it step down.
        if let AppendEntriesResponse::HigherVote(higher) = &mut response {
            *higher = answered_vote::of_rejection(&own_vote, *higher, self.id.0);
        }
        response
            .for_openraft(prev, last)
            .ok_or_else(|| rpc_error(CallError::Unexpected))
    }

    /// Sends a `Vote` or `PreVote` request to the node.
    async fn request_vote(
        &self,
        request: Request,
        timeout: Duration,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        match self.call(request, timeout).await.map_err(rpc_error)? {
            Response::Vote(response) => Ok(response),
            _ => Err(rpc_error(CallError::Unexpected)),
        }
    }

    /// Returns whether this node's log lacks something that the other node must keep. It lacks nothing of a node that
    /// answers without a log to compare.
    async fn lacks_entries_of_peer(&self, timeout: Duration) -> Result<bool, CallError> {
        let peers = &self.network.peers;
        let addr = self.addr().ok_or(CallError::UnknownAddr)?;

        let asking = peers.summary_of(self.id, &addr, timeout);
        let Some(answer) = self.network.stopped.run_until_cancelled(asking).await else {
            return Err(RequestError::Broken.into());
        };
        let Some(theirs) = answer? else {
            return Ok(false);
        };

        let own = peers.store.summary().map_err(|error| CallError::Refused(error.to_string()))?;
        Ok(!own.covers(&theirs.log))
    }

    /// Sends a snapshot chunk by chunk. Returns when the node has installed it, or answers that it knows a later vote.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, CallError> {
        let meta = snapshot.meta;
        let mut unsent: Bytes = snapshot.snapshot;
        let total = unsent.len() as u64;
        loop {
            let offset = total - unsent.len() as u64;
            let data = unsent.split_to(unsent.len().min(self.network.chunk_size));
            let chunk = SnapshotChunk { vote, meta: meta.clone(), total, offset, data };

            match self.call(Request::Snapshot(chunk), self.network.data_timeout).await? {
                Response::NextChunk if !unsent.is_empty() => {}
                Response::SnapshotInstalled(response) => {
                    // The node may name a later vote for this node, from an election that this node has forgotten.
                    // openraft must not adopt that.
                    let answered = answered_vote::of_voter(&vote, response.vote, self.id.0);
                    return Ok(SnapshotResponse::new(answered));
                }
                _ => return Err(CallError::Unexpected),
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for RaftPeer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Appended {
        self.append(rpc, &option).await
    }

    /// Pipelines the requests, so that the round-trip time does not limit throughput.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Appended>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let peer = self.clone();
        let calls = input.map(move |rpc| {
            let peer = peer.clone();
            let option = option.clone();
            let last = last_of(&rpc);
            async move { (last, peer.append(rpc, &option).await) }
        });
        let pipeline: Pin<Box<dyn Stream<Item = _> + Send>> =
            Box::pin(calls.buffered(MAX_IN_FLIGHT));

        // A failure or a partial success is the last response, because the requests behind it expect entries that the
        // follower lacks. Dropping the pipeline cancels them.
        let responses = stream::unfold(Some(pipeline), |remaining| async {
            let mut pipeline = remaining?;
            let (last, response) = pipeline.next().await?;
            let is_complete = matches!(&response, Ok(Ok(upto)) if *upto == last);
            let remaining = if is_complete { Some(pipeline) } else { None };
            Some((response, remaining))
        });
        Box::pin(async move { Ok(Box::pin(responses) as BoxStream<'s, _>) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        // The voter fsyncs its vote before it answers, which can take longer than openraft's own timeout.
        self.request_vote(Request::Vote(rpc.into()), DISK_TIMEOUT).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        // No election may begin while this node fsyncs a vote, or just after: the last one may be undecided.
        if self.network.peers.store.election_hold().is_active(self.network.election_min) {
            return Err(rpc_error(CallError::Refused("this node has only just voted".into())));
        }

        // After founders were started from older files, a single node with later terms must not depose a majority that
        // has gone on without it. So a pre-vote counts only if this node's log has all that the voter must keep, which
        // takes a second request (rule `raft-divergence`).
        let voting = self.request_vote(Request::PreVote(rpc.into()), option.soft_ttl());
        let comparing = self.lacks_entries_of_peer(option.soft_ttl());
        let (voted, compared) = join(voting, comparing).await;

        // A refusal is passed on even if the comparison has failed, because it may tell of a later term.
        let mut response = voted?;
        if response.vote_granted {
            let lacks_entries = compared.map_err(rpc_error)?;
            response.vote_granted = !lacks_entries;
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot) => Ok(sent.map_err(rpc_error)?),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let request = Request::TransferLeader(req);
        match self.call(request, option.soft_ttl()).await.map_err(rpc_error)? {
            Response::TransferLeader(response) => Ok(response),
            _ => Err(rpc_error(CallError::Unexpected)),
        }
    }
}

/// The id of the last entry that the follower has once it accepts the request.
fn last_of(rpc: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id)
}

/// Converts an error for openraft: to [`NetworkError`] after a timeout or a broken connection, and otherwise to
/// [`Unreachable`]. openraft backs off after one `Unreachable`, or after many consecutive `NetworkError`s.
fn rpc_error(error: CallError) -> RPCError<TypeConfig> {
    match &error {
        CallError::Request(RequestError::TimedOut | RequestError::Broken) => {
            NetworkError::new(&error).into()
        }
        _ => Unreachable::new(&error).into(),
    }
}
