//! A task whose future can also be polled inline by other threads.

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
};

use futures::{
    future::BoxFuture,
    task::{ArcWake, AtomicWaker},
};
use tokio::runtime::Handle;

use crate::inline_polled::{InlinePolled, Schedule};

/// A task that runs a future to completion, while other threads may also [drive](Drive) it. Dropping the task drops the
/// future.
pub(crate) struct InlineTask<T: Send + 'static>(Arc<Inline<T>>);

type Inline<T> = InlinePolled<BoxFuture<'static, T>, TaskWaker>;

/// A future that the calling thread can poll.
pub(crate) trait Drive: Send + Sync {
    /// Polls the future, which was given work without being woken. If another thread is polling the future, that
    /// thread wakes the task afterwards, which then polls the future again.
    fn drive(self: Arc<Self>);

    /// Drops the future as soon as no other thread polls it. The task then never completes.
    fn stop(&self);
}

/// Wakes the [`InlineTask`].
pub(crate) struct TaskWaker {
    task: AtomicWaker,
    /// The runtime that owns the future's timers and sockets. A thread that drives the future may be in another
    /// runtime, or in none.
    runtime: Handle,
}

impl<T: Send + 'static> InlineTask<T> {
    /// Wraps a future for the caller to spawn as a task. Must be called in the runtime that the task is spawned in.
    pub(crate) fn new(future: impl Future<Output = T> + Send + 'static) -> Self {
        let scheduler = TaskWaker { task: AtomicWaker::new(), runtime: Handle::current() };
        Self(InlinePolled::new(Box::pin(future), scheduler))
    }

    /// Returns a handle by which other threads can poll the future, for as long as the task lives.
    pub(crate) fn driver(&self) -> Weak<dyn Drive> {
        Arc::<Inline<T>>::downgrade(&self.0)
    }
}

impl<T: Send + 'static> Future for InlineTask<T> {
    type Output = T;

    /// Polls the future unless another thread does. In that case the task is woken if there is more to do.
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.0.scheduler().task.register(cx.waker());
        self.0.poll_output()
    }
}

impl<T: Send + 'static> Drop for InlineTask<T> {
    fn drop(&mut self) {
        // The future holds its waker, which holds the future. Only taking the future out breaks this cycle.
        drop(self.0.take());
    }
}

impl<T: Send + 'static> Schedule<BoxFuture<'static, T>> for TaskWaker {
    /// Wakes the task, which then polls the future.
    fn schedule(future: &Arc<Inline<T>>) {
        future.scheduler().task.wake();
    }
}

impl<T: Send + 'static> Drive for Inline<T> {
    /// Polls the future within the runtime of its task, as the calling thread may be in another runtime or in none.
    fn drive(self: Arc<Self>) {
        let _entered = self.scheduler().runtime.enter();
        // The wakeup records the new work, in case another thread is polling the future and has already missed it.
        self.poll_after(|| ArcWake::wake_by_ref(&self));
    }

    fn stop(&self) {
        let _entered = self.scheduler().runtime.enter();
        drop(self.take());
    }
}

#[cfg(test)]
#[path = "inline_task_tests.rs"]
mod tests;
