//! Streams snapshots as server-sent events. The page itself polls instead: see `snapshots`.

use std::pin::pin;

use bytes::Bytes;
use dchan_core::internal::escape_json;
use futures::{Stream, StreamExt, stream};
use tokio::sync::{Notify, watch};
use tracing::warn;

use crate::overview::Snapshot;

/// The latest snapshot, shared by all connected browsers. A slow browser skips snapshots.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// The latest snapshot as a server-sent event, or `None` if there is no recent one. Each browser has a receiver.
    latest: watch::Sender<Option<Bytes>>,
    /// Wakes `publish` when a browser connects.
    has_browser: Notify,
}

impl Events {
    /// Publishes one snapshot after the other while a browser is connected. Returns only if `snapshots` ends.
    pub(super) async fn publish(&self, snapshots: impl Stream<Item = Snapshot>) {
        let mut snapshots = pin!(snapshots);
        loop {
            self.has_browser.notified().await;
            while self.latest.receiver_count() > 0 {
                let Some(snapshot) = snapshots.next().await else {
                    return;
                };
                self.latest.send_replace(event(&snapshot));
            }

            // The next browser may come much later, and must not get an old snapshot.
            self.latest.send_replace(None);
        }
    }

    /// Returns the events for one browser, beginning with the latest. Events that come while the browser is not reading
    /// replace each other.
    pub(super) fn subscribe(&self) -> impl Stream<Item = Bytes> + use<> {
        let mut latest = self.latest.subscribe();
        latest.mark_changed();
        self.has_browser.notify_one();

        stream::unfold(latest, async |mut latest| {
            loop {
                latest.changed().await.ok()?;
                let event = latest.borrow_and_update().clone();
                if let Some(event) = event {
                    return Some((event, latest));
                }
            }
        })
    }
}

/// Encodes a snapshot as a server-sent event, which also says to connect again after a second.
fn event(snapshot: &Snapshot) -> Option<Bytes> {
    match serde_json::to_string(snapshot).map(escape_json) {
        Ok(json) => Some(format!("retry: 1000\ndata: {json}\n\n").into()),
        Err(error) => {
            warn!(%error, "cannot encode a snapshot");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Duration};

    use tokio::time::{Instant, sleep};

    use super::*;

    /// One snapshot a second, whose cluster is called by its number, which is also in `made`.
    fn count(made: &Cell<u32>) -> impl Stream<Item = Snapshot> {
        stream::unfold((), async |()| {
            sleep(Duration::from_secs(1)).await;
            made.set(made.get() + 1);
            Some((Snapshot { cluster: made.get().to_string(), ..Snapshot::default() }, ()))
        })
    }

    fn number(event: Option<Bytes>) -> u32 {
        let event = String::from_utf8(event.unwrap().to_vec()).unwrap();
        let json = event.strip_prefix("retry: 1000\ndata: ").unwrap().strip_suffix("\n\n").unwrap();
        serde_json::from_str::<Snapshot>(json).unwrap().cluster.parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn all_browsers_get_the_same_snapshots_and_a_slow_one_misses_some() {
        let (events, made) = (Events::default(), Cell::new(0));
        let browsing = async {
            let (mut fast, mut slow) = (pin!(events.subscribe()), pin!(events.subscribe()));
            assert_eq!(number(slow.next().await), 1);
            for expected in 1..=50 {
                assert_eq!(number(fast.next().await), expected);
            }
            assert_eq!(number(slow.next().await), 50);
        };
        tokio::select! {
            () = events.publish(count(&made)) => {}
            () = browsing => {}
        }
        assert_eq!(made.get(), 50);
    }

    #[tokio::test(start_paused = true)]
    async fn snapshots_are_made_only_while_a_browser_looks() {
        let (events, made) = (Events::default(), Cell::new(0));
        let browsing = async {
            for seen in [1, 3, 5] {
                sleep(Duration::from_secs(100)).await;
                assert_eq!(made.get(), seen - 1);
                // No old one is shown. The next one is being made when the browser leaves.
                let start = Instant::now();
                assert_eq!(number(pin!(events.subscribe()).next().await), seen);
                assert_eq!(start.elapsed(), Duration::from_secs(1));
            }
        };
        tokio::select! {
            () = events.publish(count(&made)) => {}
            () = browsing => {}
        }
    }
}
