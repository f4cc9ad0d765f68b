//! Decides when a broadcast may go: after those that came before it, and in turn with the senders in line. It touches
//! no lane and no message.

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

use crate::{
    peers::Ahead,
    router::{admission::Line, gate::Gate},
};

/// The queue of the broadcasts that wait at a router.
pub(in crate::router) struct BroadcastTurns {
    /// Its one permit lets broadcasts go one at a time, in the order in which they came.
    next: Semaphore,
    /// Lets broadcasts alternate with the senders in line. Only the field `line_served` of this `Ahead` is used.
    ahead: Ahead,
}

impl BroadcastTurns {
    pub(in crate::router) fn new() -> Self {
        Self { next: Semaphore::new(1), ahead: Ahead::default() }
    }

    /// Waits until all earlier broadcasts have gone. Later ones wait until the permit is dropped.
    pub(in crate::router) fn wait_until_next(
        &self,
    ) -> impl Future<Output = Result<SemaphorePermit<'_>, AcquireError>> {
        self.next.acquire()
    }

    /// Whether the router accepts messages, and the senders in line let a broadcast go before them.
    pub(in crate::router) fn may_go(&self, line: &Line, gate: &Gate) -> bool {
        !gate.is_closed() && !gate.is_full() && line.lets_go_ahead(&self.ahead, gate)
    }

    /// Records that a broadcast has had its turn, so that the line has the next one.
    pub(in crate::router) fn on_gone(&self, line: &Line) {
        line.on_gone_ahead(&self.ahead);
    }
}
