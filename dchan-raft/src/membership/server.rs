//! Handles requests from other nodes concurrently, within a limit that is weighted by their size.
//!
//! A `Question` is a request as the node delivers it: still encoded, and with a channel for the response. It decodes to
//! an `Envelope`, which has the request and the id of the sender's cluster.

use std::sync::Arc;

use bytes::Bytes;
use dchan_core::{NodeId, Question, Requests, internal::ADDRESS_CLAIM};
use futures::future::BoxFuture;
use openraft::{
    async_runtime::watch::WatchReceiver,
    raft::{AppendEntriesRequest, SnapshotResponse},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, timeout},
};

use super::divergence;
use crate::{
    leader_client, leadership,
    network::{
        Assembled, ClusterStatus, Envelope, Request, Response, SnapshotAssembly, SnapshotChunk,
        validate,
    },
    state::Shared,
    storage::{Raft, is_valid_snapshot},
    telemetry::Malformed,
    types::{
        InitialCluster, Snapshot, TypeConfig, answered_vote, encode, wire::AppendEntriesResponse,
    },
    views,
};

/// The bytes of a request that one permit of the concurrency limit stands for. This is about the size of a small
/// request's task.
const BYTES_PER_PERMIT: usize = 4096;

/// Handles requests until the queue is closed. Drops a request without a response if it is invalid, comes from another
/// cluster, or exceeds the concurrency limit.
pub(super) async fn run(shared: Arc<Shared>, mut questions: mpsc::Receiver<Question>) {
    // Half of the limit is reserved for Raft's own requests, so that other requests cannot crowd them out.
    let half = shared.config.limits.questions / 2 * permits_for(Requests::MAX) as usize;
    let for_raft = Arc::new(Semaphore::new(half));
    let for_others = Arc::new(Semaphore::new(half));

    while let Some(Question { from, body, reply }) = questions.recv().await {
        // This reserved sender id marks no request, but an address claim: a voter of another cluster has dialled this
        // node to say that one of its own founders belongs at this address.
        if from == ADDRESS_CLAIM {
            on_address_claim(&shared, &body);
            continue;
        }

        let Some(Envelope { cluster, request }) = decode_request(&shared, from, &body) else {
            continue;
        };

        // A candidate asks each voter for a summary of its log, and counts no pre-vote without it. So that request is
        // treated as one of Raft.
        let limit = if request.is_raft_rpc() || matches!(request, Request::Summary) {
            &for_raft
        } else {
            &for_others
        };
        let Ok(permit) = limit.clone().try_acquire_many_owned(permits_for(body.len())) else {
            shared.telemetry().report_refused_request();
            continue;
        };

        let own = shared.peers.cluster();
        let is_same_cluster = own.is_some() && cluster == own;
        if !is_same_cluster && !request.precedes_membership() {
            tracing::debug!(peer = %from, ?cluster, ?own, "a request of another cluster is dropped");
            continue;
        }

        let response = respond(shared.clone(), from, request, permit, reply);
        poll_then_spawn(&shared, Box::pin(response)).await;
    }
}

/// Decodes and validates a request of the node `from`. Reports it and returns `None` if it is malformed.
fn decode_request(shared: &Shared, from: NodeId, body: &[u8]) -> Option<Envelope> {
    let envelope = match Envelope::decode(body) {
        Ok(envelope) => envelope,
        Err(error) => {
            shared.telemetry().report_malformed(Malformed::Request, &error);
            return None;
        }
    };

    if let Err(reason) = validate::request(from, &envelope.request, shared.peers.term_limit(from)) {
        shared.telemetry().report_malformed(Malformed::Request, &reason);
        return None;
    }
    Some(envelope)
}

/// Returns the share of the concurrency limit that a request of `len` bytes uses. Weighting by size lets hundreds of
/// nodes join at once.
fn permits_for(len: usize) -> u32 {
    (len / BYTES_PER_PERMIT) as u32 + 1
}

/// Polls a response future once, and spawns a task if it is still pending. Requests thus reach openraft in the order of
/// their arrival, and a slow request does not delay the next.
async fn poll_then_spawn(shared: &Shared, mut response: BoxFuture<'static, ()>) {
    if futures::poll!(response.as_mut()).is_pending() {
        shared.spawn(response);
    }
}

