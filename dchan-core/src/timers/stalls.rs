//! A watchdog that keeps the I/O and timers of a tokio runtime running while tasks block its worker threads.
//!
//! One idle worker thread of a runtime polls for I/O and timer events. When an event arrives, that thread runs the
//! woken tasks, and tokio does not hand the polling to another thread. If one of those tasks computes for a minute, no
//! other task receives its I/O or timer events for a minute, even if all other threads are idle. Spawning a task makes
//! tokio wake an idle thread, which takes over the polling after it has run that task.
//!
//! One dedicated thread per process, which no task can block, monitors every runtime that has a node. It spawns a short
//! task when it finds a blocked worker thread, and logs when all of them are blocked.
//!
//! A worker thread is *parked* while it sleeps for lack of tasks, *busy* otherwise, and *blocked* if it has been busy
//! without progress for a whole `CHECK_INTERVAL`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use tokio::{runtime::Handle, time::Instant};
use tracing::{Span, info, warn};

use crate::LogLimit;

/// The interval between two checks. It bounds how long I/O and timers can be stalled.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The interval between two checks while all runtimes have been idle for a while and no message arrives.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The watchdog switches to the idle interval after this many consecutive checks have found all runtimes idle.
const CHECKS_UNTIL_IDLE: u32 = 40;
/// Shorter stalls are not logged.
const MIN_LOGGED_STALL: Duration = Duration::from_secs(1);

static WATCH: Watch = Watch {
    nodes: Mutex::new(Nodes { runtimes: Vec::new(), are_watched: false }),
    changed: Condvar::new(),
    is_resting: AtomicBool::new(false),
};

/// The state that the watchdog thread shares with the nodes.
struct Watch {
    nodes: Mutex<Nodes>,
    /// Wakes the watchdog from the idle interval.
    changed: Condvar,
    /// The watchdog *rests*: it is using the idle interval.
    is_resting: AtomicBool,
}

struct Nodes {
    /// One entry per node, even if several nodes share a runtime.
    runtimes: Vec<Arc<Watched>>,
    /// The watchdog thread is running. It ends when no node is left.
    are_watched: bool,
}

/// The runtime of one node.
struct Watched {
    runtime: Handle,
    span: Span,
    /// Does the work of the node's tasks that may be stuck behind one which blocks its thread: it sends what waits for
    /// the node's connections.
    unstick: Box<dyn Fn() + Send + Sync>,
    log: LogLimit,
    threads: Mutex<Threads>,
}

/// The worker threads of one runtime.
struct Threads {
    all: Vec<Worker>,
    /// Since when all threads have been blocked, once that has lasted for [`MIN_LOGGED_STALL`].
    blocked_since: Option<Instant>,
}

/// The last observed state of one worker thread of a runtime.
#[derive(Clone, Copy)]
struct Worker {
    /// How often the thread has parked or unparked. The number is odd while it is parked.
    parks: u64,
    /// How long the thread has worked. tokio updates this between tasks.
    worked: Duration,
    /// Since when both values have been the same.
    since: Instant,
}

impl Worker {
    fn is_parked(&self) -> bool {
        !self.parks.is_multiple_of(2)
    }

    /// Whether the thread has been running without any visible progress for a whole interval.
    fn is_blocked(&self, now: Instant) -> bool {
        !self.is_parked() && now.duration_since(self.since) >= CHECK_INTERVAL
    }
}

/// What a check finds in a runtime.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    /// All worker threads are parked.
    Idle,
    Busy,
}

/// A guard that keeps a runtime monitored until it is dropped.
pub(crate) struct RuntimeWatch(Arc<Watched>);

impl RuntimeWatch {
    /// Starts to monitor the current runtime, without keeping it alive. Log lines about it use `span`. While a task
    /// blocks one of the runtime's threads, another thread calls `unstick` repeatedly. This is needed because the task
    /// that was woken last on the blocked thread stays in that thread's LIFO slot, where no other thread can steal it.
    pub(crate) fn start(span: Span, unstick: impl Fn() + Send + Sync + 'static) -> Self {
        let runtime = Handle::current();
        let worker = Worker { parks: 0, worked: Duration::ZERO, since: Instant::now() };
        let all = vec![worker; runtime.metrics().num_workers()];
        let threads = Mutex::new(Threads { all, blocked_since: None });
        let watched = Arc::new(Watched {
            runtime,
            span,
            unstick: Box::new(unstick),
            log: LogLimit::default(),
            threads,
        });

        let mut nodes = WATCH.nodes.lock();
        nodes.runtimes.push(watched.clone());
        if !nodes.are_watched {
            match thread::Builder::new().name("dchan-stalls".into()).spawn(watch) {
                Ok(_detached) => nodes.are_watched = true,
                // The next node that starts tries again.
                Err(error) => {
                    // The lock is released first, because subscribers of the log may start and drop nodes.
                    drop(nodes);
                    warn!(%error, "no thread can be started: a task that blocks its thread may cut this node off");
                }
            }
        }

        Self(watched)
    }
}

