//! The seam through which a simulation replaces the scheduler, the disk, the wall clock and the system's randomness.
//!
//! A simulation runs many processes on one thread, and [enters](enter) the [`Environment`] of a process whenever it
//! runs that process's code. Everywhere else there is no environment, and each function here does what its counterpart
//! in tokio or the standard library does.
//!
//! A run can be repeated from its seed only if all code follows these rules:
//!
//! - Every future that is spawned passes through [`task`].
//! - Every `select!` is `biased`, because tokio's random numbers cannot be seeded.
//! - A wait on a tokio `watch` passes through [`in_order`] if it can be one of several in a `FuturesUnordered`.
//! - Files are accessed through [`fs`](super::fs), and the wall clock through [`wall_clock`].
//! - Random numbers come from [`unpredictable`], or from a generator with a configured seed.
//! - The iteration order of a `HashMap` decides nothing.

mod wake_order;

use std::{
    any::Any,
    cell::{Cell, RefCell},
    future::pending,
    hash::{BuildHasher, RandomState},
    io,
    path::Path,
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use futures::{
    FutureExt,
    future::{BoxFuture, Either},
};
use tokio::{sync::oneshot, task::JoinHandle, time::sleep};

pub use wake_order::in_order;
use wake_order::release_wakes;

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Environment>>> = const { RefCell::new(None) };
    static SEEDED: Cell<Option<fastrand::Rng>> = const { Cell::new(None) };
}

/// What a simulated process has instead of an operating system.
pub trait Environment: Send + Sync {
    /// Makes `task` a task of this process. The returned future polls it whenever the simulation gives it a turn, and
    /// drops it when the process is killed.
    fn adopt(self: Arc<Self>, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;

    /// Returns the time on the wall clock of the process's machine.
    fn wall_clock(&self) -> SystemTime;

    /// Returns for how long the process's machine has been suspended in all. tokio's clock does not count that time.
    fn time_suspended(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the disk of the process's machine.
    fn file_system(&self) -> &dyn FileSystem;

    /// Returns how long the next piece of blocking work on the disk takes.
    fn disk_latency(&self) -> Duration;

    /// Returns how long the next piece of work takes that only reads.
    fn read_latency(&self) -> Duration;

    /// Returns the cell for the schemas that this process has learned, which a real process keeps in a `static`.
    fn schemas(&self) -> &OnceLock<Box<dyn Any + Send + Sync>>;

    /// Learns of something that the process has just done.
    fn observe(&self, _step: Step) {}
}

/// A step whose mistake shows to users only under a rare second fault. A simulation checks it directly.
///
/// A `member` is one replica of the queues, and an `entry` is a term with an index.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Step {
    /// The member has granted its vote, or has asked for votes.
    Voted { member: u64, term: u64 },
    /// The member has told a leader that it has stored the entries up to this one.
    Stored { member: u64, entry: (u64, u64) },
    /// The member drops its entries from this index on, because a leader lacks them.
    Truncated { member: u64, from: u64 },
    /// The member has read its files, which have this term and end with this entry.
    Opened { member: u64, term: u64, last: Option<(u64, u64)> },
    /// The leader with this fencing token believes that no later one exists.
    Leased { group: u64, fence: u64 },
    /// The leader with this token sends a job to a worker.
    HandedOut { fence: u64 },
    /// The leader with this token has got a node's answer about the jobs of earlier leaders.
    Searched { node: u64, fence: u64 },
    /// From now on, the process begins no job with a lower token.
    Fenced { fence: u64 },
    /// A worker of the process begins a job with this token.
    Began { fence: u64 },
}

/// Tells a simulation of a step. Outside a simulation, `step` is not called.
#[inline]
pub fn observe(step: impl FnOnce() -> Step) {
    if let Some(environment) = current() {
        environment.observe(step());
    }
}

/// A simulated file system. The methods behave like the functions of [`fs`](super::fs) with the same names.
#[expect(missing_docs, reason = "the functions of `fs` describe them")]
pub trait FileSystem {
    fn open(&self, path: &Path, may_create: bool) -> io::Result<Box<dyn OpenFile>>;
    fn exists(&self, path: &Path) -> bool;
    fn is_dir(&self, path: &Path) -> bool;
    fn names(&self, dir: &Path) -> io::Result<Vec<String>>;
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file, or a directory with all its content.
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the total and the free space, in bytes.
    fn space(&self) -> (u64, u64);
}

/// A file of a [`FileSystem`]. The methods behave like those of [`File`](super::fs::File).
#[expect(missing_docs, reason = "the methods of `File` describe them")]
pub trait OpenFile: Send + Sync {
    fn size(&self) -> io::Result<u64>;
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
    /// Takes the file's lock, and returns `false` if another open file has it.
    fn try_lock(&self) -> bool;
    fn unlock(&self);
}

/// Runs `code` as a part of the process that has this environment.
pub fn enter<T>(environment: Arc<dyn Environment>, code: impl FnOnce() -> T) -> T {
    /// Restores the previous environment, even if `code` panics.
    struct Restore(Option<Arc<dyn Environment>>);

    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.replace(self.0.take());
            release_wakes();
        }
    }

    let previous = CURRENT.replace(Some(environment));
    let _restore = Restore(previous);
    code()
}

