//! Keeps the node registered in the membership view: registers it, renews its lease, and registers it again if the
//! leader removed it.
//!
//! A node *registers* to get its entry in the view. A node that runs Raft also *joins*, so that the leader replicates
//! the log to it. A *watcher* runs no Raft, and only registers. The response to each renewal of the lease shows what is
//! needed.
//!
//! An entry in the view names one process of a node, by a `ProcessInstance`: the *boot* id is new at each start, and
//! the *incarnation* is a counter in the data directory, which rises at each start and whenever a removed node
//! registers again.
//!
//! `times.lease` is the interval between two renewals of a lease, and `times.removal_after` is how long a lease lasts.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use dchan_core::{Change, Incarnation, NodeEntry, RequestError};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::{
    leader_client::{call_leader, propose, renew_through_founder},
    leadership::QuorumLossReporter,
    network::{CallError, LeaseStatus, ProcessInstance, Request, Response},
    state::{Shared, raise_version},
    telemetry::LogBackoff,
};

/// The factor by which a watcher's lease renewal interval is longer, because there may be hundreds of watchers. It must
/// be less than two: after two intervals, another node at the same address may replace the watcher.
const WATCHER_RENEWAL_FACTOR: f64 = 1.9;

/// How long a founder may lack a vote before a warning is logged. A founder that has lost its directory gets its vote
/// back automatically.
const NO_VOTE_WARNING_DELAY: Duration = Duration::from_secs(8);

/// How often a process that has yielded to another one with its identity dials the founders.
const SUPERSEDED_DIAL_INTERVAL: Duration = Duration::from_secs(3);

/// The next step, given the leader's response to a lease renewal.
#[derive(Debug, PartialEq, Eq)]
enum Action {
    /// The node is registered: renew the lease when it is due.
    Wait,
    /// The leader does not replicate to this node, or uses an old address: ask it to.
    Join,
    /// The leader replicates to this node, which only watches: ask it to stop.
    StopReplication,
    /// The view does not have this process: register it.
    Register,
    /// The view has another process with this node's id, in the same or a later incarnation: give up.
    GiveUp,
    /// Like `GiveUp`, but that process has this one's address, and so has ended. This node was started from older files.
    /// It has the incarnation of that process.
    Restart(Incarnation),
    /// The leader's view is older than that of this node: ask again.
    Retry,
}

/// Keeps this node registered until it leaves. Gives up and stops Raft on this node if another process with its
/// identity has registered, in the same or a later incarnation.
pub(super) async fn run(shared: Arc<Shared>) {
    tokio::select! {
        biased;
        () = shared.tasks.leaving.cancelled() => {}
        () = async {
            keep_registered(&shared).await;
            keep_dialling(&shared).await;
        } => {}
    }
}

/// Registers this node, renews its lease when it is due, and joins or registers again if the leader's response calls
/// for it. Returns only after [`Action::GiveUp`] or [`Action::Restart`], which end openraft on this node.
async fn keep_registered(shared: &Shared) {
    let new_backoff = || shared.backoff(shared.config.times.backoff_max);
    let mut backoff = new_backoff();
    let mut quorum_loss = QuorumLossReporter::default();
    // Whether this process has ever been in the view. It stays set if the leader removes the node.
    let mut has_registered = false;
    let mut no_vote_warnings = LogBackoff::new(NO_VOTE_WARNING_DELAY);
    loop {
        let action = renew_lease(shared).await;
        match &action {
            // Any action means that a leader with a quorum has responded, even if this node cannot carry it out.
            Ok(_) => {
                quorum_loss.reset();
                shared.start_status.on_leader_answer();
            }
            Err(error) => {
                tracing::debug!(%error, "the lease is not renewed");
                quorum_loss.report_if_due(shared).await;
            }
        }

        // Only `Wait` confirms that nothing is left to do. The effect of any other action shows in the response to the
        // next renewal.
        let is_confirmed = matches!(action, Ok(Action::Wait));
        let has_succeeded = match action {
            Ok(Action::Wait) => {
                has_registered = true;
                true
            }
            Ok(Action::Join) => join(shared).await,
            Ok(Action::StopReplication) => stop_replication(shared).await,
            Ok(Action::Register) => {
                let is_done = register(shared, has_registered).await;
                has_registered |= is_done;
                is_done
            }
            Ok(Action::GiveUp) => return give_up(shared, has_registered).await,
            Ok(Action::Restart(registered)) => {
                // Each start raises the incarnation by one, so the next start is accepted.
                if let Err(error) = shared.store.dir().skip_to(registered) {
                    tracing::error!(%error, "the next start may be refused too");
                }
                shared.state.has_raft_failed.store(true, Relaxed);
                return give_up(shared, false).await;
            }
            Ok(Action::Retry) | Err(_) => false,
        };
        if has_succeeded {
            backoff = new_backoff();
        }

        // Until the leader has confirmed the registration, this node asks again after a short pause.
        if is_confirmed {
            if shared.is_founder() && !shared.votes() {
                warn_of_missing_vote(shared, &mut no_vote_warnings);
            }
            wait_for_renewal(shared).await;
        } else {
            let has_new_leader = shared.pause_until_new_leader(backoff.next_wait()).await;
            if has_new_leader {
                // The new leader may need a moment more for its quorum, so the next pauses are short again.
                backoff = new_backoff();
            }
        }
    }
}

