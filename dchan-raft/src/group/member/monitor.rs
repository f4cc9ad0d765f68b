//! The task of a running copy: it follows openraft's state, and leads whenever this member is elected.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
};

use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use tokio::{sync::watch, time::timeout};
use tracing::info;

use super::{duties, engine::Engine, leadership::Leadership, maintenance, running::Running};
use crate::{
    group::{
        disk::failure::Failure,
        status::Status,
        types::{Host, StoredMembership, TARGET, Vote},
    },
    types::comeback,
};

/// For how many election timeouts a follower names a leader that is silent.
const MAX_SILENT_ELECTIONS: u32 = 3;

/// Runs until the copy fails or is told to stop, and then closes it. Call this in a [scope](Engine::scope).
pub(super) async fn run(engine: Arc<Engine>, running: Arc<Running>) -> Option<Failure> {
    let (leading, disk) = (watch::Sender::new(None), &running.store.disk);
    let reason = tokio::select! {
        biased;
        () = running.stop.cancelled() => None,
        () = disk.stopped.cancelled() => None,
        reason = follow_raft(&engine, &running, &leading) => Some(reason),
        reason = lead_each_term(&engine, &running, leading.subscribe()) => Some(reason),
        never = allow_elections(&engine, &running) => match never {},
        never = maintenance::run(&running, &engine.timers) => match never {},
    };
    if let Some(term) = running.term.lock().take() {
        term.ended.cancel();
    }
    engine.update_status(|status| {
        status.leader = None;
        status.forget_copies();
    });
    let ended = running.raft.shutdown().await.err().map(|error| error.to_string());
    let log = running.store.log.clone();
    if let Err(error) = disk.run(move || log.sync_mark()).await {
        disk.fail(&error);
    }
    disk.close().await;
    disk.failure().or(reason.or(ended).map(Failure::Transient))
}

/// Publishes the leader, and tells `leading` the vote with which this member leads. Returns why openraft has ended.
async fn follow_raft(
    engine: &Engine,
    running: &Running,
    leading: &watch::Sender<Option<Vote>>,
) -> String {
    let mut metrics = running.raft.server_metrics();
    loop {
        let now = metrics.borrow_watched().clone();
        if let Some(owner) = other_owner(engine, running, &now.membership_config) {
            running.store.disk.stop(Failure::Foreign(owner.addr.clone()));
        }
        running.followers.set_members(now.membership_config.clone());
        let is_mine = now.vote.committed && now.vote.leader_id.voted_for == running.store.member;
        let vote = (now.state == ServerState::Leader && is_mine).then_some(now.vote);
        leading.send_if_modified(|leading| std::mem::replace(leading, vote) != vote);
        // openraft names the last leader until another one is elected, however long ago that one has failed.
        let is_heard =
            running.led_at.lock().elapsed() < engine.timing.election_max * MAX_SILENT_ELECTIONS;
        let leader = now.current_leader.filter(|_| is_mine || is_heard);
        let leader = leader.and_then(|leader| now.membership_config.get_node(&leader));
        engine.update_status(|status| status.leader = leader.map(|host| host.id()));
        let has_ended = tokio::select! {
            biased;
            changed = metrics.changed() => changed.is_err(),
            () = engine.timers.sleep(engine.timing.election_max) => false,
        };
        if has_ended {
            return match running.metrics(|now| now.running_state.clone()) {
                Err(error) => format!("Raft has failed: {error}"),
                Ok(()) => "Raft has panicked".into(),
            };
        }
    }
}

/// Returns the node that the copy belongs to, if that is another one. Two processes must not use one member's vote, and
/// the others never address the member here. A sole voter may move with its files.
fn other_owner<'a>(
    engine: &Engine,
    running: &Running,
    members: &'a StoredMembership,
) -> Option<&'a Host> {
    let me = running.store.member;
    let owner = members.get_node(&me)?;
    (owner.id() != engine.node.id() && !members.voter_ids().eq([me])).then_some(owner)
}

async fn allow_elections(engine: &Engine, running: &Running) -> Infallible {
    engine.timers.sleep_until(running.quiet_until).await;
    running.allow_elections(!engine.is_leaving());
    let store = &running.store;
    comeback::run(&running.raft, store.member, store.log.vote(), || !engine.is_leaving()).await;
    std::future::pending().await
}

/// Does the leader's duties during each of this member's terms. Returns if the copy must be opened again.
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
        let term = begin_term(engine, running, vote);
        let deposed = async { leading.wait_for(|now| *now != Some(vote)).await.is_ok() };
        tokio::pin!(deposed);
        let is_deposed = tokio::select! {
            biased;
            _ = &mut deposed => true,
            () = term.ended.cancelled() => false,
            never = duties::run(engine, running, &term) => match never {},
        };
        term.ended.cancel();
        running.term.lock().take();
        engine.update_status(Status::forget_copies);
        info!(target: TARGET, term = term.term(), "this node no longer leads the replicated queues");
        if let Some(successor) = term.successor.get().filter(|_| !is_deposed)
            && let Err(error) = running.raft.trigger().transfer_leader(*successor).await
        {
            return format!("Raft has failed: {error}");
        }
        // openraft has no other way to end a term that no successor ends.
        if !is_deposed && timeout(engine.timing.election_max * 8, deposed).await.is_err() {
            return "no other member has taken over the leadership".into();
        }
    }
}

fn begin_term(engine: &Engine, running: &Running, vote: Vote) -> Arc<Leadership> {
    engine.clock.lead();
    let term = Arc::new(Leadership {
        raft: running.raft.clone(),
        vote,
        group: running.store.group,
        addr: engine.node.addr().clone(),
        timing: engine.timing,
        timers: engine.timers.clone(),
        clock: engine.clock.clone(),
        followers: running.followers.clone(),
        turn: tokio::sync::Mutex::new(()),
        notice: watch::Sender::new(false),
        successor: OnceLock::new(),
        ended: running.store.disk.stopped.child_token(),
    });
    *running.term.lock() = Some(term.clone());
    info!(target: TARGET, term = term.term(), "this node leads the replicated queues");
    term
}
