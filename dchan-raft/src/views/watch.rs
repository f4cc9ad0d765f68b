//! The watcher's side of view distribution: choosing a source, subscribing to it, and catching up.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use dchan_core::{Addr, Links, NodeId, Version};
use futures::{StreamExt, stream::FuturesUnordered};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::{sync::watch::Receiver, time::timeout};

use super::update;
use crate::{
    network::{CallError, Request, Response, ViewRequest, ViewUpdate},
    state::Shared,
    telemetry::targets,
};

/// How long a new node gets its updates from the leader before it switches to a follower. A short-lived process that
/// only sends a few messages has exited by then, and never needs a second connection.
const LEADER_SOURCE_DURATION: Duration = Duration::from_secs(2);

/// How often a watcher polls for missed changes, in addition to receiving pushed ones.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// How long this node's view may lag behind a version that the leader has reported.
const MAX_VIEW_LAG: Duration = Duration::from_millis(250);

/// The number of times that each node has failed to serve the view since the last success.
type Failures = BTreeMap<NodeId, usize>;

/// Keeps this node's view up to date as long as the node does not get it from Raft.
pub(crate) async fn watch(shared: Arc<Shared>) {
    tokio::select! {
        biased;
        () = catch_up(&shared) => {}
        () = follow(&shared) => {}
        () = log_caught_up(&shared) => {}
        () = record_voters(&shared) => {}
    }
}

/// Handles a [`Request::ViewChanged`]. The response is [`Response::Done`] if this node does not follow the node `from`.
pub(crate) fn on_changed(shared: &Shared, from: NodeId, changed: &ViewUpdate) -> Response {
    let watching = &shared.state.watching;
    if *watching.source.lock() != Some(from) || changed.whole.is_some() {
        return Response::Done;
    }
    if !update::apply(shared, changed, None) {
        watching.missed.notify_one();
    }
    Response::Watching(shared.view().version)
}

/// Fetches the voters from the last known leader, because this node's source may not know of a change yet.
pub(crate) async fn fetch_voters(shared: &Shared) {
    let Some(leader) = shared.state.leader_hint.lock().leader() else {
        return;
    };
    if let Err(error) = fetch(shared, &leader, Version(0), false).await {
        tracing::debug!(target: targets::VIEWS, peer = %leader.0, %error, "no voters from the leader");
    }
}

