//! The receive timeout, which applies to each message separately.

use std::{pin::Pin, task::Context, time::Duration};

use tokio::{
    runtime::Handle,
    time::{Sleep, sleep},
};

use super::Receiver;
use crate::RecvError;

/// How long the receiver waits for each message.
pub(super) struct ItemLimit {
    within: Duration,
    /// The runtime that drives the timer if the receiver is polled outside a runtime.
    runtime: Handle,
    /// Runs while the application waits for a message.
    timer: Option<Pin<Box<Sleep>>>,
}

impl ItemLimit {
    /// Creates the timeout. `recv` returns [`RecvError::TimedOut`] after `within`, measured from the moment at which it
    /// finds no message.
    pub(super) fn new(within: Duration, runtime: Handle) -> Self {
        Self { within, runtime, timer: None }
    }

    /// Starts the timer if it is not running, and returns an error once it has expired. Called while no message is
    /// available.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Result<(), RecvError> {
        let within = self.within;
        let timer = self.timer.get_or_insert_with(|| {
            let is_outside_runtime = Handle::try_current().is_err();
            let _entered = if is_outside_runtime {
                Some(self.runtime.enter())
            } else {
                None
            };
            Box::pin(sleep(within))
        });
        if timer.as_mut().poll(cx).is_pending() {
            return Ok(());
        }

        // The next call starts a new timeout.
        self.timer = None;
        Err(RecvError::TimedOut { within })
    }

    /// Stops the timer because a message has arrived. The wait for the next message starts a new timer.
    pub(super) fn on_item(&mut self) {
        self.timer = None;
    }
}

impl<T: Send + 'static> Receiver<T> {
    /// Sets a timeout for receiving each message.
    ///
    /// When the timeout expires, [`recv`](Self::recv) returns [`RecvError::TimedOut`], and the next call starts a new
    /// timeout. Time that the application spends between calls does not count. However, if a waiting call is cancelled,
    /// for example in `select!`, its timer keeps running.
    pub fn item_within(&mut self, time: Duration) {
        let limit = ItemLimit::new(time, self.raw.node.runtime().clone());
        self.raw.options.get_or_insert_default().item_limit = Some(limit);
    }
}
