//! An HTTP/2 connection that is polled inline by the tasks that use it, without a driver task.
//!
//! To *poll* the connection is to let h2 do its I/O: write what is queued, and read what has arrived. Nothing is sent
//! or received without that. The connection is *woken*, which is an *event*, when there is such work, for example
//! because its socket has become readable. `Waiters` then chooses the task that polls it.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll},
    time::Duration,
};

use dchan_core::internal::InlinePolled;
use tokio::time::timeout;

use crate::{
    h2_future::{H2Future, Http2Future},
    waiters::{Waiter, Waiters},
};

/// The timeout for writing the remaining bytes after both sides have closed the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// One call's handle to an HTTP/2 connection, which the call's sending side, `GrpcSink`, and its receiving side,
/// `GrpcStream`, share. The socket closes once the handles of all calls are dropped.
///
/// The connection has no driver task, which would add a scheduler hop in each direction. Instead, the sending task and
/// the receiving task both poll the connection, and so write to and read from the socket themselves.
pub(crate) struct Http2Connection<C: Http2Future = H2Future> {
    shared: Arc<SharedConnection<C>>,
    sender: Arc<Waiter>,
    receiver: Arc<Waiter>,
    /// Whether this side has ended its direction.
    send_closed: AtomicBool,
    /// Whether the peer has ended its direction, and all of it was read.
    receive_closed: AtomicBool,
}

/// What the calls of a connection share. Each call holds one strong reference.
pub(crate) struct SharedConnection<C: Http2Future = H2Future> {
    /// h2's connection, which any task may poll, one at a time. Its `scheduler()` is the `Waiters`.
    inline: Arc<InlinePolled<C, Waiters>>,
    /// Whether both directions of a call have ended, so that its last bytes must still be written.
    has_closed_call: AtomicBool,
}

impl<C: Http2Future> Http2Connection<C> {
    /// Returns the handle of the only call. Must be called in the runtime that owns the socket.
    pub(crate) fn new(connection: C) -> Self {
        Self::first_call(|_| connection)
    }

    /// Like [`new`](Self::new), for a connection that needs a reference to itself to accept further calls.
    pub(crate) fn first_call(connection: impl FnOnce(Weak<SharedConnection<C>>) -> C) -> Self {
        let waiters = Waiters::new();
        let sender = waiters.sender.clone();
        let receiver = waiters.receiver.clone();

        let shared = Arc::new_cyclic(|shared| SharedConnection {
            inline: InlinePolled::new(connection(shared.clone()), waiters),
            has_closed_call: AtomicBool::new(false),
        });
        Self::with_waiters(shared, sender, receiver)
    }

    /// Returns the handle of a further call.
    pub(crate) fn further_call(shared: Arc<SharedConnection<C>>) -> Self {
        shared.inline.scheduler().is_pooled.store(true, SeqCst);
        Self::with_waiters(shared, Arc::default(), Arc::default())
    }

    fn with_waiters(
        shared: Arc<SharedConnection<C>>,
        sender: Arc<Waiter>,
        receiver: Arc<Waiter>,
    ) -> Self {
        Self {
            shared,
            sender,
            receiver,
            send_closed: AtomicBool::new(false),
            receive_closed: AtomicBool::new(false),
        }
    }

    /// Returns whether the connection has had more than one call.
    pub(crate) fn is_pooled(&self) -> bool {
        self.shared.inline.scheduler().is_pooled.load(SeqCst)
    }

    /// Polls the connection if it has been woken since the last poll, and returns whether it had been. If another task
    /// is currently polling the connection, that task does the work instead.
    pub(crate) fn poll_if_woken(&self) -> bool {
        let was_woken = self.shared.inline.has_event();
        if was_woken {
            self.shared.inline.poll_after(|| ());
        }
        was_woken
    }

    /// Runs `act`, which queues data on the connection, and then polls the connection to write it.
    pub(crate) fn poll_after<T>(&self, act: impl FnOnce() -> T) -> T {
        self.shared.inline.poll_after(act)
    }

    /// Waits on the receiving task until `poll` is ready. Connection events also wake this task, so `poll` must [poll
    /// the connection](Self::poll_if_woken).
    pub(crate) async fn wait_to_receive<T>(
        &self,
        poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> T {
        self.wait(&self.receiver, poll).await
    }

    /// Waits on the sending task until `poll` is ready. Connection events also wake this task, so `poll` must [poll the
    /// connection](Self::poll_if_woken).
    pub(crate) async fn wait_to_send<T>(&self, poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
        self.wait(&self.sender, poll).await
    }

    /// Waits until `poll` is ready, as the task of `waiter`. `poll` must [poll the connection](Self::poll_if_woken).
    async fn wait<T>(
        &self,
        waiter: &Arc<Waiter>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> T {
        let _waiting = waiter.begin(&self.shared.inline);
        poll_fn(|cx| waiter.poll(cx, &mut poll)).await
    }

    /// Drives the connection on the receiving task until `future`, which waits for one of its streams, is ready.
    pub(crate) async fn run_until<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        self.wait_to_receive(|cx| {
            self.poll_if_woken();
            future.as_mut().poll(cx)
        })
        .await
    }

    /// Notes that this side has closed its direction. Once both directions have ended, the last bytes are still written
    /// after the connection is dropped.
    pub(crate) fn mark_send_closed(&self) {
        self.send_closed.store(true, SeqCst);
    }

    /// Notes that the peer's direction has ended: see [`mark_send_closed`](Self::mark_send_closed).
    pub(crate) fn mark_receive_closed(&self) {
        self.receive_closed.store(true, SeqCst);
    }
}

impl<C: Http2Future> Drop for Http2Connection<C> {
    fn drop(&mut self) {
        if *self.send_closed.get_mut() && *self.receive_closed.get_mut() {
            self.shared.has_closed_call.store(true, SeqCst);
        }
    }
}

impl<C: Http2Future> Drop for SharedConnection<C> {
    /// Closes the socket: at once, or after the last bytes are written if both directions of a call have ended.
    fn drop(&mut self) {
        // The connection holds its waker, which holds the connection. Taking it out breaks that cycle.
        let Some(mut connection) = self.inline.take() else {
            return;
        };

        if !*self.has_closed_call.get_mut() {
            // Dropping `connection` closes the socket, which aborts the call.
            return;
        }

        // The last bytes may not have been written yet, and neither the sink nor the stream is left to write them.
        connection.close_when_written();
        // A timeout needs a runtime, and this method may run outside of one. The task therefore creates the timeout.
        let closing = async { timeout(CLOSE_TIMEOUT, connection).await };
        self.inline.scheduler().runtime.spawn(closing);
    }
}

#[cfg(test)]
#[path = "connection_tests.rs"]
mod tests;
