//! Decides which task runs next, from the seed.
//!
//! All tasks of all processes are tasks of one tokio runtime with a paused clock, but each is behind a [`Gate`] that
//! lets it run only in its turn. The next turn goes to a random one of the woken tasks. The order in which they were
//! woken, which depends on tokio's own random numbers, therefore has no effect.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use dchan_core::internal::environment::{Environment, enter};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A run is in a livelock if its clock stands still for this many turns.
const MAX_TURNS_PER_INSTANT: u64 = 1 << 20;

pub(crate) struct Scheduler(Mutex<State>);

/// Whether a process runs.
#[derive(Debug, Default)]
pub(crate) struct Life {
    is_dead: AtomicBool,
    is_frozen: AtomicBool,
}

struct State {
    /// The tasks by their number. `None` once a task has ended.
    tasks: Vec<Option<Task>>,
    /// The woken tasks, in ascending order.
    ready: Vec<usize>,
    /// The woken tasks of frozen processes.
    parked: Vec<usize>,
    /// The tasks of killed processes. They are dropped before any other task runs, so that nothing that their
    /// destructors send can arrive.
    dying: VecDeque<usize>,
    turn: Option<usize>,
    dispatcher: Option<Waker>,
    rng: fastrand::Rng,
    turns: u64,
    /// The time at the last multiple of [`MAX_TURNS_PER_INSTANT`].
    last_check: Option<Instant>,
    is_livelocked: bool,
}

struct Task {
    life: Arc<Life>,
    /// Wakes the tokio task of the gate. `None` until that is first polled.
    gate: Option<Waker>,
    is_queued: bool,
}

/// The future that tokio polls in place of a task.
struct Gate {
    task: Arc<TaskWaker>,
    life: Arc<Life>,
    environment: Arc<dyn Environment>,
    future: Option<BoxFuture<'static, ()>>,
}

struct TaskWaker {
    scheduler: Arc<Scheduler>,
    number: usize,
}

impl Scheduler {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            tasks: Vec::new(),
            ready: Vec::new(),
            parked: Vec::new(),
            dying: VecDeque::new(),
            turn: None,
            dispatcher: None,
            rng: fastrand::Rng::new(),
            turns: 0,
            last_check: None,
            is_livelocked: false,
        })))
    }

    /// Starts the next turn whenever a timer has woken a task. Returns only if the run is in a livelock.
    pub(crate) async fn dispatch(self: Arc<Self>) {
        poll_fn(|cx| {
            let mut state = self.0.lock();
            state.dispatcher.get_or_insert_with(|| cx.waker().clone());
            if state.turn.is_none() {
                state.next_turn();
            }
            if state.is_livelocked {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Puts a future behind a gate, as a task of the process with this life and environment.
    pub(crate) fn adopt(
        self: &Arc<Self>,
        life: Arc<Life>,
        environment: Arc<dyn Environment>,
        future: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let mut state = self.0.lock();
        let number = state.tasks.len();
        state
            .tasks
            .push(Some(Task { life: life.clone(), gate: None, is_queued: false }));
        state.wake(number);
        let task = Arc::new(TaskWaker { scheduler: self.clone(), number });
        Box::pin(Gate { task, life, environment, future: Some(future) })
    }

    /// Drops all tasks of a process that has been marked as dead.
    pub(crate) fn reap(&self, life: &Arc<Life>) {
        let mut state = self.0.lock();
        let is_own = |task: &Task| Arc::ptr_eq(&task.life, life);
        let own = (0..state.tasks.len()).filter(|at| state.tasks[*at].as_ref().is_some_and(is_own));
        let own: Vec<_> = own.collect();
        state.dying.extend(own);
        state.wake_dispatcher();
    }

    /// Stops or continues all tasks of a process, as `SIGSTOP` and `SIGCONT` do.
    pub(crate) fn set_frozen(&self, life: &Life, is_frozen: bool) {
        life.is_frozen.store(is_frozen, SeqCst);
        let state = &mut *self.0.lock();
        state.ready.append(&mut state.parked);
        state.ready.sort_unstable();
        state.wake_dispatcher();
    }

    /// Returns the number of turns so far.
    pub(crate) fn turns(&self) -> u64 {
        self.0.lock().turns
    }
}

impl Life {
    pub(crate) fn is_dead(&self) -> bool {
        self.is_dead.load(SeqCst)
    }

    pub(crate) fn end(&self) {
        self.is_dead.store(true, SeqCst);
    }
}

impl State {
    fn wake(&mut self, number: usize) {
        let Some(task) = &mut self.tasks[number] else {
            return;
        };
        if task.life.is_dead() {
            self.dying.push_back(number);
        } else if !std::mem::replace(&mut task.is_queued, true) {
            let at = self.ready.partition_point(|other| *other < number);
            self.ready.insert(at, number);
        }
        self.wake_dispatcher();
    }

    /// Makes sure that another turn follows. A task that has the turn starts the next one itself.
    fn wake_dispatcher(&self) {
        if let (None, Some(dispatcher)) = (self.turn, &self.dispatcher) {
            dispatcher.wake_by_ref();
        }
    }

    fn next_turn(&mut self) {
        self.turn = None;
        while !self.is_livelocked
            && let Some(number) = self.dying.pop_front().or_else(|| self.take_ready())
        {
            let Some(task) = &mut self.tasks[number] else {
                continue;
            };
            if task.life.is_frozen.load(SeqCst) && !task.life.is_dead() {
                self.parked.push(number);
                continue;
            }
            task.is_queued = false;
            task.gate.iter().for_each(Waker::wake_by_ref);
            self.turn = Some(number);
            return self.count_turn();
        }
    }

    fn take_ready(&mut self) -> Option<usize> {
        let count = self.ready.len();
        (count > 0).then(|| self.ready.remove(self.rng.usize(..count)))
    }

    fn count_turn(&mut self) {
        self.turns += 1;
        if self.turns.is_multiple_of(MAX_TURNS_PER_INSTANT) {
            let now = Some(Instant::now());
            self.is_livelocked = std::mem::replace(&mut self.last_check, now) == now;
            self.dispatcher.iter().for_each(Waker::wake_by_ref);
        }
    }
}

impl Future for Gate {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { task, life, environment, future } = &mut *self;
        {
            let mut state = task.scheduler.0.lock();
            if let Some(task) = &mut state.tasks[task.number] {
                task.gate.get_or_insert_with(|| cx.waker().clone());
            }
            if state.turn != Some(task.number) {
                return Poll::Pending;
            }
        }
        // After the last poll, dropping the gate ends the turn.
        let Some(future) = future.as_mut().filter(|_| !life.is_dead()) else {
            return Poll::Ready(());
        };
        let waker = Waker::from(task.clone());
        let poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
        let polled = enter(environment.clone(), poll);
        if polled.is_pending() {
            task.scheduler.0.lock().next_turn();
        }
        polled
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        enter(self.environment.clone(), || self.future = None);
        let mut state = self.task.scheduler.0.lock();
        state.tasks[self.task.number] = None;
        if state.turn == Some(self.task.number) {
            state.next_turn();
        }
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.scheduler.0.lock().wake(self.number);
    }
}
