//! Pushes batched view changes to the watchers that have subscribed to this node.

use std::{pin::pin, sync::Arc};

use dchan_core::View;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::watch::{Receiver, error::RecvError},
    time::{Instant, sleep},
};

use super::{
    answer::{MAX_CHANGE_BYTES, empty_update, progress_after},
    pacer::Pacer,
};
use crate::{
    network::{Request, Response, ViewUpdate},
    state::{Notification, Shared, WatcherProgress, Watchers},
};

/// Pushes changes to this node's watchers, once this node runs Raft. A watcher that does not respond is dropped, and
/// has to subscribe again.
pub(crate) async fn publish(shared: Arc<Shared>) {
    shared.raft.wait().await;

    let watchers = &shared.state.watchers;
    let mut view = shared.peers.view.subscribe();
    let mut pacer = Pacer::new(Instant::now());
    let mut in_flight = FuturesUnordered::new();
    let send = |notification, update| {
        notify(&shared, notification, update).map(move |progress| (notification, progress))
    };

    loop {
        // Each batch goes through all watchers once.
        let update = empty_update(&shared);
        let current = progress_after(&update);
        for notification in watchers.begin_notifications(current) {
            in_flight.push(send(notification, update.clone()));
        }

        let mut next_batch = pin!(wait_for_batch(watchers, &mut view, &mut pacer));
        loop {
            tokio::select! {
                biased;
                Some((notification, progress)) = in_flight.next() => {
                    // A watcher that was still busy with an earlier batch has missed this one.
                    if let Some(next) = watchers.finish_notification(notification, progress, current) {
                        in_flight.push(send(next, update.clone()));
                    }
                }
                due = &mut next_batch => match due {
                    Ok(()) => break,
                    Err(_) => return,
                },
            }
        }
    }
}

/// Waits until the next batch is due. Fails if the membership has ended.
async fn wait_for_batch(
    watchers: &Watchers,
    view: &mut Receiver<Arc<View>>,
    pacer: &mut Pacer,
) -> Result<(), RecvError> {
    tokio::select! {
        biased;
        () = watchers.voters_changed.notified() => {}
        changed = view.changed() => {
            changed?;
            sleep(pacer.begin_batch(watchers.count(), Instant::now())).await;

            // The batch includes what has changed meanwhile.
            view.mark_unchanged();
        }
    }
    Ok(())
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
            tracing::debug!(peer = %id, %error, "a node is not told of changes");
            None
        }
    }
}