/// Warns, if a line is due, that this node has no vote although its settings name it as a founder.
fn warn_of_missing_vote(shared: &Shared, no_vote_warnings: &mut LogBackoff) {
    if no_vote_warnings.due().is_some() {
        let addr = &shared.me.addr;
        let voters = shared.voter_addrs();
        tracing::warn!(
            ?voters,
            "this node is named as a founder, and has no vote. `dchan founders add {addr}` gives it one, and `dchan \
             founders replace OLD {addr}` that of a founder that is gone"
        );
    }
}

/// Renews this node's lease with the leader, and returns the next step.
async fn renew_lease(shared: &Shared) -> Result<Action, CallError> {
    let instance = shared.instance();
    let version_before = shared.view().version;
    let status = match request_renewal(shared, instance).await {
        Ok(status) => status,
        Err(error) => {
            // A view that stays ahead of the leader's for the duration of a lease is a fault (see below). Without a
            // response there is nothing to compare, so that time starts again: otherwise one old response followed by
            // an outage would raise the fault.
            shared.set_ahead(false);
            return Err(error);
        }
    };

    // If a watcher's view stays ahead of the leader's, the founders were started from older files. A node that runs
    // Raft detects that by its log instead (see `divergence`).
    shared.set_ahead(shared.watches() && status.version < version_before);
    if let Some(fault) = shared.ahead_fault()
        && shared.telemetry().log_limit.pass("ahead").is_some()
    {
        tracing::error!("{fault}");
    }

    // This node's cluster has a leader, so no other cluster has taken the place of its founders.
    shared.telemetry().record_leader_response();
    *shared.state.other_cluster_at.lock() = None;

    // A watcher whose view does not reach this version soon looks for another node to get the view from.
    raise_version(&shared.state.watching.leader_version, status.version);

    let addr = if shared.watches() {
        None
    } else {
        Some(shared.me.addr.as_str())
    };
    Ok(decide(&status, instance, addr, shared.view().version.0))
}

/// Asks the leader to renew the lease. If the leader is slow to answer or cannot be reached, a node in the view also
/// asks another founder to pass the request on (a hedged request).
async fn request_renewal(
    shared: &Shared,
    instance: ProcessInstance,
) -> Result<LeaseStatus, CallError> {
    let is_listed = shared
        .view()
        .nodes
        .get(&shared.me.id)
        .is_some_and(|entry| entry.boot == instance.boot);

    let hedge = async {
        // Almost half of a watcher's lease may have passed already, and the detour must fit into the rest.
        let times = &shared.config.times;
        sleep((times.request / 2).min(times.removal_after / 4)).await;
        renew_through_founder(shared).await
    };
    let response = tokio::select! {
        biased;
        response = call_leader(shared, Request::RenewLease(instance)) => response,
        Some(status) = hedge, if is_listed => return Ok(status),
    };

    match response {
        Ok(Response::Lease(status)) => Ok(status),
        Ok(_) => Err(CallError::NoLeader),
        // The leader cannot be dialled, so the request may have failed before the hedge was due.
        Err(error @ CallError::Request(RequestError::Unreachable { .. })) if is_listed => {
            let forwarded =
                timeout(shared.config.times.request / 2, renew_through_founder(shared)).await;
            forwarded.ok().flatten().ok_or(error)
        }
        Err(error) => Err(error),
    }
}

