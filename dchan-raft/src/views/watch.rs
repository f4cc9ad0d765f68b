//! The watcher's side of view distribution: choosing a source, subscribing to it, and catching up.
//!
//! A *watcher* runs no Raft. Its *source* is the node that pushes the changes of the view to it. A *fetch* asks a node
//! for what this node's view lacks, and can make that node the source. It gets either the changes since this node's
//! version, or the *whole* view.
//!
//! Two versions drive the fetches. `own_version` has this node's last committed change, and is fetched at once.
//! `leader_version` comes with each renewal of the lease: if the view does not reach it soon, the source counts as
//! failed.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use dchan_core::{Addr, Links, NodeId, Version};
use futures::{StreamExt, stream::FuturesUnordered};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::{sync::watch::Receiver, time::timeout};

use super::{pacer::max_batch_delay, update};
use crate::{
    network::{CallError, Request, Response, ViewPart, ViewRequest, ViewUpdate},
    state::Shared,
};

/// How long a new node gets its updates from the leader before it switches to a follower. A short-lived process that
/// only sends a few messages has exited by then, and never needs a second connection.
const LEADER_SOURCE_DURATION: Duration = Duration::from_secs(2);

/// How often a watcher polls for missed changes, in addition to receiving pushed ones.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// How long this node's view may lag behind a version that the leader has reported, beyond the time for which its
/// source may batch changes.
const MAX_VIEW_LAG: Duration = Duration::from_millis(250);

/// The version of a view before its first change. A fetch up to this version is content with any view.
const EMPTY_VIEW: Version = Version(0);

/// The number of times that each node has failed to serve the view since the last success.
type Failures = BTreeMap<NodeId, usize>;

/// Whether a fetch also makes the other node this node's source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FetchMode {
    Once,
    Subscribe,
}

/// Keeps this node's view up to date as long as the node does not get it from Raft.
pub(crate) async fn watch(shared: Arc<Shared>) {
    // While the membership runs, only `wait_until_log_caught_up` returns. That ends the other three.
    tokio::select! {
        biased;
        () = fetch_own_changes(&shared) => {}
        () = stay_subscribed(&shared) => {}
        () = wait_until_log_caught_up(&shared) => {}
        () = record_voters(&shared) => {}
    }
}

/// Handles a [`Request::ViewChanged`]. The response is [`Response::Done`] if the node `from` is not the source, which
/// ends the subscription there.
pub(crate) fn on_changed(shared: &Shared, from: NodeId, changed: &ViewUpdate) -> Response {
    let watching = &shared.state.watching;
    // A source pushes only changes. A whole view comes only in the response to a fetch.
    if *watching.source.lock() != Some(from) || changed.whole.is_some() {
        return Response::Done;
    }

    // `needs_whole_view` is set after the source was lost. It may have come back from older files, and its changes then
    // do not fit this node's view. Once the source has caught up with that view, `missed_changes` makes
    // `stay_subscribed` fetch a whole view that replaces it.
    let version = shared.view().version;
    if watching.needs_whole_view.load(Relaxed) && changed.version() >= version {
        watching.missed_changes.notify_one();
        return Response::Watching(version);
    }

    let is_applied = update::apply(shared, changed, None);
    if !is_applied {
        watching.missed_changes.notify_one();
    }
    Response::Watching(shared.view().version)
}

/// Fetches the voters from the last known leader, because this node's source may not know of a change yet.
pub(crate) async fn fetch_voters(shared: &Shared) {
    let Some(leader) = shared.state.leader_hint.lock().leader() else {
        return;
    };
    // Every update of the view names the voters, and applying it stores them.
    if let Err(error) = fetch(shared, &leader, EMPTY_VIEW, FetchMode::Once).await {
        tracing::debug!(peer = %leader.0, %error, "no voters from the leader");
    }
}

