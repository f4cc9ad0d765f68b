//! The task of a running replica: it follows openraft's state, and leads whenever this member is elected.
//!
//! In openraft, a *vote* is a term together with a candidate, and it is *committed* once that candidate has won. A
//! member leads while its vote is committed and for itself.
//!
//! Any task can stop the replica through `Disk::stop` or `Disk::fail`, which store the reason and cancel `disk.stopped`.
//! `run` then closes the replica, and returns that reason to the supervisor.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
};

use dchan_core::internal::suspend;
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use tokio::{sync::watch, time::timeout};
use tracing::info;

use super::{
    duties, engine::Engine, leadership::Leadership, maintenance, running::Running, succession,
};
use crate::{
    group::{
        disk::failure::Failure,
        status::Status,
        types::{Host, MemberId, StoredMembership, Vote},
    },
    types::{handover, reelection},
};

/// For how many election timeouts a follower names a leader that is silent.
const MAX_SILENT_ELECTIONS: u32 = 3;

/// For how many election timeouts a member that has ended its term waits for its successor to catch up, and then for
/// another member to take over.
const MAX_HANDOVER_ELECTIONS: u32 = 8;

/// Runs until the replica fails or is told to stop, and then closes it. Returns the failure, if there is one. Call this in
/// a [scope](Engine::scope).
pub(super) async fn run(engine: Arc<Engine>, running: Arc<Running>) -> Option<Failure> {
    let disk = &running.store.disk;
    // The vote with which this member leads, while it does.
    let leading = watch::Sender::new(None);
    let stop_reason = tokio::select! {
        biased;
        () = running.stop.cancelled() => None,
        () = disk.stopped.cancelled() => None,
        reason = follow_raft(&engine, &running, &leading) => Some(reason),
        reason = lead_each_term(&engine, &running, leading.subscribe()) => Some(reason),
        never = allow_elections(&engine, &running) => match never {},
        never = maintenance::run(&running, &engine.timers) => match never {},
    };

    // The user learns first that this member does not lead, because closing the files can take long.
    if let Some(term) = running.term.lock().take() {
        term.ended.cancel();
    }
    engine.update_status(|status| {
        status.leader = None;
        status.forget_replicas();
    });

    let shutdown_error = running.raft.shutdown().await.err().map(|error| error.to_string());
    let log = running.store.log.clone();
    let synced = disk.run(move || log.sync_mark()).await;
    if let Err(error) = synced {
        disk.fail(&error);
    }
    disk.close().await;

    // A failure of the disk comes first, because only that tells whether the replica can be opened again.
    let other_failure = stop_reason.or(shutdown_error).map(Failure::Transient);
    disk.failure().or(other_failure)
}

/// Publishes the leader, and tells `leading` the vote with which this member leads. Returns why openraft has ended.
async fn follow_raft(
    engine: &Engine,
    running: &Running,
    leading: &watch::Sender<Option<Vote>>,
) -> String {
    let mut watched = running.raft.server_metrics();
    loop {
        let server = watched.borrow_watched().clone();
        let members = &server.membership_config;
        if let Some(owner) = other_owner(engine, running, members) {
            running.store.disk.stop(Failure::Foreign(owner.addr.clone()));
        }
        running.followers.set_members(members.clone());

        let is_elected =
            server.vote.committed && server.vote.leader_id.voted_for == running.store.member;
        let leads = is_elected && server.state == ServerState::Leader;
        let leading_vote = if leads { Some(server.vote) } else { None };
        leading.send_if_modified(|published| {
            let previous = std::mem::replace(published, leading_vote);
            previous != leading_vote
        });

        // openraft names the last leader until another one is elected, however long ago the last one has failed.
        let silence = running.loyalty.heard_at().elapsed();
        let is_leader_alive =
            is_elected || silence < engine.timing.election_max * MAX_SILENT_ELECTIONS;
        let leader = match server.current_leader {
            Some(leader) if is_leader_alive => members.get_node(&leader).map(Host::id),
            _ => None,
        };
        engine.update_status(|status| status.leader = leader);

        // A silent leader changes no metrics, so a timer wakes this loop too.
        let has_ended = tokio::select! {
            biased;
            changed = watched.changed() => changed.is_err(),
            () = engine.timers.sleep(engine.timing.election_max) => false,
        };
        if has_ended {
            return match running.metrics(|metrics| metrics.running_state.clone()) {
                Err(error) => format!("Raft has failed: {error}"),
                Ok(()) => "Raft has panicked".into(),
            };
        }
    }
}

