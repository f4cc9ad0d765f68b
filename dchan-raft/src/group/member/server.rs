//! Answers the requests of other members.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use dchan_core::internal::environment::{Step, observe};
use tokio::time::Instant;
use tracing::debug;

use super::{
    engine::{Engine, Order},
    running::Running,
};
use crate::{
    group::{
        disk::failure::{Failure, damaged},
        network::{
            messages::{self, Append, Request, Response, Rpc, SERVICES},
            validate::CONTRADICTION,
        },
        store::raft_storage::{Snapshot, SnapshotData},
        types::{GroupId, MemberId, TARGET, batch_of, size_of_entry},
    },
    types::{answered_vote, wire::AppendEntriesResponse},
};

/// The response to a request, or the reason why it is refused.
type Answer = Result<Response, String>;

/// Offers the group's services until the node closes.
pub(crate) fn serve(engine: &Arc<Engine>) {
    for service in SERVICES {
        let member = Arc::downgrade(engine);
        let handler = move |bytes: Bytes| Box::pin(answer_bytes(member.clone(), bytes));
        if let Err(error) = engine.node.serve_nodes_to_the_end(service, handler) {
            debug!(target: TARGET, %error, service, "a service is not offered");
        }
    }
}

async fn answer_bytes(engine: Weak<Engine>, bytes: Bytes) -> Bytes {
    let answer = match (engine.upgrade(), messages::decode(&bytes)) {
        (Some(engine), Some(request)) => answer(&engine, request).await,
        (Some(_), None) => Err("it does not know the format of the request".into()),
        (None, _) => Err("the node has stopped".into()),
    };
    // The caller reports an empty answer as one that is not valid.
    messages::encode(&answer.unwrap_or_else(Response::Refused)).unwrap_or_default()
}

pub(super) async fn answer(engine: &Engine, request: Request) -> Answer {
    let order = match request {
        Request::Survey => return Ok(Response::Report(engine.report())),
        Request::Bind(bind) => Order::Bind(bind),
        Request::Invite(group) => Order::Invite(group),
        Request::Dismiss { group, since } => Order::Dismiss { group, since },
        Request::Member { group, member, rpc } => {
            let running = find(engine, group, member).await?;
            if let Err(violation) = running.own().check(&rpc) {
                if violation == CONTRADICTION {
                    running.store.disk.stop(Failure::Diverged);
                }
                return Err(format!("the request has {violation}"));
            }
            return engine.scope(answer_rpc(engine, &running, rpc)).await;
        }
    };
    engine.order(order).await.map(Response::Report)
}

/// Returns the copy that a request is for. A first voter creates its copy when it is first addressed.
async fn find(engine: &Engine, group: GroupId, member: MemberId) -> Result<Arc<Running>, String> {
    if engine.running().is_none() && engine.report.lock().member == member {
        engine.order(Order::Adopt { group, member }).await?;
    }
    let is_it =
        |running: &Arc<Running>| (running.store.group, running.store.member) == (group, member);
    engine
        .running()
        .filter(is_it)
        .ok_or_else(|| "this member does not run there".into())
}

async fn answer_rpc(engine: &Engine, running: &Running, rpc: Rpc) -> Answer {
    let Running { raft, receiver, store, .. } = running;
    if matches!(rpc, Rpc::Append(_) | Rpc::Offer { .. } | Rpc::Part { .. }) {
        *running.led_at.lock() = Instant::now();
    }
    let own_vote = || running.metrics(|now| now.vote);
    match rpc {
        Rpc::Begin => Ok(Response::Done),
        Rpc::Append(request) => append(engine, running, request).await,
        Rpc::Vote(request) | Rpc::PreVote(request)
            if !request.leadership_transfer && Instant::now() < running.quiet_until =>
        {
            Err("it has only just started".into())
        }
        Rpc::PreVote(_) if store.log.election_hold.is_active(engine.timing.election_min) => {
            Err("it has only just voted".into())
        }
        Rpc::Vote(request) => {
            let response = raft.vote(request.for_openraft(own_vote())).await.map_err(text)?;
            if response.vote_granted {
                observe(|| Step::Voted {
                    member: store.member,
                    term: response.vote.leader_id.term,
                });
            }
            Ok(Response::Voted(response))
        }
        Rpc::PreVote(request) => raft
            .pre_vote(request.for_openraft(own_vote()))
            .await
            .map(Response::Voted)
            .map_err(text),
        Rpc::Transfer(request) => raft
            .handle_transfer_leader(request)
            .await
            .map(Response::Transferred)
            .map_err(text),
        Rpc::Reverted => {
            store
                .disk
                .fail(&damaged("the log lacks entries that it has had, as an older copy would"));
            Ok(Response::Done)
        }
        Rpc::Summary => Ok(Response::Summary(store.summary())),
        Rpc::Diverged => {
            store.disk.stop(Failure::Diverged);
            Ok(Response::Done)
        }
        Rpc::Offer { transfer, vote, header, size } => match store.log.vote() {
            Some(own) if own > vote => Ok(Response::Installed(own)),
            _ => Ok(match receiver.begin(transfer, vote, header, size).await.map_err(text)? {
                true => Response::Done,
                false => Response::Full(engine.condition(&store.disk)),
            }),
        },
        Rpc::Part { transfer, number, part } => receiver
            .add(transfer, number, part)
            .await
            .map(|()| Response::Done)
            .map_err(text),
        Rpc::Install { transfer, parts } => install(running, transfer, parts).await,
    }
}

async fn append(engine: &Engine, running: &Running, append: Append) -> Answer {
    let disk = &running.store.disk;
    if !has_room_for(running, &append) {
        return Ok(Response::Full(engine.condition(disk)));
    }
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
    let response = running.raft.append_entries(request).await.map_err(text)?.into();
    if !matches!(response, AppendEntriesResponse::HigherVote(_)) && running.term.lock().is_none() {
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

/// Returns whether entries leave room for votes. If the others can commit them alone, payloads must also leave room
/// for a checkpoint and a compaction, or the member could never free any space.
fn has_room_for(running: &Running, append: &Append) -> bool {
    let (disk, entries) = (&running.store.disk, &append.request.entries);
    let size = entries.iter().map(size_of_entry).sum::<usize>() as u64;
    let has_payloads = entries.iter().filter_map(batch_of).any(|batch| !batch.payloads.is_empty());
    let kept = match append.may_refuse && has_payloads {
        true => disk.checkpoint_size() + disk.segment,
        false => disk.last_reserve() / 2,
    };
    entries.is_empty() || disk.free() >= size + kept
}

async fn install(running: &Running, transfer: u64, parts: u64) -> Answer {
    let (vote, received) = running.receiver.finish(transfer, parts).await.map_err(text)?;
    let header = &received.checkpoint.header;
    running
        .own()
        .check_snapshot(&vote, header)
        .map_err(|what| format!("the snapshot has {what}"))?;
    let snapshot =
        Snapshot { meta: header.snapshot_meta(), snapshot: SnapshotData::Received(received) };
    let response = running.raft.install_full_snapshot(vote, snapshot).await.map_err(text)?;
    Ok(Response::Installed(response.vote))
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
