//! Pushes batched view changes to the watchers that have subscribed to this node.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, stream::FuturesUnordered};

use super::answer::{MAX_CHANGE_BYTES, leadership, unchanged};
use crate::{
    network::{Request, Response, ViewUpdate},
    state::{Known, Notification, Shared},
    telemetry::targets,
};

/// How long changes are batched before they are pushed to the watchers: a base delay, plus a delay for each watcher. A
/// burst of changes, such as hundreds of nodes starting, then results in few messages.
const BATCH_DELAY: Duration = Duration::from_millis(3);
const BATCH_DELAY_PER_WATCHER: Duration = Duration::from_micros(200);

/// Pushes changes to this node's watchers for as long as Raft is running. A watcher that does not respond is dropped,
/// and has to subscribe again.
pub(crate) async fn publish(shared: Arc<Shared>) {
    shared.raft.wait().await;
    let watchers = &shared.state.watchers;
    let mut view = shared.peers.view.subscribe();
    let mut told = FuturesUnordered::new();
    loop {
        let update = unchanged(&shared);
        let now = Known { version: update.after, leadership: leadership(&update) };
        for late in watchers.take_late(now) {
            told.push(tell(&shared, late, update.clone()).map(move |known| (late, known)));
        }
        tokio::select! {
            biased;
            () = watchers.voters_changed.notified() => {}
            Some(first) = told.next() => {
                let more = std::iter::from_fn(|| told.next().now_or_never().flatten());
                for (late, known) in std::iter::once(first).chain(more) {
                    watchers.on_told(late, known);
                }
            }
            // This comes last, so that a view that keeps changing does not hold up the updates in progress.
            changed = view.changed() => {
                if changed.is_err() {
                    return;
                }
                tokio::time::sleep(BATCH_DELAY + BATCH_DELAY_PER_WATCHER * watchers.count() as u32).await;
            }
        }
    }
}

/// Sends a watcher the changes since its version. `update` contains the leader and the voters. Returns the watcher's
/// new state, or `None` if it is not in the view, does not respond, lacks earlier changes, or has unsubscribed.
async fn tell(shared: &Shared, late: Notification, mut update: ViewUpdate) -> Option<Known> {
    let Notification { watcher: id, since, .. } = late;
    let is_lost = shared.links.borrow().get(&id).is_some_and(|link| !link.alive);
    let addr = shared.peers.addr_of(id).filter(|_| !is_lost)?;
    // If the history no longer has the changes, the watcher detects the gap from the version.
    if let Some(changes) = shared.store.history().lock().since(since, MAX_CHANGE_BYTES) {
        (update.after, update.changes) = (since, changes);
    }
    let known = Known { version: update.version(), leadership: leadership(&update) };
    let request = Request::ViewChanged(update);
    let told = match shared.peers.call(id, &addr, request, shared.config.times.request).await {
        Ok(Response::Watching(version)) => version >= known.version,
        Ok(_) => false,
        Err(error) => {
            tracing::debug!(target: targets::VIEWS, peer = %id, %error, "a node is not told of changes");
            false
        }
    };
    told.then_some(known)
}