/// Handles a request and sends the response, if there is one. Holds the concurrency permit until then.
async fn respond(
    shared: Arc<Shared>,
    from: NodeId,
    request: Request,
    permit: OwnedSemaphorePermit,
    reply: oneshot::Sender<Bytes>,
) {
    let response = if shared.peers.is_outdated(from, &request) {
        // The sender has missed a recovery, so openraft must not see its log (rule `founder-epochs`).
        Response::Recovered(shared.recovery_notice())
    } else {
        // A leader whose log contradicts this node's committed entries gets no response. If a majority follows that
        // leader, this call also makes the node erase its own log.
        let is_admitted = divergence::admit(&shared, from, &request);
        if !is_admitted {
            return;
        }
        let Some(response) = handle_request(&shared, from, request).await else {
            return;
        };
        response
    };

    match encode(&response) {
        // An error means that the sender no longer waits.
        Ok(bytes) => drop(reply.send(bytes)),
        Err(error) => {
            tracing::error!(%error, "a response cannot be encoded");
        }
    }
    drop(permit);
}

/// Returns the response to a request. Returns `None` for a Raft RPC while openraft is not running (during startup or
/// shutdown, or after a disk failure), for a pre-vote that must wait, and for an initial cluster that cannot be stored.
async fn handle_request(shared: &Shared, from: NodeId, request: Request) -> Option<Response> {
    // A node that has founded a second cluster refuses, so that no further node joins it.
    if matches!(request, Request::Status | Request::Profile | Request::Summary)
        && let Some(fault) = shared.state.address_claim.fault()
    {
        return Some(Response::Refused(fault));
    }

    match request {
        Request::Status => Some(Response::Status(cluster_status(shared))),
        Request::Profile => Some(Response::Profile(shared.profile())),
        Request::Summary => Some(match divergence::summary(shared) {
            Ok(summary) => Response::Summary(summary),
            Err(error) => Response::Refused(error.to_string()),
        }),
        Request::Recovered(notice) => {
            shared.peers.on_recovery_notice(&notice).await;
            Some(Response::Recovered(shared.recovery_notice()))
        }
        Request::Bootstrap(initial) => accept_initial_cluster(shared, initial).await,
        Request::Snapshot(chunk) => receive_snapshot(shared, from, chunk).await,
        Request::View(request) => Some(views::answer(shared, from, request)),
        Request::ForwardLease => Some(leader_client::forward_lease(shared, from).await),
        Request::RunRaft => Some(run_raft(shared, from).await),
        Request::ViewChanged(changed) => Some(views::on_changed(shared, from, &changed)),
        // No election may begin while this node fsyncs a vote, or just after (rule `raft-elections`).
        Request::PreVote(_)
            if shared.store.election_hold().is_active(shared.config.times.election_min) =>
        {
            None
        }
        Request::Append(rpc) => append(shared, rpc).await.map(Response::Append),
        Request::Vote(_) | Request::PreVote(_) | Request::TransferLeader(_) => {
            handle_raft_rpc(shared.running_raft()?, request).await
        }
        request => Some(leadership::handle_request(shared, from, request).await),
    }
}

/// Passes entries or a heartbeat to openraft. `None` if it does not run.
async fn append(
    shared: &Shared,
    rpc: AppendEntriesRequest<TypeConfig>,
) -> Option<AppendEntriesResponse<TypeConfig>> {
    let raft = shared.running_raft()?;

    // Founders that were started from older files can elect a second leader for a term. openraft must not get its
    // requests, and the response makes it step down (rule `raft-divergence`).
    if let Some(higher) =
        answered_vote::for_second_leader(shared.store.vote(), &rpc.vote, shared.me.id.0)
    {
        return Some(AppendEntriesResponse::HigherVote(higher));
    }

    let response = raft.append_entries(rpc).await.ok()?;
    Some(response.into())
}

/// Passes a request that another node's openraft has sent to openraft on this node. `None` if openraft has failed.
async fn handle_raft_rpc(raft: &Raft, request: Request) -> Option<Response> {
    let own_vote = || raft.metrics().borrow_watched().vote;
    match request {
        Request::Vote(rpc) => {
            raft.vote(rpc.for_openraft(own_vote())).await.ok().map(Response::Vote)
        }
        Request::PreVote(rpc) => {
            raft.pre_vote(rpc.for_openraft(own_vote())).await.ok().map(Response::Vote)
        }
        Request::TransferLeader(rpc) => {
            raft.handle_transfer_leader(rpc).await.ok().map(Response::TransferLeader)
        }
        _ => None,
    }
}

/// Reports a fault if this node has founded a cluster alone, and a voter of another cluster claims its address.
/// `claimant` is the address of that voter.
fn on_address_claim(shared: &Shared, claimant: &[u8]) {
    let is_alone = shared.config.founders == [shared.me.addr.clone()] && shared.voters().len() == 1;
    if !is_alone {
        return;
    }

    let claimant = String::from_utf8_lossy(claimant);
    if let Some(fault) = shared.state.address_claim.record(&claimant) {
        tracing::error!("{fault}");
    }
}

