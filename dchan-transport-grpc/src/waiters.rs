//! Chooses the task that polls an HTTP/2 connection after an event.
//!
//! An *event* is a wake-up of the connection, for example because its socket has become readable. The connection has no
//! task of its own, so the sending or the receiving task polls it, if one of them is waiting for it. Otherwise a
//! short-lived *fallback task* does.
//!
//! These are the tasks of the connection's first call. The tasks of further calls wait only for their own streams, and
//! rely on the fallback task.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, Ordering::SeqCst},
    },
    task::{Context, Poll},
    time::Duration,
};

use dchan_core::internal::{InlinePolled, Schedule};
use futures::task::{ArcWake, AtomicWaker, waker_ref};
use tokio::{runtime::Handle, time::sleep};

use crate::h2_future::Http2Future;

/// The delay before a fallback task polls the connection, if an event occurs while no task is waiting.
pub(crate) const FALLBACK_DELAY: Duration = Duration::from_millis(5);
/// The maximum number of consecutive polls by a task that keeps being woken, before it yields.
const MAX_POLLS: usize = 4;

/// The sending and the receiving task of a connection. After an event, a task that is waiting polls the connection.
pub(crate) struct Waiters {
    pub(crate) sender: Arc<Waiter>,
    pub(crate) receiver: Arc<Waiter>,
    /// Whether a fallback task has been spawned to poll the connection, because neither task was waiting.
    has_fallback: AtomicBool,
    /// Whether the connection has had further calls. The fallback task then has no delay.
    pub(crate) is_pooled: AtomicBool,
    /// The runtime that owns the connection's socket.
    pub(crate) runtime: Handle,
}

impl Waiters {
    /// Must be called in the runtime that owns the connection's socket, because the fallback task is spawned there.
    pub(crate) fn new() -> Self {
        Self {
            sender: Arc::default(),
            receiver: Arc::default(),
            has_fallback: AtomicBool::new(false),
            is_pooled: AtomicBool::new(false),
            runtime: Handle::current(),
        }
    }
}

impl<C: Http2Future> Schedule<C> for Waiters {
    /// Wakes a waiting task so that it polls the connection. If no task is waiting, spawns a fallback task.
    fn schedule(connection: &Arc<InlinePolled<C, Self>>) {
        let Self { sender, receiver, has_fallback, runtime, .. } = connection.scheduler();

        if let Some(waiter) = [sender, receiver].into_iter().find(|waiter| waiter.is_waiting()) {
            ArcWake::wake_by_ref(waiter);
            return;
        }

        let had_fallback = has_fallback.swap(true, SeqCst);
        if had_fallback {
            return;
        }

        let connection = connection.clone();
        runtime.spawn(async move {
            // Both tasks are busy elsewhere. One of them usually returns during this delay, and handles the event.
            if !connection.scheduler().is_pooled.load(SeqCst) {
                sleep(FALLBACK_DELAY).await;
            }

            // The flag is cleared before the check, so that an event after the check gets a new fallback task.
            connection.scheduler().has_fallback.store(false, SeqCst);
            if connection.has_event() {
                // There is nothing to queue first, so this only polls the connection.
                connection.poll_after(|| ());
            }
        });
    }
}

/// The wake-up state of a task that waits for the connection.
///
/// If the task is woken while it is polling, it polls again instead of being rescheduled, which would wake another
/// core.
#[derive(Default)]
pub(crate) struct Waiter {
    task: AtomicWaker,
    /// [`ABSENT`], [`IDLE`], [`POLLING`] or [`WOKEN`].
    state: AtomicU8,
}

/// The task does not wait for the connection.
const ABSENT: u8 = 0;
/// The task is waiting, and must be woken through the scheduler.
const IDLE: u8 = 1;
/// The task is currently polling.
const POLLING: u8 = 2;
/// The task was woken while it was polling.
const WOKEN: u8 = 3;

impl Waiter {
    /// Whether the task waits for the HTTP/2 connection.
    fn is_waiting(&self) -> bool {
        self.state.load(SeqCst) != ABSENT
    }

    /// Returns the guard that ends a wait for `connection`. The task counts as waiting only from its first
    /// [poll](Self::poll) on, and until that guard is dropped.
    pub(crate) fn begin<'a, C: Http2Future>(
        &'a self,
        connection: &'a Arc<InlinePolled<C, Waiters>>,
    ) -> Waiting<'a, C> {
        Waiting { connection, waiter: self }
    }

    /// Calls `poll`, and calls it again if the task was woken meanwhile: at most [`MAX_POLLS`] times in all.
    pub(crate) fn poll<T>(
        self: &Arc<Self>,
        cx: &mut Context<'_>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        // `poll` gets this waiter as its waker, so that a wake-up during the poll does not reschedule the task.
        let waker = waker_ref(self);
        for _ in 0..MAX_POLLS {
            self.state.store(POLLING, SeqCst);
            let result = poll(&mut Context::from_waker(&waker));
            if result.is_ready() {
                return result;
            }
            if self.state.load(SeqCst) != WOKEN {
                break;
            }
        }

        // From `IDLE` on, wake-ups go to the task's own waker, so that must be registered first.
        self.task.register(cx.waker());
        let previous_state = self.state.swap(IDLE, SeqCst);
        if previous_state == WOKEN {
            // A wake-up has come since the last poll began. The task yields, and is polled again.
            self.task.wake();
        }
        Poll::Pending
    }
}

impl ArcWake for Waiter {
    /// Wakes the task, or makes it poll once more if it is polling.
    fn wake_by_ref(this: &Arc<Self>) {
        match this.state.compare_exchange(POLLING, WOKEN, SeqCst, SeqCst) {
            // The task sees `WOKEN` when its poll returns.
            Ok(_) | Err(WOKEN) => {}
            Err(_) => this.task.wake(),
        }
    }
}

/// A guard that marks a task as waiting for a connection until it is dropped.
pub(crate) struct Waiting<'a, C: Http2Future> {
    connection: &'a Arc<InlinePolled<C, Waiters>>,
    waiter: &'a Waiter,
}

impl<C: Http2Future> Drop for Waiting<'_, C> {
    /// Ends the wait. If the task has left a connection event unhandled, hands it to another task.
    fn drop(&mut self) {
        self.waiter.state.store(ABSENT, SeqCst);
        // The task may have been woken for an event, and not have polled the connection.
        if self.connection.has_event() {
            Waiters::schedule(self.connection);
        }
    }
}
