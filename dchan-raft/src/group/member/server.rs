//! Answers the requests of other members. Requests to the node become orders for the supervisor. Requests to one member
//! are validated, and passed to its running replica.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use dchan_core::internal::environment::{Step, observe};
use openraft::raft::VoteResponse;
use tokio::time::Instant;
use tracing::debug;

use super::{
    engine::{Engine, Order},
    receiver::OfferOutcome,
    running::Running,
    succession::{self, Refusal},
};
use crate::{
    group::{
        disk::failure::{Failure, damaged},
        network::{
            messages::{self, Append, Request, Response, Rpc, SERVICES},
            validate::CONTRADICTION,
        },
        store::raft_storage::{Snapshot, SnapshotData},
        types::{GroupId, MemberId, TypeConfig, Vote, batch_of, size_of_entry},
    },
    types::{
        answered_vote,
        wire::{AppendEntriesResponse, VoteRequest},
    },
};

/// Why a member that stands by its leader refuses a request for a vote.
const LOYAL: &str = "it has lately heard from a leader, or has only just started";

/// The response to a request, or the reason why it is refused.
type Answer = Result<Response, String>;

/// Offers the group's services until the node closes.
pub(crate) fn serve(engine: &Arc<Engine>) {
    for service in SERVICES {
        // The node owns the handler, and the engine has a handle to the node, so a strong reference would be a cycle.
        let weak_engine = Arc::downgrade(engine);
        let handler = move |bytes: Bytes| Box::pin(answer_bytes(weak_engine.clone(), bytes));
        if let Err(error) = engine.node.serve_nodes_to_the_end(service, handler) {
            debug!(%error, ?service, "a service is not offered");
        }
    }
}

/// Decodes a request, and encodes the response to it.
async fn answer_bytes(engine: Weak<Engine>, bytes: Bytes) -> Bytes {
    let answer = match (engine.upgrade(), messages::decode(&bytes)) {
        (Some(engine), Some(request)) => answer(&engine, request).await,
        (Some(_), None) => Err("it does not know the format of the request".into()),
        (None, _) => Err("the node has stopped".into()),
    };

    let response = answer.unwrap_or_else(Response::Refused);
    // A response that cannot be encoded is sent as no bytes, which the caller reports as an answer that is not valid.
    messages::encode(&response).unwrap_or_default()
}

/// Answers a request of another node, or of this node during a birth.
pub(super) async fn answer(engine: &Engine, request: Request) -> Answer {
    let order = match request {
        Request::Survey => return Ok(Response::Report(engine.report())),
        Request::Member { group, member, rpc } => {
            let running = find_or_create_replica(engine, group, member).await?;
            validate(&running, &rpc)?;
            return engine.scope(answer_rpc(engine, &running, rpc)).await;
        }
        Request::Bind(bind) => Order::Bind(bind),
        Request::Invite(group) => Order::Invite(group),
        Request::Dismiss { group, since } => Order::Dismiss { group, since },
    };
    engine.order(order).await.map(Response::Report)
}

/// Returns the replica that a request is for.
async fn find_or_create_replica(
    engine: &Engine,
    group: GroupId,
    member: MemberId,
) -> Result<Arc<Running>, String> {
    // A first voter creates its replica when it is first addressed. Until then, its report has the id of that replica.
    if engine.running().is_none() && engine.report.lock().member == member {
        engine.order(Order::Adopt { group, member }).await?;
    }

    match engine.running() {
        Some(running) if running.store.group == group && running.store.member == member => {
            Ok(running)
        }
        _ => Err("this member does not run there".into()),
    }
}

/// Refuses a request that openraft must not get. Also stops the replica if it has *diverged*: a current leader contradicts
/// an entry that is committed here, because its majority was started from older files.
fn validate(running: &Running, rpc: &Rpc) -> Result<(), String> {
    let Err(violation) = running.local_state().check(rpc) else {
        return Ok(());
    };
    if violation == CONTRADICTION {
        running.store.disk.stop(Failure::Diverged);
    }
    Err(format!("the request has {violation}"))
}