/// Returns the environment of the simulated process that is running, or `None` outside a simulation.
pub fn current() -> Option<Arc<dyn Environment>> {
    // A thread that is exiting may still drop a node after its thread-local values are gone, where `with` would panic.
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Prepares a future to be spawned as a task of the running process.
pub fn task<F>(future: F) -> Either<F, BoxFuture<'static, F::Output>>
where
    F: Future<Output: Send> + Send + 'static,
{
    match current() {
        None => Either::Left(future),
        Some(environment) => Either::Right(adopted(environment, Box::pin(future))),
    }
}

/// Runs blocking work on the disk in tokio's blocking pool. In a simulation, the work runs in a task instead, in one
/// step at the end of the disk's latency.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    spawn_after(|environment| environment.disk_latency(), Box::new(work))
}

/// Like [`spawn_blocking`], for work that only reads.
pub fn spawn_reading<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    spawn_after(|environment| environment.read_latency(), Box::new(work))
}

/// Runs `work` in tokio's blocking pool, or in a simulation after the `latency` that the environment chooses.
///
/// The work is boxed, so that all callers with the same type of result share tokio's task code.
fn spawn_after<T: Send + 'static>(
    latency: fn(&dyn Environment) -> Duration,
    work: Box<dyn FnOnce() -> T + Send>,
) -> JoinHandle<T> {
    let Some(environment) = current() else {
        return tokio::task::spawn_blocking(work);
    };

    let delay = latency(&*environment);
    let working = async move {
        sleep(delay).await;
        work()
    };
    tokio::spawn(adopted(environment, Box::pin(working)))
}

/// Returns the time on the wall clock, which can jump.
#[expect(clippy::disallowed_methods, reason = "the callers need a time that other processes know")]
pub fn wall_clock() -> SystemTime {
    current().map_or_else(SystemTime::now, |environment| environment.wall_clock())
}

/// Returns a random number that depends on no seed of the application. Only a simulation, and a test that has called
/// [`replace_generator`], can repeat it. All that must be unique comes from here.
pub fn unpredictable() -> u64 {
    if let Some(mut generator) = SEEDED.take() {
        let number = generator.u64(..);
        SEEDED.set(Some(generator));
        return number;
    }

    match current() {
        // This is SipHash under a new key each time. The operating system chooses a thread's first key, of 128 bits.
        None => RandomState::new().hash_one(0u8),
        #[expect(clippy::disallowed_methods, reason = "a simulation owns its thread, and seeds it")]
        Some(_) => fastrand::u64(..),
    }
}

/// Returns an [`unpredictable`] number that is large enough to identify a job.
pub fn unique_id() -> u128 {
    (u128::from(unpredictable()) << 64) | u128::from(unpredictable())
}

/// Returns an [`unpredictable`] number from 0 to 1.
pub fn jitter() -> f64 {
    unpredictable() as f64 / u64::MAX as f64
}

/// Makes [`unpredictable`] on this thread draw from `generator`, so that a test cluster can be repeated. `None` ends
/// that. Returns the generator that was in use.
pub fn replace_generator(generator: Option<fastrand::Rng>) -> Option<fastrand::Rng> {
    SEEDED.replace(generator)
}

/// Makes `future` a task of a simulated process. The returned future never completes if that process is killed.
fn adopted<T: Send + 'static>(
    environment: Arc<dyn Environment>,
    future: BoxFuture<'static, T>,
) -> BoxFuture<'static, T> {
    // An environment adopts only futures without a result, so the output takes a detour through a channel.
    let (finished, output) = oneshot::channel();
    let reporting = future.map(|output| drop(finished.send(output)));
    let running = environment.adopt(Box::pin(reporting));

    Box::pin(async move {
        running.await;
        match output.await {
            Ok(output) => output,
            // The process was killed, and so was anything that waits for this task.
            Err(_) => pending().await,
        }
    })
}