/// Decides from the leader's response whether this process must join at `addr`, register, or give up because another
/// process has its identity. `addr` is `None` for a watcher, to which the leader must not replicate. `seen` is the
/// version of this node's view: the process does not register while the leader's view is older.
fn decide(
    status: &LeaseStatus,
    instance: ProcessInstance,
    addr: Option<&str>,
    seen: u64,
) -> Action {
    // If both processes kept registering, they would evict each other forever.
    if let Some(registered) = status.registered
        && registered.boot != instance.boot
        && registered.incarnation >= instance.incarnation
    {
        let has_this_addr = addr.is_some() && status.replication_addr.as_deref() == addr;
        return if has_this_addr {
            Action::Restart(registered.incarnation)
        } else {
            Action::GiveUp
        };
    }

    let runs_raft = addr.is_some();
    let is_replicated = status.replication_addr.is_some();
    if is_replicated && !runs_raft {
        return Action::StopReplication;
    }
    if runs_raft && !is_replicated {
        return Action::Join;
    }

    if status.registered != Some(instance) {
        let is_leader_behind = status.version.0 < seen;
        return if is_leader_behind {
            Action::Retry
        } else {
            Action::Register
        };
    }

    // An old replication address is corrected last, as replication prefers the address in the view.
    if status.replication_addr.as_deref() != addr {
        return Action::Join;
    }
    Action::Wait
}

/// Asks the leader to replicate the log to this node at its current address. Returns whether the leader has confirmed
/// that: if not, it may still happen.
async fn join(shared: &Shared) -> bool {
    let addr = shared.me.addr.clone();
    let response = call_leader(shared, Request::Join { addr }).await;
    matches!(response, Ok(Response::Done))
}

/// Asks the leader to stop replicating the log to this node, which is a former learner. Returns whether the leader has
/// confirmed that.
async fn stop_replication(shared: &Shared) -> bool {
    let response = call_leader(shared, Request::Leave).await;
    matches!(response, Ok(Response::Done))
}

/// Registers this process in the view, unless openraft has failed. Returns whether a leader confirmed the registration
/// in time; if not, it may still be committed. If the process was registered before, the leader has removed it, so its
/// incarnation is incremented first.
async fn register(shared: &Shared, has_registered: bool) -> bool {
    // Without openraft, this node's view is stale, so it must not return once it has been removed.
    if shared.state.raft_fault.get().is_some() {
        return false;
    }

    if has_registered {
        let is_raised = raise_incarnation(shared);
        if !is_raised {
            return false;
        }
    }

    let me = &shared.me;
    let entry = NodeEntry {
        addr: me.addr.clone(),
        boot: me.boot,
        incarnation: shared.instance().incarnation,
        tags: shared.tags(),
    };
    let change = vec![Change::Node { id: me.id, entry }];

    // Do not wait for this node's view, which may get the change much later, from a snapshot. The lease must be renewed
    // in the meantime.
    let committed = timeout(shared.config.times.request * 4, propose(shared, change)).await;
    matches!(committed, Ok(Ok(_)))
}

/// Raises the incarnation on disk, and returns whether that succeeded. If not, the node reports a fault until a later
/// call succeeds.
fn raise_incarnation(shared: &Shared) -> bool {
    match shared.store.dir().raise() {
        Ok(incarnation) => {
            shared.telemetry().set_registration_fault(None);
            tracing::warn!(%incarnation, "this node was removed from the cluster, and registers again");
            true
        }
        Err(error) => {
            if let Some(held) = shared.telemetry().log_limit.pass("raise") {
                let suppressed = held.lines();
                tracing::error!(%error, suppressed, "this node was removed from the cluster, and cannot register again");
            }

            let fault = format!("cannot register again: {error}");
            shared.telemetry().set_registration_fault(Some(fault));
            false
        }
    }
}