/// Returns the cluster that this node belongs to, according to its data directory. Nodes that are looking for a cluster
/// request this. A founder without a cluster returns its configured founders, so that the other node can compare the
/// lists.
fn cluster_status(shared: &Shared) -> ClusterStatus {
    let stored = shared.store.cluster();
    match stored.id {
        Some(cluster) => ClusterStatus::Joined { cluster, initial: stored.initial },
        None if shared.is_founder() => {
            ClusterStatus::NotJoined { founders: shared.config.founders.clone() }
        }
        None => ClusterStatus::NotJoined { founders: Vec::new() },
    }
}

/// Stores an initial cluster (the id and the first voters of a new cluster) that another founder proposes, unless this
/// node already has a cluster, and gives openraft time to start. Responds with the stored cluster, or with a refusal if
/// the founders do not match this node's settings and id. Returns `None` if the cluster cannot be stored, or if this
/// node has joined a cluster without storing its founders.
async fn accept_initial_cluster(shared: &Shared, initial: InitialCluster) -> Option<Response> {
    let has_same_founders = shared.config.founders.iter().eq(initial.founders.keys());
    let names_this_node = initial.founders.get(&shared.me.addr) == Some(&shared.me.id);
    if !has_same_founders || !names_this_node {
        if let Some(held) = shared.telemetry().log_limit.pass("founding") {
            let suppressed = held.lines();
            tracing::warn!(?initial, founders = ?shared.config.founders, suppressed, "founding refused: the lists of founders differ");
        }
        return Some(Response::Refused("the lists of founders differ".into()));
    }

    let stored = match shared.store.record_initial_cluster(initial).await {
        Ok(stored) => stored,
        Err(error) => {
            tracing::error!(%error, "the initial cluster cannot be stored");
            return None;
        }
    };
    // This wakes the node's start, which finds the stored cluster and goes on to start openraft.
    shared.state.initial_cluster_accepted.notify_one();

    // The proposer stands for election next, and openraft must have started here to grant its vote.
    let _ = timeout(shared.config.times.request / 2, shared.raft.wait()).await;
    stored.initial.map(Response::Accepted)
}

/// Starts Raft on this node at the request of a voter, and responds once it is running.
async fn run_raft(shared: &Shared, from: NodeId) -> Response {
    // This is no refusal, because this node may not know yet that the sender is a voter.
    if !shared.is_voter(from) {
        return Response::Retry;
    }

    // The leader may soon count on this vote, so the node must not return from a crash as a watcher.
    if let Err(error) = shared.store.record_promotion().await {
        return Response::Refused(format!(
            "{} cannot write to its data directory: {error}",
            shared.me.addr
        ));
    }

    if shared.watches() {
        // This wakes `start::start_raft_if_needed`.
        shared.state.watching.needs_raft.notify_one();
    }
    match timeout(shared.config.times.request / 2, shared.raft.wait()).await {
        Ok(_) => Response::Done,
        Err(_) => Response::Retry,
    }
}

/// Adds a chunk to the snapshot that the leader `from` sends, and installs the snapshot when it is complete and valid.
/// Ignores the chunk if this node knows a later vote. `None` if openraft does not run.
async fn receive_snapshot(shared: &Shared, from: NodeId, chunk: SnapshotChunk) -> Option<Response> {
    let raft = shared.running_raft()?;
    let known = raft.metrics().borrow_watched().vote;
    if chunk.vote < known {
        return Some(Response::SnapshotInstalled(SnapshotResponse::new(known)));
    }

    let assembled = {
        let mut slot = shared.state.incoming_snapshot.lock();
        let max_size = shared.config.limits.snapshot;
        SnapshotAssembly::add_chunk(&mut slot, from, chunk, max_size, Instant::now())
    };
    let (vote, snapshot) = match assembled {
        Assembled::Incomplete => return Some(Response::NextChunk),
        Assembled::Invalid(reason) => return Some(refuse_snapshot(shared, reason)),
        Assembled::Complete(vote, snapshot) => (vote, snapshot),
    };

    if let Some(reason) = snapshot_error(shared, raft, &snapshot).await {
        return Some(refuse_snapshot(shared, reason));
    }
    let installed = raft.install_full_snapshot(vote, snapshot).await.ok()?;
    Some(Response::SnapshotInstalled(installed))
}

/// Reports a malformed snapshot, and returns the response to it.
fn refuse_snapshot(shared: &Shared, reason: &str) -> Response {
    shared.telemetry().report_malformed(Malformed::Snapshot, &reason);
    Response::Refused(reason.into())
}