/// Answers a valid request for the running replica. Call this in a [scope](Engine::scope).
async fn answer_rpc(engine: &Engine, running: &Running, rpc: Rpc) -> Answer {
    let Running { raft, receiver, store, loyalty, .. } = running;
    if let Some(leader) = current_leader_of(running, &rpc) {
        let link = succession::link_to(engine, running, leader.leader_id.voted_for);
        loyalty.on_heard(leader, link.map(|link| link.boot));
    }

    match rpc {
        // The replica exists by now, which is all that this request is for.
        Rpc::Begin => Ok(Response::Done),
        Rpc::Append(request) => append(engine, running, request).await,
        Rpc::Lease { vote, millis } => {
            loyalty.on_announced(vote, Duration::from_millis(millis.into()));
            Ok(Response::Done)
        }
        Rpc::Vote(request) if is_loyal(engine, running, &request) => Err(LOYAL.into()),
        Rpc::Vote(request) => {
            let is_transfer = request.leadership_transfer;
            let own_vote = running.metrics(|metrics| metrics.vote);
            let response = raft.vote(request.for_openraft(own_vote)).await.map_err(refusal)?;
            if response.vote_granted {
                // A request of the leader may have overtaken this one on its way to openraft.
                if !is_transfer && loyalty.is_bound() {
                    return Err(LOYAL.into());
                }

                loyalty.on_voted();
                observe(|| Step::Voted {
                    member: store.member,
                    term: response.vote.leader_id.term,
                });
            }
            Ok(Response::Voted(response))
        }
        Rpc::PreVote(request) => {
            let candidate = request.vote.leader_id.voted_for;
            let response = pre_vote(engine, running, request).await;
            if !response.as_ref().is_ok_and(|response| response.vote_granted) {
                running
                    .last_refusal
                    .send_replace(Some(Refusal { candidate, at: Instant::now() }));
            }
            response.map(Response::Voted)
        }
        Rpc::Transfer(request) => {
            let response = raft.handle_transfer_leader(request).await.map_err(refusal)?;
            Ok(Response::Transferred(response))
        }
        // The leader has found that this log lacks entries which it has acknowledged. The replica stops as damaged.
        Rpc::Reverted => {
            let error = damaged("the log lacks entries that it has had, as an older copy would");
            store.disk.fail(&error);
            Ok(Response::Done)
        }
        Rpc::Summary => Ok(Response::Summary(store.summary())),
        Rpc::Diverged => {
            store.disk.stop(Failure::Diverged);
            Ok(Response::Done)
        }
        Rpc::Offer { transfer, vote, header, size } => {
            // A deposed leader learns of the later vote before it sends any part. `Installed` with a later vote than
            // the leader's is a rejection.
            if let Some(stored) = store.log.vote()
                && stored > vote
            {
                return Ok(Response::Installed(stored));
            }
            match receiver.begin(transfer, vote, header, size).await.map_err(refusal)? {
                OfferOutcome::Accepted => Ok(Response::Done),
                OfferOutcome::NoSpace => Ok(Response::Full(engine.condition(&store.disk))),
            }
        }
        Rpc::Part { transfer, number, part } => {
            receiver.add(transfer, number, part).await.map_err(refusal)?;
            Ok(Response::Done)
        }
        Rpc::Install { transfer, parts } => install(running, transfer, parts).await,
    }
}

/// Returns whether this member stands by its leader against a candidate.
fn is_loyal(engine: &Engine, running: &Running, request: &VoteRequest<TypeConfig>) -> bool {
    // Nothing prevents an election that the leader has asked for.
    !request.leadership_transfer
        && (running.loyalty.is_bound() || succession::is_patient(engine, running))
}