/// Fetches the view from any founder that has one, whether or not there is a leader. Retries until that succeeds.
pub(crate) async fn fetch_view(shared: &Shared) {
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    while shared.view().version == EMPTY_VIEW {
        // All founders are asked, because those that have lost their directories answer too, and have no view.
        let asked: FuturesUnordered<_> =
            shared.contacts().into_iter().map(|addr| fetch_view_at(shared, addr)).collect();
        let has_succeeded = asked.any(|fetched| std::future::ready(fetched.is_ok())).await;
        if !has_succeeded {
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }
}

/// Fetches the view from whichever node is at an address. Fails if the view of that node is empty.
async fn fetch_view_at(shared: &Shared, addr: Addr) -> Result<(), CallError> {
    let found = shared.peers.requests.identify(&addr, shared.config.times.request).await?;
    // Version 1 is the first that is not empty.
    fetch(shared, &(found.id, addr), Version(1), FetchMode::Once).await
}

/// Fetches this node's own changes from the leader as soon as they are committed, because the caller is waiting for
/// them.
async fn fetch_own_changes(shared: &Shared) {
    let watching = &shared.state.watching;
    let mut own_version = watching.own_version.subscribe();
    let mut backoff = shared.backoff(shared.config.times.election_min);
    let mut failures = Failures::default();
    loop {
        let until = *own_version.borrow_and_update();
        if shared.view().version >= until {
            // The view has all of this node's changes. Wait for the next one, and begin afresh with it.
            if own_version.changed().await.is_err() {
                return;
            }
            backoff = shared.backoff(shared.config.times.election_min);
            failures.clear();
            continue;
        }

        // The leader has the change, but may be gone or out of reach. So it is preferred only until it has failed.
        let leader = shared.state.leader_hint.lock().leader().or_else(|| shared.leader());
        let node = match leader {
            Some((id, addr)) if !failures.contains_key(&id) => Some((id, addr)),
            _ => choose_source(shared, &failures),
        };

        // A new node's first change is its registration, and the node that serves it becomes its source.
        let has_source = watching.source.lock().is_some();
        let mode = if has_source {
            FetchMode::Once
        } else {
            FetchMode::Subscribe
        };
        let fetched = match &node {
            Some(node) => fetch(shared, node, until, mode).await,
            None => Err(CallError::NoLeader),
        };

        if let Err(error) = fetched {
            if let Some((id, _)) = &node {
                *failures.entry(*id).or_default() += 1;
            }
            tracing::debug!(%error, "a change is committed, and not in the view yet");

            // Another node may push the change before the next attempt.
            let mut view = shared.peers.view.subscribe();
            let _ = timeout(backoff.next_wait(), view.wait_for(|view| view.version >= until)).await;
        }
    }
}

/// Keeps this node subscribed to a node that has the log, preferably a follower.
async fn stay_subscribed(shared: &Shared) {
    let watching = &shared.state.watching;
    let mut leader_version = watching.leader_version.subscribe();

    // The first view comes from `fetch_own_changes` or `fetch_view`. An error means that the membership has ended.
    let mut view = shared.peers.view.subscribe();
    let _ = view.wait_for(|view| view.version > EMPTY_VIEW).await;

    let mut pause = LEADER_SOURCE_DURATION;
    let mut failures = Failures::default();
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    loop {
        // Each of these events leads to a new subscription, which also fetches what the view lacks.
        let has_source_failed = tokio::select! {
            biased;
            () = shared.timers.sleep(pause) => false,
            () = watching.missed_changes.notified() => false,
            () = wait_for_lag(shared, &mut leader_version) => true,
            () = wait_for_source_loss(shared) => {
                watching.needs_whole_view.store(true, Relaxed);
                true
            }
        };

        // `choose_source` prefers the node with the fewest failures, and a subscription adds only one for its source.
        // If every further lag counted too, a source that has restarted would keep ranking behind a dead voter, which
        // fails just as often.
        if has_source_failed
            && failures.is_empty()
            && let Some(source) = *watching.source.lock()
        {
            failures.insert(source, 1);
        }

        let Some(source) = choose_source(shared, &failures) else {
            continue;
        };
        match fetch(shared, &source, EMPTY_VIEW, FetchMode::Subscribe).await {
            Ok(()) => {
                pause = RESYNC_INTERVAL;
                failures.clear();
                backoff = shared.backoff(shared.config.times.backoff_max);
            }
            Err(error) => {
                let id = source.0;
                tracing::debug!(peer = %id, %error, "no view from this node");
                pause = backoff.next_wait();
                *failures.entry(id).or_default() += 1;
            }
        }
    }
}

/// Waits until the source goes silent or is restarted, which ends the subscription. A lagging view would reveal that
/// only at the next renewal of the lease. Does not return for a source that is silent already.
async fn wait_for_source_loss(shared: &Shared) {
    let source = *shared.state.watching.source.lock();
    // The boot id of the source's process, while that process is connected.
    let live_boot = |links: &Links| {
        let link = links.get(&source?)?;
        link.alive.then_some(link.boot)
    };

    let mut links = shared.links.clone();
    let connected = links.wait_for(|links| live_boot(links).is_some());
    let boot = connected.await.map(|links| live_boot(&links));
    if let Ok(boot) = boot
        && links.wait_for(|links| live_boot(links) != boot).await.is_ok()
    {
        return;
    }

    // The links are no longer published, because the node has stopped.
    std::future::pending().await
}

/// Waits until this node's view has lagged for too long behind a version that the leader has reported.
async fn wait_for_lag(shared: &Shared, leader_version: &mut Receiver<Version>) {
    let mut view = shared.peers.view.subscribe();
    loop {
        let version = *leader_version.borrow_and_update();
        // All nodes may have the same source.
        let max_lag = MAX_VIEW_LAG + max_batch_delay(view.borrow().nodes.len());
        let caught_up = view.wait_for(|view| view.version >= version);
        let is_late = timeout(max_lag, caught_up).await.is_err();
        if is_late {
            return;
        }

        if leader_version.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Chooses the voter to subscribe to. Prefers the voter with the fewest failures, then a follower over the leader, and
/// then the current source or a node that is already connected.
fn choose_source(shared: &Shared, failures: &Failures) -> Option<(NodeId, Addr)> {
    let watching = &shared.state.watching;
    let leader = shared.view().leader;
    let source = *watching.source.lock();
    let links = shared.links.borrow().clone();

    // The leader that has last answered is a candidate too, because all voters that this node knows may have been
    // replaced while it was cut off. So is the founder that it has found at its start, because no voters are known
    // before the first view.
    let answering_leader = shared.state.leader_hint.lock().leader();
    let mut rng = shared.state.rng.lock();
    let other_voters = watching.voters().into_iter().filter(|(id, _)| *id != shared.me.id);
    let candidates = other_voters.chain(answering_leader).chain(watching.first_source().cloned());

    candidates.min_by_key(|(id, _)| {
        let failure_count = failures.get(id).copied().unwrap_or(0);
        let is_leader = Some(*id) == leader;
        let is_source = Some(*id) == source;
        let is_linked = links.get(id).is_some_and(|link| link.alive);
        // Chance decides between equal candidates, which spreads the watchers over the followers.
        (failure_count, is_leader, !is_source, !is_linked, rng.u64(..))
    })
}

/// Requests the changes since this node's view, or the complete view, until this node has the version `until`.
async fn fetch(
    shared: &Shared,
    (id, addr): &(NodeId, Addr),
    until: Version,
    mode: FetchMode,
) -> Result<(), CallError> {
    if mode == FetchMode::Once {
        return request_updates(shared, *id, addr, until, mode).await;
    }

    // Set the source before the request, because the next pushed change may arrive before the response.
    let source = &shared.state.watching.source;
    let previous = source.lock().replace(*id);
    let fetched = request_updates(shared, *id, addr, until, mode).await;
    if fetched.is_err() {
        *source.lock() = previous;
    }
    fetched
}

/// Makes the requests of [`fetch`]. It can take several, because the size of a response is limited.
async fn request_updates(
    shared: &Shared,
    id: NodeId,
    addr: &Addr,
    until: Version,
    mode: FetchMode,
) -> Result<(), CallError> {
    let follows = mode == FetchMode::Subscribe;
    let mut assembly = ViewAssembly::default();
    loop {
        let before = shared.view().version;
        let needs_whole_view = shared.state.watching.needs_whole_view.load(Relaxed);
        let since = if before == EMPTY_VIEW || needs_whole_view {
            None
        } else {
            Some(before)
        };

        let request =
            Request::View(ViewRequest { since, until, part: assembly.next_part, follows });
        let response = shared.peers.call(id, addr, request, shared.config.times.request).await?;
        let Response::View(update) = response else {
            return Err(CallError::Unexpected);
        };

        let mut whole = None;
        if let Some(part) = &update.whole {
            whole = assembly.add(update.after, part, shared.config.limits.snapshot)?;
            if whole.is_none() {
                continue;
            }
        }

        let is_applied = update::apply(shared, &update, whole.as_deref());
        if !is_applied {
            return Err(CallError::Unexpected);
        }

        let reached = shared.view().version;
        if reached >= until {
            return Ok(());
        }
        // A node that sends nothing new would keep this loop going for ever.
        if reached == before {
            return Err(CallError::Unexpected);
        }
    }
}

/// The parts of a whole view that have arrived so far.
#[derive(Default)]
struct ViewAssembly {
    /// The version of the view, and the offset of its next part. `None` unless a transfer is in progress.
    next_part: Option<(Version, u64)>,
    encoded: Vec<u8>,
}

impl ViewAssembly {
    /// Adds a part of the view with this version, and returns the encoded view once it is complete. Fails if the part
    /// is empty or not the next one, or if the view has more than `max_len` bytes.
    fn add(
        &mut self,
        version: Version,
        part: &ViewPart,
        max_len: usize,
    ) -> Result<Option<Vec<u8>>, CallError> {
        // The other node begins again with another version if it no longer has the requested one.
        let is_continued = self.next_part.is_some_and(|(requested, _)| requested == version);
        if !is_continued {
            self.encoded.clear();
        }

        let is_valid = part.total <= max_len as u64
            && part.offset == self.encoded.len() as u64
            && !part.data.is_empty();
        if !is_valid {
            return Err(CallError::Unexpected);
        }
        self.encoded.extend_from_slice(&part.data);

        let received = self.encoded.len() as u64;
        if received < part.total {
            self.next_part = Some((version, received));
            return Ok(None);
        }

        self.next_part = None;
        Ok(Some(std::mem::take(&mut self.encoded)))
    }
}

/// Stores the voters' addresses and the epoch whenever the voters change, because the configured founders may be gone
/// or outdated after a restart.
async fn record_voters(shared: &Shared) {
    let mut known = shared.state.watching.subscribe_voters();
    // The voters that an earlier process stored are kept until this process knows some.
    while known.changed().await.is_ok() {
        let voters = known.borrow_and_update().nodes.clone();
        let addrs = voters.into_iter().map(|(_, addr)| addr).collect();
        if let Err(error) = shared.store.record_voters(addrs).await {
            tracing::warn!(%error, "cannot record the founders: after a restart this node looks for those of its settings");
        }

        if let Err(error) = shared.store.record_epoch(shared.peers.epoch()).await {
            tracing::warn!(%error, "cannot record the epoch: after a restart this node has to learn it again");
        }
    }
    std::future::pending().await
}

/// Waits until Raft is running on this node and has caught up with the view.
async fn wait_until_log_caught_up(shared: &Shared) {
    let mut metrics = shared.raft.wait().await.metrics();
    while shared.store.history().lock().version() < shared.view().version {
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{sync::watch::Sender, time::Instant};

    use super::*;
    use crate::cluster_tests::net::{Cluster, config};

    #[tokio::test(start_paused = true)]
    async fn a_source_that_batches_for_thousands_of_watchers_does_not_count_as_lagging() {
        const NODES: u64 = 2000;
        let cluster = Cluster::new(config(3));
        let _founders = cluster.start_founders().await;
        let node = cluster.start(4).await;
        let shared = node.raft.shared().unwrap();
        let entry = node.view().nodes[&node.id()].clone();
        shared.peers.view.send_modify(|view| {
            Arc::make_mut(view)
                .nodes
                .extend((0..NODES).map(|id| (NodeId(id), entry.clone())));
        });

        let leader_version = Sender::new(Version(node.view().version.0 + 1000));
        let began = Instant::now();
        wait_for_lag(&shared, &mut leader_version.subscribe()).await;
        assert!(began.elapsed() > max_batch_delay(NODES as usize), "{:?}", began.elapsed());
    }
}