/// Fetches the view from any founder that has one, whether or not there is a leader. Retries until that succeeds.
pub(crate) async fn fetch_view(shared: &Shared) {
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    let fetch_from = async |addr: Addr| {
        let found = shared.peers.requests.identify(&addr, shared.config.times.request).await?;
        fetch(shared, &(found.id, addr), Version(1), false).await
    };
    while shared.view().version == Version(0) {
        // All are asked, because those that have lost their directories answer too, and have no view.
        let asked: FuturesUnordered<_> = shared.contacts().into_iter().map(fetch_from).collect();
        if !asked.any(|fetched| std::future::ready(fetched.is_ok())).await {
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }
}

/// Fetches this node's own changes from the leader as soon as they are committed, because the caller is waiting for
/// them.
async fn catch_up(shared: &Shared) {
    let watching = &shared.state.watching;
    let mut committed = watching.committed.subscribe();
    let mut backoff = shared.backoff(shared.config.times.election_min);
    let mut failed = Failures::default();
    loop {
        let until = *committed.borrow_and_update();
        if shared.view().version >= until {
            if committed.changed().await.is_err() {
                return;
            }
            backoff = shared.backoff(shared.config.times.election_min);
            failed.clear();
            continue;
        }
        // The leader has the change, but may run release 0.2 or earlier, which does not serve views.
        let leader = shared.state.leader_hint.lock().leader().or_else(|| shared.leader());
        let leader = leader.filter(|(id, _)| !failed.contains_key(id));
        let source = leader.or_else(|| choose_source(shared, &failed));
        let is_first = watching.source.lock().is_none();
        let fetched = match &source {
            Some(source) => fetch(shared, source, until, is_first).await,
            None => Err(CallError::NoLeader),
        };
        if let Err(error) = fetched {
            source.iter().for_each(|(id, _)| *failed.entry(*id).or_default() += 1);
            tracing::debug!(target: targets::VIEWS, %error, "a change is committed, and not in the view yet");
            let mut view = shared.peers.view.subscribe();
            // Another node may push the change before the next attempt.
            let _ = timeout(backoff.next_wait(), view.wait_for(|view| view.version >= until)).await;
        }
    }
}

/// Keeps this node subscribed to a node that has the log, preferably a follower.
async fn follow(shared: &Shared) {
    let watching = &shared.state.watching;
    let mut named = watching.named.subscribe();
    let mut view = shared.peers.view.subscribe();
    // An error means that the membership has ended.
    let _ = view.wait_for(|view| view.version > Version(0)).await;
    let (mut pause, mut failed) = (LEADER_SOURCE_DURATION, Failures::default());
    // The voters that now run release 0.2 or earlier. If all of them do, this node must run Raft to get the view.
    let mut old = BTreeSet::new();
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    loop {
        let has_failed = tokio::select! {
                    biased;
                    () = shared.timers.sleep(pause) => false,
                    () = watching.missed.notified() => false,
                    () = lags(shared, &mut named) => true,
                    () = loses_source(shared) => {
        watching.is_in_doubt.store(true, Relaxed);
        true
        }
                };
        // A subscription fails only once. Otherwise its node would stay behind a dead one that fails as often.
        if has_failed && failed.is_empty() {
            failed.extend(watching.source.lock().map(|source| (source, 1)));
        }
        let Some(source) = choose_source(shared, &failed) else {
            continue;
        };
        match fetch(shared, &source, Version(0), true).await {
            Ok(()) => {
                pause = RESYNC_INTERVAL;
                failed.clear();
                old.clear();
                backoff = shared.backoff(shared.config.times.backoff_max);
            }
            Err(error) => {
                tracing::debug!(target: targets::VIEWS, peer = %source.0, %error, "no view from this node");
                pause = backoff.next_wait();
                *failed.entry(source.0).or_default() += 1;
                if is_old(shared, &source).await {
                    old.insert(source.0);
                }
                let voters = watching.voters();
                if !voters.is_empty() && voters.iter().all(|(id, _)| old.contains(id)) {
                    watching.needs_raft.notify_one();
                }
            }
        }
    }
}

/// Waits until the source goes silent or is restarted, which ends the subscription. A lag would show that only at the
/// next renewal of the lease. It does not return for a source that is silent already.
async fn loses_source(shared: &Shared) {
    let source = *shared.state.watching.source.lock();
    let heard = |links: &Links| links.get(&source?).filter(|link| link.alive).map(|link| link.boot);
    let mut links = shared.links.clone();
    let process = links.wait_for(|links| heard(links).is_some()).await.map(|links| heard(&links));
    if let Ok(process) = process
        && links.wait_for(|links| heard(links) != process).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

/// Returns whether a node responds like release 0.2 or earlier, which does not serve views.
async fn is_old(shared: &Shared, (id, addr): &(NodeId, Addr)) -> bool {
    let status = shared.peers.status_of(*id, addr, shared.config.times.request).await;
    matches!(status, Ok((_, false)))
}

/// Waits until this node's view has lagged for too long behind a version that the leader has reported.
async fn lags(shared: &Shared, named: &mut Receiver<Version>) {
    let mut view = shared.peers.view.subscribe();
    loop {
        let version = *named.borrow_and_update();
        let is_late = timeout(MAX_VIEW_LAG, view.wait_for(|view| view.version >= version))
            .await
            .is_err();
        if is_late {
            return;
        }
        if named.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Chooses the voter to subscribe to. Prefers the voter with the fewest failures, then a follower over the leader, and
/// then the current source or a node that is already connected.
fn choose_source(shared: &Shared, failed: &Failures) -> Option<(NodeId, Addr)> {
    let (leader, source) = (shared.view().leader, *shared.state.watching.source.lock());
    let links = shared.links.borrow().clone();
    // All voters that this node knows may have been replaced while it was cut off.
    let answering = shared.state.leader_hint.lock().leader();
    let (watching, mut rng) = (&shared.state.watching, shared.state.rng.lock());
    let others = watching.voters().into_iter().filter(|(id, _)| *id != shared.me.id);
    // No voters are known before the first view.
    others.chain(answering).chain(watching.offer().cloned()).min_by_key(|(id, _)| {
        let is_linked = links.get(id).is_some_and(|link| link.alive);
        let failed = failed.get(id).copied().unwrap_or(0);
        (failed, Some(*id) == leader, Some(*id) != source, !is_linked, rng.u64(..))
    })
}

/// Requests the changes since this node's view, or the complete view, until this node has the version `until`. If
/// `follows` is true, also subscribes to later changes.
async fn fetch(
    shared: &Shared,
    (id, addr): &(NodeId, Addr),
    until: Version,
    follows: bool,
) -> Result<(), CallError> {
    let source = &shared.state.watching.source;
    // Set the source before the request, because the next pushed change may arrive before the response.
    let before = if follows { source.lock().replace(*id) } else { None };
    let fetched = fetch_parts(shared, id, addr, until, follows).await;
    if follows && fetched.is_err() {
        *source.lock() = before;
    }
    fetched
}

/// Makes the requests of [`fetch`].
async fn fetch_parts(
    shared: &Shared,
    id: &NodeId,
    addr: &Addr,
    until: Version,
    follows: bool,
) -> Result<(), CallError> {
    let (mut part, mut whole) = (None, Vec::new());
    loop {
        let known = shared.view().version;
        let is_in_doubt = shared.state.watching.is_in_doubt.load(Relaxed);
        let since = (known > Version(0) && !is_in_doubt).then_some(known);
        let request = ViewRequest { since, until, part, follows };
        let response =
            shared
                .peers
                .call(*id, addr, Request::View(request), shared.config.times.request);
        let Response::View(update) = response.await? else {
            return Err(CallError::Unexpected);
        };
        let complete = match &update.whole {
            None => None,
            Some(new) => {
                if part.map(|(version, _)| version) != Some(update.after) {
                    whole.clear();
                }
                let fits = new.total <= shared.config.limits.snapshot as u64
                    && new.offset == whole.len() as u64
                    && !new.data.is_empty();
                if !fits {
                    return Err(CallError::Unexpected);
                }
                whole.extend_from_slice(&new.data);
                if (whole.len() as u64) < new.total {
                    part = Some((update.after, whole.len() as u64));
                    continue;
                }
                part = None;
                Some(std::mem::take(&mut whole))
            }
        };
        let is_applied = update::apply(shared, &update, complete.as_deref());
        if !is_applied || (shared.view().version < until && shared.view().version == known) {
            return Err(CallError::Unexpected);
        }
        if shared.view().version >= until {
            return Ok(());
        }
    }
}

/// Stores the voters' addresses and the epoch whenever the voters change, because the configured founders may be gone
/// or outdated after a restart.
async fn record_voters(shared: &Shared) {
    let mut known = shared.state.watching.subscribe_voters();
    // The voters that an earlier process stored are kept until this process knows some.
    while known.changed().await.is_ok() {
        let voters = known.borrow_and_update().1.clone();
        let addrs = voters.into_iter().map(|(_, addr)| addr).collect();
        if let Err(error) = shared.store.record_voters(addrs).await {
            tracing::warn!(target: targets::VIEWS, %error, "cannot record the founders: after a restart this node looks for those of its settings");
        }
        if let Err(error) = shared.store.record_epoch(shared.peers.epoch()).await {
            tracing::warn!(target: targets::VIEWS, %error, "cannot record the epoch: after a restart this node has to learn it again");
        }
    }
    std::future::pending().await
}

/// Waits until Raft is running on this node and has caught up with the view.
async fn log_caught_up(shared: &Shared) {
    let mut metrics = shared.raft.wait().await.metrics();
    while shared.store.history().lock().version() < shared.view().version {
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