/// Returns why a snapshot must not be installed, or `None` if it is valid. An invalid snapshot would stop openraft
/// permanently.
async fn snapshot_error(shared: &Shared, raft: &Raft, snapshot: &Snapshot) -> Option<&'static str> {
    if !is_valid_snapshot(&snapshot.snapshot, shared.peers.cluster()) {
        return Some("a snapshot that is no view of this cluster");
    }

    let last = snapshot.meta.last_log_id;
    let contradicts = raft.with_raft_state(move |state| {
        let committed = state.local_committed().copied();
        // Log ids are ordered by their terms first. openraft ignores a snapshot that is not newer than the last
        // committed entry, but one that is newer must also reach beyond that entry's index.
        let is_newer = last > committed;
        is_newer && last.map(|last| last.index) <= committed.map(|last| last.index)
    });

    match contradicts.await {
        Ok(true) => Some("a snapshot that contradicts committed entries"),
        // An error means that openraft has ended already.
        Ok(false) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dchan_core::Membership;
    use openraft::vote::leader_id_std::CommittedLeaderId;

    use super::*;
    use crate::{
        cluster_tests::net::{Cluster, Node, RAW_SENDER, TIMEOUT, config},
        storage::ReplicatedState,
        types::{LogId, SnapshotMeta, StoredMembership, Vote, decode},
    };

    /// A heartbeat of a leader that is no founder.
    fn heartbeat(term: u64) -> AppendEntriesRequest<TypeConfig> {
        let vote = Vote::new_committed(term, RAW_SENDER.0);
        AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None }
    }

    /// Checks that there is a leader, or will be one soon.
    async fn assert_can_elect(nodes: &[Node]) {
        let changed = nodes[0].raft.apply(vec![nodes[0].receiver(1)]);
        timeout(TIMEOUT, changed).await.expect("there is a leader").unwrap();
    }

    /// Once the terms were exhausted, the founders could never elect a leader again.
    #[tokio::test(start_paused = true)]
    async fn a_node_without_a_vote_cannot_use_up_the_terms() {
        let cluster = Cluster::new(config(3));
        let mut nodes = cluster.start_founders().await;
        nodes.pop().unwrap().kill();
        for (term, is_accepted) in [
            ((1 << 62) - 1, false),
            ((1 << 61) - 1, true),
            ((1 << 61) + 999, true),
            ((1 << 62) - 1, false),
        ] {
            let request = Request::Append(heartbeat(term));
            let envelope = Envelope { cluster: nodes[0].view().cluster, request };
            let response = cluster.net.send_raw(&nodes[0], envelope.encode().unwrap().into()).await;
            assert_eq!(response.is_some(), is_accepted, "{term}");
            assert_can_elect(&nodes).await;
        }
        // Nodes that know a much lower term, or none, can still come back and join.
        cluster.start(3).await;
        cluster.start(4).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_ignores_the_last_term_if_a_node_without_a_vote_has_it() {
        let cluster = Cluster::new(config(3));
        let nodes = cluster.start_founders().await;
        let learner = cluster.start_learner(4).await;
        let shared = learner.raft.shared().unwrap();
        let raft = shared.raft.get().unwrap();
        let _ = shared.scope(raft.append_entries(heartbeat((1 << 62) - 1))).await.unwrap();
        // Meanwhile the leader sends heartbeats to that node.
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_can_elect(&nodes).await;
    }

    /// Such a snapshot would stop openraft permanently.
    #[tokio::test(start_paused = true)]
    async fn a_snapshot_that_contradicts_committed_entries_is_refused() {
        let cluster = Cluster::new(config(1));
        let node = cluster.start(1).await;
        node.raft.apply(vec![node.receiver(1)]).await.unwrap();
        let term = node.raft.status().term + 1;
        let initial = InitialCluster {
            cluster: node.view().cluster.unwrap(),
            founders: [(node.addr.clone(), node.id())].into(),
        };
        let data = encode(&ReplicatedState::new(initial.cluster)).unwrap();
        let first = Some(LogId { leader_id: CommittedLeaderId { term }, index: 0 });
        let members = openraft::Membership::from(initial.voters());
        let last_membership = StoredMembership::new(first, members);
        let chunk = SnapshotChunk {
            vote: Vote::new_committed(term, RAW_SENDER.0),
            meta: SnapshotMeta { last_log_id: first, last_membership },
            total: data.len() as u64,
            offset: 0,
            data,
        };
        let (cluster_id, request) = (Some(initial.cluster), Request::Snapshot(chunk));
        let body = Envelope { cluster: cluster_id, request }.encode().unwrap();
        let response = cluster.net.send_raw(&node, body.into()).await;
        let response = decode::<Response>(&response.expect("a response")).unwrap();
        assert!(matches!(response, Response::Refused(_)), "{response:?}");
        assert_eq!(node.raft.status().fault, None);
        node.raft.apply(vec![node.receiver(2)]).await.unwrap();
    }
}
