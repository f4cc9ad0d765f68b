//! Keeps the pushes and publishes of a list in their order, so that none overtakes one that was refused.
//!
//! The first refusal *stops* the list, and the session then skips its later commands. Those in the same entry meet the same
//! lack of room. Those that were sent ahead come back from the leader as out of turn.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::ClientError;

/// The reason with which a skipped command fails.
pub(crate) const SKIPPED: &str = "it was not added, because an earlier one of its list has failed";

tokio::task_local! {
    static CURRENT: Arc<List>;
}

#[derive(Default)]
pub(super) struct List {
    is_stopped: AtomicBool,
    /// Closes when the last job that has taken a [`Turn`] is submitted.
    last_turn: Mutex<Option<oneshot::Receiver<()>>>,
}

/// The place of a job that cannot be submitted at once, because it or an earlier one is being uploaded. Dropping this lets
/// the next job go on.
pub(super) struct Turn {
    previous: Option<oneshot::Receiver<()>>,
    _next: oneshot::Sender<()>,
}

/// Makes one list of all pushes and publishes that `future` begins.
pub fn as_list<F: Future>(future: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(Arc::default(), future)
}

/// Returns the error of a command that is skipped.
pub(super) fn skipped() -> ClientError {
    ClientError::Refused(SKIPPED.into())
}

impl List {
    /// Returns the list of the running future, if it has one.
    pub(super) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Relaxed)
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }
}

impl Turn {
    /// Returns the turn of the next job of the current list, or `None` if that job needs none.
    pub(super) fn take(is_large: bool) -> Option<Self> {
        CURRENT.try_with(|list| Self::take_in(list, is_large)).ok()?
    }

    fn take_in(list: &List, is_large: bool) -> Option<Self> {
        let mut last = list.last_turn.lock();
        last.take_if(|last| last.try_recv() == Err(TryRecvError::Closed));
        if last.is_none() && !is_large {
            return None;
        }

        let (next, passed) = oneshot::channel();
        Some(Self { previous: last.replace(passed), _next: next })
    }

    /// Waits until all earlier jobs are submitted.
    pub(super) async fn wait(&mut self) {
        if let Some(previous) = self.previous.take() {
            let _closed = previous.await;
        }
    }
}
