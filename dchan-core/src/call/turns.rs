//! The turns of the requests that begin in order: those of calls to all servers, and all that an
//! [ordered](crate::OpenServer::ordered) server gets (rule `call-order`).
//!
//! A request's *turn* lasts from the call of its handler to the handler's first suspension. Each calling process with
//! requests has a task that gives them their turns, so a handler that computes holds up only its own caller.
//!
//! Any other request that finds its caller's task at work waits there too, so that it overtakes none. Its turn ends as soon
//! as its handler is called.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as AsyncMutex, MutexGuard},
    task::{coop, yield_now},
    time::Instant,
};

use super::Order;
use crate::{Boot, peers::Shared};

/// A caller's task yields after turns of this total length, because the task that writes the answers may need the same
/// thread. Yielding after each turn would send each answer in a frame of its own.
const TIME_SLICE: Duration = Duration::from_micros(200);

/// Calls the handler of a request, and returns the future that answers it. Returns `None` if the call was cancelled.
pub(super) type Begin = Box<dyn FnOnce() -> Option<BoxFuture<'static, ()>> + Send>;

/// A request that waits for its turn.
pub(super) struct Turn {
    pub(super) begin: Begin,
    /// What of the handler belongs to the turn.
    pub(super) order: Order,
}

/// The requests that wait for their turn at one server. Each occupies a slot, which bounds their number.
pub(super) struct Turns {
    shared: Arc<Shared>,
    /// A caller has an entry for as long as its task runs.
    waiting: Mutex<BTreeMap<Boot, VecDeque<Turn>>>,
    /// Held while the handler is called. `None` for an ordered server, whose callers never wait for each other.
    invocation: Option<AsyncMutex<()>>,
}

impl Turns {
    /// Creates the turns of a server that keeps this order for all requests.
    pub(super) fn new(shared: Arc<Shared>, order: Order) -> Arc<Self> {
        let invocation = (order == Order::Invocation).then(AsyncMutex::default);
        Arc::new(Self { shared, waiting: Mutex::default(), invocation })
    }

    /// Whether no request has its turn or waits for it.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// Whether a request of this caller has its turn or waits for it.
    pub(super) fn has(&self, caller: Boot) -> bool {
        self.waiting.lock().contains_key(&caller)
    }

    /// Waits until the handler is not being called. No turn calls it until the guard is dropped.
    pub(super) async fn lock_invocation(&self) -> Option<MutexGuard<'_, ()>> {
        Some(self.invocation.as_ref()?.lock().await)
    }

    /// Gives a request its turn after the earlier requests of its caller.
    pub(super) fn push(self: &Arc<Self>, caller: Boot, turn: Turn) {
        let mut waiting = self.waiting.lock();
        let has_task = waiting.contains_key(&caller);
        waiting.entry(caller).or_default().push_back(turn);
        drop(waiting);

        if !has_task {
            self.shared.spawn_until_stopped(self.clone().run(caller));
        }
    }

    /// Gives the requests of a caller their turns, until none is left.
    async fn run(self: Arc<Self>, caller: Boot) {
        let mut slice_began = Instant::now();
        while let Some(turn) = self.pop(caller) {
            self.take(turn).await;

            if slice_began.elapsed() >= TIME_SLICE {
                yield_now().await;
                slice_began = Instant::now();
            }
        }
    }

    /// Begins a request, and leaves the rest of its handler to another task.
    async fn take(&self, Turn { begin, order }: Turn) {
        let invocation = self.lock_invocation().await;
        let answering = begin();
        drop(invocation);
        let Some(mut answering) = answering else {
            return;
        };

        let is_answered =
            order == Order::FirstSuspension && run_until_suspended(&mut answering).await.is_ready();
        if !is_answered {
            self.shared.spawn_until_stopped(answering);
        }
    }

    /// Removes the next request of a caller. After `None`, the caller's task must end.
    fn pop(&self, caller: Boot) -> Option<Turn> {
        let mut waiting = self.waiting.lock();
        let next = waiting.get_mut(&caller)?.pop_front();
        if next.is_none() {
            waiting.remove(&caller);
        }
        next
    }
}

/// Polls a handler until it ends or has to wait, and returns the result of the last poll.
async fn run_until_suspended(answering: &mut BoxFuture<'static, ()>) -> Poll<()> {
    poll_fn(|cx| {
        let polled = answering.as_mut().poll(cx);

        // Once a task has used up its tokio budget, even a free mutex makes it yield. The handler keeps its turn then,
        // or the next one would get that mutex first.
        if polled.is_pending() && !coop::has_budget_remaining() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(polled)
    })
    .await
}
