//! Lets tasks take one step in a fixed order, although the runtime starts them in any order.

use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Default)]
pub(crate) struct Turns {
    /// Is cancelled at the end of the turn that was handed out last.
    last_end: Mutex<Option<CancellationToken>>,
}

/// A place in the order. Dropping it lets the next turn begin.
pub(crate) struct Turn {
    previous_end: Option<CancellationToken>,
    _end: DropGuard,
}

impl Turns {
    pub(crate) fn next(&self) -> Turn {
        let end = CancellationToken::new();
        let previous_end = self.last_end.lock().replace(end.clone());
        Turn { previous_end, _end: end.drop_guard() }
    }
}

impl Turn {
    /// Waits for the end of the previous turn. If this turn is dropped before, the next one can overtake that.
    pub(crate) async fn wait(&self) {
        if let Some(end) = &self.previous_end {
            end.cancelled().await;
        }
    }
}
