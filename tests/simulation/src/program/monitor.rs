//! Watches a node's metrics and health, as a monitoring system does.

use std::time::Duration;

use dchan::{Node, NotReady};
use tokio::time::sleep;

use super::App;
use crate::{
    history::{Event, Measurement},
    world::Process,
};

const INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn start(app: &App) {
    let App { process, node, .. } = app.clone();
    app.process.spawn(async move {
        let mut last = Measurement::default();
        loop {
            sleep(INTERVAL).await;
            let now = read(&node);
            // A node that is shutting down is no longer live.
            if now != last && process.node.lock().is_some() {
                process.record(Event::Measured(now.clone()));
            }
            last = now;
        }
    });
}

pub(super) fn conclude(app: &App) {
    measure(&app.process, &app.node);
    app.record(Event::Astray(count_lost(&app.node)));
}

/// Returns the number of messages that the ledger of a node counts as unknown or dropped.
pub(crate) fn count_lost(node: &Node) -> u64 {
    let ledger = node.metrics().ledger;
    ledger.unknown + ledger.dropped.total()
}

/// Records the state of a node that is not shutting down, and returns it.
pub(crate) fn measure(process: &Process, node: &Node) -> Measurement {
    let now = read(node);
    if process.node.lock().is_some() {
        process.record(Event::Measured(now.clone()));
    }
    now
}

fn read(node: &Node) -> Measurement {
    let (metrics, reasons) = (node.metrics(), node.health().reasons);
    let (messages, jobs) = (&metrics.retained, &metrics.retained_jobs);
    let mut ledgers = metrics.namespaces.values().map(|channel| &channel.ledger);
    Measurement {
        retained: messages.bytes.max(jobs.bytes),
        waits_for_memory: messages.waiting + jobs.waiting > 0,
        has_relayed: metrics.broadcasts.relayed_bytes > 0,
        has_moved_follower: metrics.broadcasts.moves > 0,
        has_evicted_follower: !metrics.broadcasts.evictions.is_empty(),
        is_unbalanced: !metrics.ledger.balances() || ledgers.any(|ledger| !ledger.balances()),
        is_dead: !metrics.live,

        has_fault: reasons.iter().any(|reason| matches!(reason, NotReady::Fault { .. })),
        breaches: node.violations()().into_keys().collect(),
    }
}