impl Drop for RuntimeWatch {
    fn drop(&mut self) {
        WATCH.nodes.lock().runtimes.retain(|other| !Arc::ptr_eq(other, &self.0));
        WATCH.changed.notify_one();
    }
}

/// Switches the watchdog back to the short interval. Called when the application receives messages, because it may then
/// start to compute.
#[inline]
pub(crate) fn on_delivery() {
    if WATCH.is_resting.load(Relaxed) {
        end_rest();
    }
}

#[cold]
fn end_rest() {
    let was_resting = WATCH.is_resting.swap(false, Relaxed);
    if was_resting {
        WATCH.changed.notify_one();
    }
}

impl Watched {
    /// Spawns a task if some threads of the runtime are blocked and others idle. Logs if all have been blocked for
    /// [`MIN_LOGGED_STALL`].
    fn check(self: &Arc<Self>) -> Activity {
        let mut threads = self.threads.lock();
        let metrics = self.runtime.metrics();
        let now = Instant::now();

        for (index, worker) in threads.all.iter_mut().enumerate() {
            let parks = metrics.worker_park_unpark_count(index);
            let worked = metrics.worker_total_busy_duration(index);
            if parks != worker.parks || worked != worker.worked {
                *worker = Worker { parks, worked, since: now };
            }
        }

        let count = threads.all.len();
        let busy = threads.all.iter().filter(|worker| !worker.is_parked()).count();
        let are_all_busy = busy == count;

        // Being busy is not enough: a thread that runs many short tasks polls I/O and timers between them. Waking
        // another thread in that case would spread the tasks of a connection over several threads.
        if !are_all_busy && threads.all.iter().any(|worker| worker.is_blocked(now)) {
            let watched = self.clone();
            self.runtime.spawn(async move { (watched.unstick)() });
        }

        // The whole runtime is blocked since the last progress of any of its threads.
        let last_progress = threads.all.iter().map(|worker| worker.since).max();
        let blocked_since =
            last_progress.filter(|since| are_all_busy && now - *since >= MIN_LOGGED_STALL);
        let was_blocked_since = std::mem::replace(&mut threads.blocked_since, blocked_since);
        drop(threads);

        if was_blocked_since != blocked_since {
            self.log(was_blocked_since, blocked_since, now, count);
        }

        if busy == 0 { Activity::Idle } else { Activity::Busy }
    }

    /// Logs that a stall of all threads has `ended`, that one is `ongoing`, or both. Each is given by its start.
    fn log(&self, ended: Option<Instant>, ongoing: Option<Instant>, now: Instant, threads: usize) {
        let _in_node = self.span.enter();
        let seconds = |since: Instant| (now - since).as_secs_f32();

        if let Some(since) = ended {
            info!(seconds = seconds(since), "the tokio runtime is no longer blocked");
        }
        if let Some(since) = ongoing
            && let Some(held) = self.log.pass("blocked")
        {
            warn!(
                threads,
                seconds = seconds(since),
                suppressed = held.lines(),
                "all threads of the tokio runtime are blocked: other nodes will miss this one; compute in `spawn_blocking`, or start the node on a runtime of its own"
            );
        }
    }
}

/// Monitors all runtimes until no node is left.
fn watch() {
    let mut idle_checks = 0;
    let mut nodes = WATCH.nodes.lock();
    while !nodes.runtimes.is_empty() {
        // The checks run without the lock, because subscribers of the log may start and drop nodes.
        let runtimes = nodes.runtimes.clone();
        drop(nodes);

        let mut is_any_busy = false;
        for runtime in &runtimes {
            let activity = runtime.check();
            is_any_busy |= activity == Activity::Busy;
        }
        drop(runtimes);
        idle_checks = if is_any_busy { 0 } else { idle_checks + 1 };

        nodes = WATCH.nodes.lock();
        if idle_checks < CHECKS_UNTIL_IDLE {
            WATCH.changed.wait_for(&mut nodes, CHECK_INTERVAL);
            continue;
        }

        WATCH.is_resting.store(true, Relaxed);
        WATCH.changed.wait_for(&mut nodes, IDLE_CHECK_INTERVAL);
        let is_still_resting = WATCH.is_resting.swap(false, Relaxed);
        if !is_still_resting {
            // `on_delivery` has ended the rest, and the application may be about to compute.
            idle_checks = 0;
        }
    }

    nodes.are_watched = false;
}
