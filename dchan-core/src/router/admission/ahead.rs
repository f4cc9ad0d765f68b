//! Admission of messages that are bound to one receiver. They may overdraw the credit of its lane by one message.
//!
//! Such a message cannot wait in the line, because it would block the messages behind it (head-of-line blocking). If it
//! waited for its lane's credit outside the line, it would starve, because the line is always faster. So it enters the
//! lane without credit, and is sent with the next grant. A second message for the same receiver waits until then and,
//! if there is a line, until the first in line has had a turn.

use std::sync::atomic::Ordering::SeqCst;

use crate::{
    ReceiverId,
    lane::Destination,
    peers::Ahead,
    router::{Route, Router},
};

impl Router {
    /// Waits until a message may go ahead to this receiver, and calls `put` with its lane until that returns something.
    /// `None` if there is no lane to the receiver, or the router is closed.
    pub(in crate::router) async fn put_ahead<R>(
        &self,
        receiver: ReceiverId,
        mut put: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        let destination = Destination::Only(receiver);
        let _waiting = self.begin_waiting_for(&destination);
        let lane = || self.routes.load().iter().find(|route| route.receiver() == receiver).cloned();
        let known = lane()?;
        // Never closed.
        let _next = known.ahead().next.acquire().await.ok()?;
        let mut found = None;
        let is_over = || {
            // The receiver may have another lane by now.
            let Some(route) = lane().filter(|_| !self.is_closed()) else { return true };
            if self.has_turn(route.ahead()) {
                found = put(&route);
            }
            if found.is_some() {
                self.on_ahead(route.ahead());
            }
            found.is_some()
        };
        self.changes.wait_until(is_over).await;
        found
    }

    /// Records that one of these messages has gone ahead. The next one waits until the first in line had a turn.
    pub(in crate::router) fn on_ahead(&self, ahead: &Ahead) {
        ahead.line_served.store(self.line_served.load(SeqCst), SeqCst);
    }

    /// Whether the next of these messages may go ahead: no sender waits in line, or one was served since the last time.
    pub(in crate::router) fn has_turn(&self, ahead: &Ahead) -> bool {
        // While the gate is full, the line waits for the backlog, which therefore must not wait for the line.
        let has_line = self.line.first.available_permits() == 0 && !self.gate.is_full();
        !has_line || ahead.line_served.load(SeqCst) != self.line_served.load(SeqCst)
    }
}