/// Stops openraft on this node permanently, because another process has its identity and two voters must not share one
/// vote.
async fn give_up(shared: &Shared, is_displaced: bool) {
    // A process that has displaced this one runs beside it. Otherwise the other process was there first, and may have
    // ended long ago.
    let causes = if is_displaced {
        ":"
    } else {
        ". If that process has ended, this node was started from older files: repeat its start. If it still runs,"
    };
    let reason = format!(
        "a later process of node {} has registered{causes} was its data directory copied? Give each node an empty \
         directory of its own, but keep `queues` and `queue-copies` if they hold jobs that no other node has",
        shared.me.id
    );
    tracing::error!(reason, "this node is removed from the cluster, and has no vote");

    shared.state.superseded.send_replace(Some(reason.clone()));
    // An error means that openraft has failed before, for another reason.
    let _ = shared.state.raft_fault.set(reason);

    if let Some(raft) = shared.raft.get()
        && raft.shutdown().await.is_err()
    {
        tracing::error!("Raft did not stop in good order");
    }
}

/// Keeps dialling the founders after this process has given up. They refuse it in favour of the other process, and list
/// each refused process in their status reports. That is how the operator learns that this one still runs.
async fn keep_dialling(shared: &Shared) {
    let times = &shared.config.times;
    loop {
        let founders = shared.known_founders();
        let dials = founders.iter().map(|addr| shared.peers.requests.identify(addr, times.request));
        let _refused = join_all(dials).await;
        shared.timers.sleep(SUPERSEDED_DIAL_INTERVAL).await;
    }
}

/// Waits until the lease is due for renewal, or the view shows that this node was removed.
async fn wait_for_renewal(shared: &Shared) {
    let mut view = shared.peers.view.subscribe();
    let id = shared.me.id;
    let removed = async {
        // The view of this node may not have its registration yet.
        drop(view.wait_for(|view| view.nodes.contains_key(&id)).await);
        drop(view.wait_for(|view| !view.nodes.contains_key(&id)).await);
    };

    let factor = if shared.watches() { WATCHER_RENEWAL_FACTOR } else { 1.0 };
    let interval = shared.config.times.lease.mul_f64(factor);
    // The jitter only shortens the interval, by up to a quarter, because the leader relies on its upper bound.
    let jitter = 0.75 + shared.state.rng.lock().f64() / 4.0;
    let due = interval.mul_f64(jitter);

    tokio::select! {
        biased;
        () = removed => {}
        () = shared.timers.sleep(due) => {}
    }
}

#[cfg(test)]
mod tests {
    use dchan_core::{Boot, Version};

    use super::*;

    const ME: ProcessInstance = ProcessInstance { boot: Boot(1), incarnation: Incarnation(5) };

    /// The action of the process `ME` at the address a:1, if the leader has this process and replicates to this
    /// address.
    fn action(registered: Option<(u64, u64)>, replication_addr: Option<&str>) -> Action {
        let registered = registered.map(|(boot, incarnation)| ProcessInstance {
            boot: Boot(boot),
            incarnation: Incarnation(incarnation),
        });
        let replication_addr = replication_addr.map(Into::into);
        let status = LeaseStatus { version: Version(7), registered, replication_addr };
        decide(&status, ME, Some("a:1"), 7)
    }

    #[test]
    fn each_status_has_its_action() {
        assert_eq!(action(Some((1, 5)), Some("a:1")), Action::Wait);
        assert_eq!(action(Some((1, 5)), Some("b:1")), Action::Join, "another address");
        assert_eq!(action(None, None), Action::Join);
        assert_eq!(action(None, Some("a:1")), Action::Register);
        assert_eq!(action(Some((1, 4)), Some("a:1")), Action::Register, "an older incarnation");
        assert_eq!(action(Some((2, 4)), Some("a:1")), Action::Register, "an older process");
        assert_eq!(action(Some((2, 5)), Some("b:1")), Action::GiveUp, "a copied directory");
        assert_eq!(
            action(Some((2, 5)), Some("a:1")),
            Action::Restart(Incarnation(5)),
            "older files"
        );
        let replication_addr = Some("a:1".into());
        let old = LeaseStatus { version: Version(6), registered: None, replication_addr };
        assert_eq!(decide(&old, ME, Some("a:1"), 7), Action::Retry);
        let replicated = |replication_addr| LeaseStatus { replication_addr, ..old.clone() };
        let watcher = |addr: Option<&str>| decide(&replicated(addr.map(Into::into)), ME, None, 6);
        assert_eq!(watcher(Some("a:1")), Action::StopReplication, "a former learner");
        assert_eq!(watcher(None), Action::Register);
    }
}
