//! Servers and clients of streams. The items are messages, so they have several sizes and two versions of their type.

mod clients;
mod servers;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::App;
use crate::history::{Event, StreamEvent};

/// The handler of a stream of this length never pauses, so its small items fill several bundles.
const BURST_LEN: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Request {
    stream: u64,
    len: usize,
    /// The least size of an item, in bytes.
    item_bytes: usize,
    /// The caller has a timeout for each item, so it ends a stream whose handler never does.
    may_stall: bool,
}

pub(super) fn start(app: &App) {
    if app.plan().has_streams {
        servers::start(app);
        clients::start(app);
    }
}

/// Waits until the node's servers have all their slots back.
pub(super) fn conclude(app: &App) {
    if !app.plan().has_streams {
        return;
    }

    let node = app.node.clone();
    app.process.spawn_work("the use of a server's slot".into(), async move {
        while node.metrics().servers.iter().any(|server| server.running > 0) {
            sleep(POLL_INTERVAL).await;
        }
    });
}

fn record(app: &App, event: StreamEvent) {
    app.record(Event::Stream(event));
}
