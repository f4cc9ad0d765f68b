//! Pushes batched view changes to the watchers that have subscribed to this node.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, stream::FuturesUnordered};

use super::answer::{MAX_CHANGE_BYTES, empty_update, progress_after};
use crate::{
    network::{Request, Response, ViewUpdate},
    state::{Notification, Shared, WatcherProgress},
    telemetry::targets,
};

/// How long changes are batched before they are pushed to the watchers: a base delay, plus a delay for each watcher. A
/// burst of changes, such as hundreds of nodes starting, then results in few messages.
const BATCH_DELAY: Duration = Duration::from_millis(3);
const BATCH_DELAY_PER_WATCHER: Duration = Duration::from_micros(200);

/// Pushes changes to this node's watchers, once this node runs Raft. A watcher that does not respond is dropped, and
/// has to subscribe again.
pub(crate) async fn publish(shared: Arc<Shared>) {
    shared.raft.wait().await;

    let watchers = &shared.state.watchers;
    let mut view = shared.peers.view.subscribe();
    let mut in_flight = FuturesUnordered::new();
    loop {
        let update = empty_update(&shared);
        for notification in watchers.begin_notifications(progress_after(&update)) {
            let sending = notify(&shared, notification, update.clone());
            in_flight.push(sending.map(move |progress| (notification, progress)));
        }

        tokio::select! {
            biased;
            () = watchers.voters_changed.notified() => {}
            Some((notification, progress)) = in_flight.next() => {
                watchers.finish_notification(notification, progress);

                // Each round goes through all watchers, so take every result that is ready before the next one.
                while let Some((notification, progress)) = in_flight.next().now_or_never().flatten() {
                    watchers.finish_notification(notification, progress);
                }
            }
            // This comes last, so that a view that keeps changing does not hold up the updates in progress.
            changed = view.changed() => {
                if changed.is_err() {
                    return;
                }
                let delay = BATCH_DELAY + BATCH_DELAY_PER_WATCHER * watchers.count() as u32;
                tokio::time::sleep(delay).await;
            }
        }
    }
}

/// Sends a watcher the changes since its version. `update` contains the leader and the voters. Returns the watcher's
/// new state, or `None` if it is not in the view, does not respond, lacks earlier changes, or has unsubscribed.
async fn notify(
    shared: &Shared,
    notification: Notification,
    mut update: ViewUpdate,
) -> Option<WatcherProgress> {
    let Notification { watcher: id, since, .. } = notification;
    if shared.is_link_down(id) {
        return None;
    }
    let addr = shared.peers.addr_of(id)?;

    // If the history no longer has the changes, the watcher detects the gap from the version.
    if let Some(changes) = shared.store.history().lock().since(since, MAX_CHANGE_BYTES) {
        update.after = since;
        update.changes = changes;
    }

    let progress = progress_after(&update);
    let request = Request::ViewChanged(update);
    match shared.peers.call(id, &addr, request, shared.config.times.request).await {
        Ok(Response::Watching(version)) if version >= progress.version => Some(progress),
        // The watcher has another source, or has found a gap and subscribes again.
        Ok(_) => None,
        Err(error) => {
            tracing::debug!(target: targets::VIEWS, peer = %id, %error, "a node is not told of changes");
            None
        }
    }
}
