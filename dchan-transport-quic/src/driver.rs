//! quinn's *drivers*, the futures that do the I/O of an endpoint or a connection. Each runs as a task, and a sending
//! task can also poll the driver of its connection inline.
//!
//! Inline polling shortens a round trip. A request passes four tasks that each wake the next: the endpoint's driver,
//! the connection's driver, the reader and the application. The answer would need a fifth, the connection's driver
//! again. tokio runs only four such tasks in a row, and wakes another thread for the fifth.

use std::{
    cell::Cell,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
};

use dchan_core::internal::{InlinePolled, Schedule};
use futures::{future::BoxFuture, task::AtomicWaker};
use tokio::runtime::Handle;

thread_local! {
    /// The driver that this thread has spawned last. quinn does not say which connection a driver belongs to.
    static LAST_SPAWNED: Cell<Driver> = const { Cell::new(Driver(Weak::new())) };
}

/// A handle to a driver that runs as a task. It does not keep the driver alive.
#[derive(Clone, Default)]
pub(crate) struct Driver(Weak<Inline>);

/// A driver that its task and the sending tasks can all poll.
type Inline = InlinePolled<BoxFuture<'static, ()>, TaskWaker>;

impl Driver {
    /// Runs a driver as a task of the current runtime.
    pub(crate) fn spawn(future: BoxFuture<'static, ()>) {
        let waker = TaskWaker { task: AtomicWaker::new(), runtime: Handle::current() };
        let inline = InlinePolled::new(future, waker);
        LAST_SPAWNED.set(Self(Arc::downgrade(&inline)));
        tokio::spawn(DriverTask(inline));
    }

    /// Calls `connect`, which creates a connection, and also returns the driver that it has spawned.
    pub(crate) fn spawned_by<T>(connect: impl FnOnce() -> T) -> (T, Self) {
        // quinn spawns the driver during `connect`, on this thread. If `connect` fails before that, an earlier driver
        // must not be mistaken for the new one.
        LAST_SPAWNED.take();
        let connecting = connect();
        let driver = LAST_SPAWNED.take();
        (connecting, driver)
    }

    /// Runs `write`, and then polls the driver to transmit what was written. If another thread is polling the driver,
    /// the driver's task transmits it instead.
    pub(crate) fn poll_after<T>(&self, write: impl FnOnce() -> T) -> T {
        let Some(inline) = self.0.upgrade() else {
            // The driver has ended, so there is nothing to poll.
            return write();
        };

        // The driver may create timers, which belong to its own runtime.
        let _entered = inline.scheduler().runtime.enter();
        inline.poll_after(write)
    }
}

/// Wakes the [`DriverTask`].
struct TaskWaker {
    task: AtomicWaker,
    /// The runtime of the driver's timers. A sending thread may be in another runtime, or in none.
    runtime: Handle,
}

impl Schedule<BoxFuture<'static, ()>> for TaskWaker {
    fn schedule(inline: &Arc<Inline>) {
        inline.scheduler().task.wake();
    }
}

/// Polls a driver after each event that no sending task has handled.
struct DriverTask(Arc<Inline>);

impl Future for DriverTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.scheduler().task.register(cx.waker());
        self.0.poll_output()
    }
}

impl Drop for DriverTask {
    fn drop(&mut self) {
        // The driver holds its waker, which holds the driver. Taking it out breaks that cycle.
        drop(self.0.take());
    }
}