/// Returns the node on which the configuration has this replica, if that is another node. The replica must not run here then:
/// two processes must not use one member's vote, and the other members would never address it on this node.
fn other_owner<'a>(
    engine: &Engine,
    running: &Running,
    members: &'a StoredMembership,
) -> Option<&'a Host> {
    let me = running.store.member;
    let owner = members.get_node(&me)?;
    if owner.id() == engine.node.id() {
        return None;
    }

    // A sole voter may move to another node with its files.
    let is_sole_voter = members.voter_ids().eq([me]);
    if is_sole_voter { None } else { Some(owner) }
}

/// Lets the member stand for election, once a lease that it may have granted before its restart has ended.
async fn allow_elections(engine: &Engine, running: &Running) -> Infallible {
    engine.timers.sleep_until(running.loyalty.lease_end()).await;
    running.allow_elections(!engine.is_leaving());

    let store = &running.store;
    // If this member has led before its restart, it asks for pre-votes more often for a while, which shortens the
    // election after all voters have restarted.
    let election_min = engine.timing.election_min;
    let may_stand = || !engine.is_leaving();
    reelection::run(&running.raft, store.member, store.log.vote(), election_min, may_stand).await;
    succession::run(engine, running).await
}

/// Does the leader's duties during each of this member's terms. Returns only if the replica must be opened again, with the
/// reason.
async fn lead_each_term(
    engine: &Engine,
    running: &Running,
    mut leading: watch::Receiver<Option<Vote>>,
) -> String {
    loop {
        let elected = leading.wait_for(Option::is_some).await.map(|vote| *vote);
        let Ok(Some(vote)) = elected else {
            return "Raft has stopped".into();
        };

        // A term ends in one of two ways: openraft stops leading, or this member ends the term by itself.
        let term = begin_term(engine, running, vote);
        let deposed = async { leading.wait_for(|current| *current != Some(vote)).await.is_ok() };
        tokio::pin!(deposed);
        let is_deposed = tokio::select! {
            biased;
            _ = &mut deposed => true,
            () = term.ended.cancelled() => false,
            never = duties::run(engine, running, &term) => match never {},
        };
        end_term(engine, running, &term);
        if is_deposed {
            continue;
        }

        // openraft still leads.
        if let Some(successor) = term.successor.get() {
            wait_for_successor(engine, running, *successor).await;
            let triggered = running.raft.trigger().transfer_leader(*successor).await;
            if let Err(error) = triggered {
                return format!("Raft has failed: {error}");
            }
        }

        // If no other member takes over, the only way to end openraft's term is to open the replica again.
        let taken_over =
            timeout(engine.timing.election_max * MAX_HANDOVER_ELECTIONS, deposed).await;
        if taken_over.is_err() {
            return "no other member has taken over the leadership".into();
        }
    }
}

/// Waits until the successor has this member's last entry. No entries follow that one, because the term has ended. A
/// successor that has failed meanwhile, or whose disk hangs, is given up.
async fn wait_for_successor(engine: &Engine, running: &Running, successor: MemberId) {
    let has_failed = async {
        while running.followers.answering(successor).is_some() {
            engine.timers.sleep(engine.timing.heartbeat).await;
        }
    };

    tokio::select! {
        biased;
        () = handover::wait_until_caught_up(&running.raft, successor) => {}
        () = has_failed => {}
        () = engine.timers.sleep(engine.timing.election_max * MAX_HANDOVER_ELECTIONS) => {}
    }
}

fn begin_term(engine: &Engine, running: &Running, vote: Vote) -> Arc<Leadership> {
    // From here on, this member's clock is the time of the group, and the followers take it over.
    engine.clock.lead();
    let term = Arc::new(Leadership {
        raft: running.raft.clone(),
        vote,
        predecessor: running.last_leader(),
        group: running.store.group,
        addr: engine.node.addr().clone(),
        timing: engine.timing,
        timers: engine.timers.clone(),
        clock: engine.clock.clone(),
        followers: running.followers.clone(),
        suspends: suspend::Detector::default(),
        write_lock: tokio::sync::Mutex::new(()),
        notice: watch::Sender::new(false),
        successor: OnceLock::new(),
        // A failure of the replica ends the term at once.
        ended: running.store.disk.stopped.child_token(),
    });

    *running.term.lock() = Some(term.clone());
    info!(term = term.term(), "this node leads the replicated queues");
    term
}

fn end_term(engine: &Engine, running: &Running, term: &Leadership) {
    term.ended.cancel();
    *running.term.lock() = None;
    engine.update_status(Status::forget_replicas);
    info!(term = term.term(), "this node no longer leads the replicated queues");
}
