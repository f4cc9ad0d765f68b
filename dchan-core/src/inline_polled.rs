//! Inline polling: a future that is polled directly by the thread that gives it work, instead of by a fixed task.
//!
//! Waking a task costs a trip through the scheduler, often to another core. A thread that polls the future itself
//! avoids that latency. Only one thread polls at a time. That thread is responsible for wakeups during its poll. Later
//! wakeups go to a task that a [`Schedule`] chooses.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{
            AtomicBool,
            Ordering::{Relaxed, SeqCst},
        },
    },
    task::{Context, Poll},
};

use futures::task::{ArcWake, waker_ref};
use parking_lot::{Mutex, MutexGuard};

/// A future that several threads can poll, one at a time. It acts as its own waker.
///
/// A pending future holds its waker, which forms a reference cycle until the future completes or is
/// [taken](Self::take).
pub struct InlinePolled<F: Future, S> {
    state: Mutex<State<F>>,
    /// A thread is polling the future, and checks for wakeups afterwards, so wakers need not schedule a task.
    is_polled: AtomicBool,
    /// The future was woken after the last poll began.
    has_event: AtomicBool,
    scheduler: S,
}

enum State<F: Future> {
    Running(F),
    Ended(F::Output),
    Taken,
}

/// Chooses the task that polls an [`InlinePolled`] future after a wakeup.
pub trait Schedule<F: Future>: Sized + Send + Sync + 'static {
    /// Arranges for a task to poll the future soon. It is called after the future has completed or was woken, as soon
    /// as no thread is polling it.
    fn schedule(future: &Arc<InlinePolled<F, Self>>);
}

impl<F, S> InlinePolled<F, S>
where
    F: Future<Output: Send> + Send + Unpin + 'static,
    S: Schedule<F>,
{
    /// Wraps `future`. It is first polled by [`poll_after`](Self::poll_after) or [`poll_output`](Self::poll_output).
    pub fn new(future: F, scheduler: S) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State::Running(future)),
            is_polled: AtomicBool::new(false),
            has_event: AtomicBool::new(true),
            scheduler,
        })
    }

    /// Returns the scheduler that was passed to [`new`](Self::new), so that [`Schedule::schedule`] can reach its state.
    pub fn scheduler(&self) -> &S {
        &self.scheduler
    }

    /// Returns whether the future was woken since its last poll began, or has never been polled.
    pub fn has_event(&self) -> bool {
        self.has_event.load(SeqCst)
    }

    /// Runs `act`, which gives the future work and wakes it, and then polls the future.
    ///
    /// If another thread is polling the future, this only runs `act`. When that thread's poll returns, it schedules a
    /// [task](Schedule) to poll the future again.
    pub fn poll_after<T>(self: &Arc<Self>, act: impl FnOnce() -> T) -> T {
        // The guard is taken first, so that the wakeup in `act` does not schedule a task.
        let guard = PollGuard::begin(self);
        let result = act();

        if let Some(mut guard) = guard {
            guard.poll();
        }
        result
    }

    /// Polls the future unless another thread is doing so, and returns its output if it has completed. This is meant
    /// for the [scheduled](Schedule) task that awaits the output. The output is returned only once.
    pub fn poll_output(self: &Arc<Self>) -> Poll<F::Output> {
        let Some(mut guard) = PollGuard::begin(self) else {
            return Poll::Pending;
        };

        guard.poll();
        match guard.take_output() {
            Some(output) => Poll::Ready(output),
            None => Poll::Pending,
        }
    }

    /// Removes and returns the future, so that it is not polled again. Blocks while another thread is polling it. If
    /// the future has completed, returns `None` and drops any output that was not collected.
    pub fn take(&self) -> Option<F> {
        let state = std::mem::replace(&mut *self.state.lock(), State::Taken);
        match state {
            State::Running(future) => Some(future),
            State::Ended(_) | State::Taken => None,
        }
    }
}

impl<F, S> ArcWake for InlinePolled<F, S>
where
    F: Future<Output: Send> + Send + Unpin + 'static,
    S: Schedule<F>,
{
    /// Records the event. Schedules a task only if no thread polls the future: otherwise that thread sees the event
    /// afterwards.
    fn wake_by_ref(this: &Arc<Self>) {
        // Dropping a `PollGuard` writes `is_polled` and then reads `has_event`, the mirror image of these steps. With
        // `SeqCst`, at least one of the two threads sees the other's write, so no wakeup is lost.
        this.has_event.store(true, SeqCst);
        if !this.is_polled.load(SeqCst) {
            S::schedule(this);
        }
    }
}

/// The right to poll the future. One thread has it at a time.
struct PollGuard<'a, F: Future, S: Schedule<F>> {
    future: &'a Arc<InlinePolled<F, S>>,
    /// The lock of the future. It is `None` only while the guard is being dropped.
    state: Option<MutexGuard<'a, State<F>>>,
    /// The future has ended while this thread polled it.
    has_ended: bool,
}

impl<'a, F, S> PollGuard<'a, F, S>
where
    F: Future<Output: Send> + Send + Unpin + 'static,
    S: Schedule<F>,
{
    /// Acquires the right to poll the future, without polling it. `None` if another thread has that right.
    fn begin(future: &'a Arc<InlinePolled<F, S>>) -> Option<Self> {
        let state = future.state.try_lock()?;
        // A waker that still reads the old value only schedules a task unnecessarily.
        future.is_polled.store(true, Relaxed);
        Some(Self { future, state: Some(state), has_ended: false })
    }

    /// Polls the future once, unless it has ended. Events during the poll are handled when the guard is dropped.
    fn poll(&mut self) {
        let Some(state) = self.state.as_deref_mut() else {
            return;
        };

        // This poll covers all events until here. A swap, unlike a store, also makes the work of their wakers visible.
        self.future.has_event.swap(false, SeqCst);
        let State::Running(future) = state else {
            return;
        };

        let waker = waker_ref(self.future);
        let polled = Pin::new(future).poll(&mut Context::from_waker(&waker));
        if let Poll::Ready(output) = polled {
            *state = State::Ended(output);
            self.has_ended = true;
        }
    }

    /// Returns the output if the future has ended. Only the first call gets it.
    fn take_output(&mut self) -> Option<F::Output> {
        let state = self.state.as_deref_mut()?;
        if !matches!(state, State::Ended(_)) {
            return None;
        }

        match std::mem::replace(state, State::Taken) {
            State::Ended(output) => Some(output),
            State::Running(_) | State::Taken => None,
        }
    }
}

impl<F: Future, S: Schedule<F>> Drop for PollGuard<'_, F, S> {
    fn drop(&mut self) {
        self.future.is_polled.store(false, SeqCst);
        // Release the lock first. Otherwise the scheduled task would find it held, and leave the wakeup to this thread.
        drop(self.state.take());

        // A task must poll again if the future was woken during this poll. It must also learn that the future has
        // ended, because this thread may not be the one that waits for the output.
        if self.has_ended || self.future.has_event.load(SeqCst) {
            S::schedule(self.future);
        }
    }
}