async fn pre_vote(
    engine: &Engine,
    running: &Running,
    request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, String> {
    if is_loyal(engine, running, &request) {
        return Err(LOYAL.into());
    }

    // The hold lasts while openraft waits for a write, such as that of a vote, and for a moment after it. On a slow
    // disk, the next election would otherwise begin before the last one is decided.
    if running.store.log.election_hold.is_active(engine.timing.election_min) {
        return Err("it has only just voted".into());
    }

    let own_vote = running.metrics(|metrics| metrics.vote);
    running.raft.pre_vote(request.for_openraft(own_vote)).await.map_err(refusal)
}

/// Returns the vote of the leader that has sent a request which openraft may accept. A deposed leader gets no lease, as
/// it could otherwise prevent elections for as long as the answers do not reach it.
fn current_leader_of(running: &Running, rpc: &Rpc) -> Option<Vote> {
    let vote = match rpc {
        Rpc::Append(append) => append.request.vote,
        Rpc::Offer { vote, .. } => *vote,
        _ => return None,
    };
    let stored_term = running.store.log.vote().map_or(0, |stored| stored.leader_id.term);
    (vote.leader_id.term >= stored_term).then_some(vote)
}

/// Passes entries or a heartbeat to openraft, and takes over what the leader sends along with them.
async fn append(engine: &Engine, running: &Running, append: Append) -> Answer {
    let disk = &running.store.disk;
    if !has_space_for(running, &append) {
        return Ok(Response::Full(engine.condition(disk)));
    }

    // A second leader of the same term is rejected with a vote of the next term, which makes it step down. Only
    // founders that were started from older files can elect one.
    let Append { time, needed_from, request, .. } = append;
    let stored = running.store.log.vote();
    if let Some(higher) =
        answered_vote::for_second_leader(stored, &request.vote, running.store.member)
    {
        let response = AppendEntriesResponse::HigherVote(higher);
        return Ok(Response::Appended(response, engine.condition(disk)));
    }

    let arrived = Instant::now();
    let last = request.entries.last().map(|entry| entry.log_id);
    let response: AppendEntriesResponse<_> =
        running.raft.append_entries(request).await.map_err(refusal)?.into();

    let is_leader_accepted = !matches!(response, AppendEntriesResponse::HigherVote(_));
    if is_leader_accepted && !running.leads() {
        // The leader's clock has gone on while the entries were stored.
        engine.clock.follow(time + arrived.elapsed().as_micros() as u64);
        running.followers.set_needed_from(needed_from);
    }

    if let (AppendEntriesResponse::Success, Some(last)) = (&response, last) {
        observe(|| Step::Stored {
            member: running.store.member,
            entry: (last.leader_id.term, last.index),
        });
    }
    Ok(Response::Appended(response, engine.condition(disk)))
}

/// Returns whether the disk has space for the entries of a request.
fn has_space_for(running: &Running, append: &Append) -> bool {
    let entries = &append.request.entries;
    if entries.is_empty() {
        return true;
    }

    let disk = &running.store.disk;
    let size = entries.iter().map(size_of_entry).sum::<usize>() as u64;
    let has_payloads = entries.iter().filter_map(batch_of).any(|batch| !batch.payloads.is_empty());
    let must_stay_free = if append.may_refuse && has_payloads {
        // The others can commit these entries alone. So the payloads must leave space for a checkpoint and a
        // compaction, without which this member could never free any space.
        disk.next_checkpoint_size() + disk.segment_size
    } else {
        // Any other entries only have to leave space for votes.
        disk.last_reserve() / 2
    };
    disk.free() >= size + must_stay_free
}

/// Has openraft install a snapshot whose parts have all arrived.
async fn install(running: &Running, transfer: u64, parts: u64) -> Answer {
    let (vote, received) = running.receiver.finish(transfer, parts).await.map_err(refusal)?;

    // The offer was checked too, but this member's term and its last commit may have changed since.
    let header = &received.checkpoint.header;
    if let Err(violation) = running.local_state().check_snapshot(&vote, header) {
        return Err(format!("the snapshot has {violation}"));
    }

    let snapshot =
        Snapshot { meta: header.snapshot_meta(), snapshot: SnapshotData::Received(received) };
    let response = running.raft.install_full_snapshot(vote, snapshot).await.map_err(refusal)?;
    Ok(Response::Installed(response.vote))
}

/// Turns an error into the reason why a request is refused.
fn refusal(error: impl ToString) -> String {
    error.to_string()
}
