//! Keeps the pushes and publishes of a list in their order, so that none overtakes one that was refused.
//!
//! The first refusal *stops* the list, and the session then skips its later commands. Those in the same entry meet the same
//! lack of room. Those that were sent ahead come back from the leader as out of turn.
//!
//! A list that *waits* is not stopped by a lack of room, and sends nothing ahead (`session/room`).

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::protocol::{MAX_BUNDLE_COMMANDS, MAX_BUNDLES_IN_FLIGHT};

/// So many pushes in flight fill all bundles of a node. One bundle is encoded while the others are committed.
pub const MAX_PUSHES_IN_FLIGHT: usize = MAX_BUNDLES_IN_FLIGHT * MAX_BUNDLE_COMMANDS;
/// How many jobs of a list are uploaded at a time. Those behind a refused one are uploaded in vain.
const MAX_UPLOADS: usize = 4;

tokio::task_local! {
    static CURRENT: Arc<List>;
}

#[derive(Default)]
pub(super) struct List {
    pub(super) waits_for_room: bool,
    /// It only lets a single push wait for room, and has no order to keep.
    pub(super) is_single: bool,
    /// Names the list among those that wait for room.
    pub(super) producer: OnceLock<u64>,
    is_stopped: AtomicBool,
    /// For each of the last jobs that have taken a [`Turn`], a token that is cancelled once it is submitted.
    turns: Mutex<VecDeque<CancellationToken>>,
}

/// The place of a job that cannot be submitted at once, because it or an earlier one is being uploaded. Dropping this lets
/// the next job go on. The default is that of a job outside a list.
#[derive(Default)]
pub(super) struct Turn {
    previous: Option<CancellationToken>,
    /// The job after whose submission this one may be uploaded.
    before_upload: Option<CancellationToken>,
    own: Option<DropGuard>,
}

/// Makes one list of all pushes and publishes that `future` begins.
pub fn as_list<F: Future>(waits_for_room: bool, future: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(Arc::new(List { waits_for_room, ..List::default() }), future)
}

/// Lets the one push or publish that `future` begins wait for room.
pub(super) fn as_waiting_push<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let list = List { waits_for_room: true, is_single: true, ..List::default() };
    CURRENT.scope(Arc::new(list), future)
}

/// Returns whether the pushes of the running future wait for room.
pub(super) fn waits_for_room() -> bool {
    List::current().is_some_and(|list| list.waits_for_room)
}

/// Stops the list of the running future, for example because one of its jobs has failed before it was submitted.
pub fn stop_list() {
    if let Some(list) = List::current() {
        list.stop();
    }
}

/// Returns whether the running future has a list that is stopped.
pub fn has_stopped() -> bool {
    List::current().is_some_and(|list| list.is_stopped())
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
        let mut turns = list.turns.lock();
        let previous = turns.back().filter(|last| !last.is_cancelled()).cloned();
        if previous.is_none() && !is_large {
            return None;
        }

        let before_upload = if turns.len() == MAX_UPLOADS {
            turns.pop_front()
        } else {
            None
        };
        let own = CancellationToken::new();
        turns.push_back(own.clone());
        Some(Self { previous, before_upload, own: Some(own.drop_guard()) })
    }

    /// Lets the next job go on.
    pub(super) fn end(&mut self) {
        self.own = None;
    }

    /// Waits until only a few earlier jobs are not submitted.
    pub(super) async fn wait_to_upload(&self) {
        if let Some(earlier) = &self.before_upload {
            earlier.cancelled().await;
        }
    }

    /// Waits until all earlier jobs are submitted.
    pub(super) async fn wait(&self) {
        if let Some(previous) = &self.previous {
            previous.cancelled().await;
        }
    }
}
