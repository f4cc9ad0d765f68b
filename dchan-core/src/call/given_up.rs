//! Counts and logs the requests that a server misses although their caller has asked for a quorum.
//!
//! Such a caller does not wait for all servers, so no error tells it. However a request is given up, in its queue or in
//! its lane, that settles its receipt. A server that cancels the handler at the deadline settles it as taken, but late.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Wake, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{field, warn};

use super::attempt::new_receipt;
use crate::{
    Namespace, ReceiverId, View,
    lane::{Outcome, ReceiptCell, Target},
};

/// The shortest time between two warnings about one server.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// With a shorter timeout, a receipt that waits for the next heartbeat would make a healthy server seem late.
const MIN_TIMEOUT_FOR_DELAYED_ACK: Duration = Duration::from_secs(2);

/// Creates the receipt for a request with this timeout, which may be [watched](GivenUp::watch) later.
pub(super) fn receipt_for(timeout: Duration) -> Arc<ReceiptCell> {
    if timeout < MIN_TIMEOUT_FOR_DELAYED_ACK {
        Arc::default()
    } else {
        new_receipt()
    }
}

/// The requests of quorum calls that a node has given up.
#[derive(Default)]
pub(crate) struct GivenUp {
    count: AtomicU64,
    /// The time of the last warning about each server. With one limit for all, a frozen server would hide the others.
    warned: Mutex<BTreeMap<ReceiverId, Instant>>,
}

impl GivenUp {
    /// Returns the number of requests that were given up since the node started.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }
}

/// Reports the requests of one call that are given up.
#[derive(Clone)]
pub(super) struct Reporter {
    pub(super) given_up: Arc<GivenUp>,
    pub(super) channel: Namespace,
    /// The view when the call began, for the addresses. A frozen server has left the view when its requests time out.
    pub(super) view: Arc<View>,
}

impl Reporter {
    /// Reports the request with this receipt if it has been given up, or when it is. Nothing else may wait for the
    /// receipt any more.
    pub(super) fn watch(&self, server: Target, deadline: Instant, receipt: &Arc<ReceiptCell>) {
        let waker = Waker::from(Arc::new(Watch {
            reporter: self.clone(),
            server,
            deadline,
            receipt: Arc::downgrade(receipt),
            is_reported: AtomicBool::new(false),
        }));

        if receipt.poll(&waker).is_ready() {
            waker.wake();
        }
    }

    fn report(&self, server: Target, reason: &str) {
        self.given_up.count.fetch_add(1, Relaxed);

        let now = Instant::now();
        let mut warned = self.given_up.warned.lock();
        warned.retain(|_, at| now.duration_since(*at) < WARNING_INTERVAL);
        if warned.contains_key(&server.receiver) {
            return;
        }
        warned.insert(server.receiver, now);
        drop(warned);

        let addr = self.view.nodes.get(&server.node).map(|entry| field::display(&entry.addr));
        warn!(namespace = %self.channel, peer = %server.node, addr, receiver = %server.receiver, reason, "requests of quorum calls were given up, so a server may lack what the others have");
    }
}

/// The waker of one receipt. Nearly every quorum call leaves a request behind, and a task for each would slow it down.
struct Watch {
    reporter: Reporter,
    server: Target,
    deadline: Instant,
    receipt: Weak<ReceiptCell>,
    /// A receipt that is settled while the waker is being registered wakes it twice.
    is_reported: AtomicBool,
}

impl Wake for Watch {
    fn wake(self: Arc<Self>) {
        let outcome = self.receipt.upgrade().and_then(|receipt| receipt.outcome());
        let reason = match outcome {
            Some(Outcome::Taken) if Instant::now() >= self.deadline => {
                "the server has not finished in time"
            }
            None | Some(Outcome::Taken) => return,
            Some(Outcome::NoReceiver) => "the server is too slow, unreachable or closed",
            Some(Outcome::Unknown) => "the server was lost",
            Some(Outcome::Failed) => "the server has stopped",
            Some(Outcome::Undecodable) => "the server takes requests of another type",
        };

        let was_reported = self.is_reported.swap(true, Relaxed);
        if !was_reported {
            self.reporter.report(self.server, reason);
        }
    }
}
