//! Limits the connections of the server, without closing one that is doing work.
//!
//! A connection is *busy* from when a request has passed the access checks until its response ends. Beyond the limit,
//! such a request is refused. A few more connections may be open, so that probes and refusals get through. Beyond
//! those, the connection that has been idle or unauthenticated for the longest time is closed.
//!
//! Listeners with a subject stay busy for hours, so together they get only three quarters of the limit.
//!
//! A shutdown refuses further requests, and waits for those that are admitted. That includes the stream of a call, but no
//! listener.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{AbortHandle, JoinSet},
    time::Instant,
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};
use tracing::debug;

use super::{guard::Refusal, socket::WriteTimeout};

const OVERLOADED: Refusal = "this node has too many open requests: see `--http-connections`";
const STOPPING: Refusal = "this node is being shut down";

/// The default limit, unless the process may open too few files for it.
const DEFAULT_LIMIT: usize = 4096;
/// The number of connections that may be open besides the busy ones, unless the process may open too few files for it.
const SPARE: usize = 256;

/// The open connections.
pub(super) struct Connections {
    pub(super) tasks: JoinSet<()>,
    /// Each connection with its task. The entry of a connection that has ended stays until `add` sweeps the list.
    open: Vec<(AbortHandle, Arc<Connection>)>,
    /// How many connections may be busy.
    limit: usize,
    /// How many more may be open.
    spare: usize,
    /// Each busy connection holds one of these.
    permits: Arc<Semaphore>,
    /// Each listener with a subject also holds one of these.
    subscriber_permits: Arc<Semaphore>,
    /// The admitted requests that have no response yet, or whose stream goes on. It is closed when the node begins to shut down.
    pub(super) requests: TaskTracker,
}

/// What the server knows of one connection.
pub(super) struct Connection {
    permits: Arc<Semaphore>,
    subscriber_permits: Arc<Semaphore>,
    requests: TaskTracker,
    /// Whether any of its requests has passed the access checks.
    is_trusted: AtomicBool,
    pub(super) write_timeout: WriteTimeout,
    state: Mutex<State>,
}

enum State {
    Idle { since: Instant },
    Busy { _permit: OwnedSemaphorePermit },
}

/// One request and its response. The connection is idle again when this is dropped.
pub(super) struct Exchange(pub(super) Arc<Connection>);

impl Connections {
    pub(super) fn new(limit: Option<usize>) -> Self {
        // By default, five eighths of the process's files are left to the node, for its disk and its peers.
        let files = max_open_files();
        let default_limit = (files / 4).clamp(1, DEFAULT_LIMIT);
        let spare = (files / 8).clamp(1, SPARE);

        let limit = limit.unwrap_or(default_limit).min(Semaphore::MAX_PERMITS);
        Self {
            tasks: JoinSet::new(),
            open: Vec::new(),
            limit,
            spare,
            permits: Arc::new(Semaphore::new(limit)),
            subscriber_permits: Arc::new(Semaphore::new(limit * 3 / 4)),
            requests: TaskTracker::new(),
        }
    }

    /// Serves a new connection.
    pub(super) fn add<F>(&mut self, serve: impl FnOnce(Arc<Connection>) -> F)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        self.forget_ended();
        if self.is_full() {
            self.close_idlest();
        }

        let state = Mutex::new(State::Idle { since: Instant::now() });
        let connection = Arc::new(Connection {
            permits: self.permits.clone(),
            subscriber_permits: self.subscriber_permits.clone(),
            requests: self.requests.clone(),
            is_trusted: AtomicBool::new(false),
            write_timeout: WriteTimeout::default(),
            state,
        });
        let serving = serve(connection.clone());
        let task = self.tasks.spawn(async {
            if let Err(error) = serving.await {
                debug!(target: "dchan::http::server", %error, "HTTP connection ended");
            }
        });
        self.open.push((task, connection));
    }

    /// Waits until the connections that were closed to make room have freed their descriptors. A burst of new connections
    /// would otherwise outrun their tasks.
    pub(super) async fn wait_until_closed(&mut self) {
        while self.tasks.len() > self.limit + self.spare {
            self.tasks.join_next().await;
        }
    }

    fn is_full(&self) -> bool {
        self.open.len() >= self.limit + self.spare
    }

    /// Frees what is left of the connections that have ended.
    fn forget_ended(&mut self) {
        while self.tasks.try_join_next().is_some() {}

        // A sweep visits every entry, so it is put off until it is needed or would remove most of them.
        let is_mostly_ended = self.open.len() > 2 * self.tasks.len();
        if self.is_full() || is_mostly_ended {
            self.open.retain(|(task, _)| !task.is_finished());
        }
    }

    /// Closes the connection that has been idle for the longest time, if any is idle.
    fn close_idlest(&mut self) {
        let idle = self.open.iter().enumerate().filter_map(|(index, (_, connection))| {
            let since = connection.idle_since()?;
            Some((since, index))
        });
        if let Some((_, index)) = idle.min() {
            let (task, _) = self.open.swap_remove(index);
            task.abort();
        }
    }
}

impl Connection {
    pub(super) fn is_trusted(&self) -> bool {
        self.is_trusted.load(Relaxed)
    }

    /// Returns whether the node is shutting down.
    pub(super) fn is_draining(&self) -> bool {
        self.requests.is_closed()
    }

    /// Returns `None` if the connection is busy.
    fn idle_since(&self) -> Option<Instant> {
        match *self.state.lock() {
            State::Idle { since } => Some(since),
            State::Busy { .. } => None,
        }
    }
}

impl Exchange {
    /// Makes the connection busy, for a request that has passed the access checks. A shutdown waits until the token is
    /// dropped.
    pub(super) fn try_admit(&self) -> Result<TaskTrackerToken, Refusal> {
        self.0.is_trusted.store(true, Relaxed);
        self.0.write_timeout.set_long(false);

        // The token comes first, so a shutdown that begins now either waits for the request or refuses it.
        let token = self.0.requests.token();
        if self.0.is_draining() {
            return Err(STOPPING);
        }

        let permit = self.0.permits.clone().try_acquire_owned().map_err(|_| OVERLOADED)?;
        *self.0.state.lock() = State::Busy { _permit: permit };
        Ok(token)
    }

    /// Lets the client pause for as long as the caller of a stream may. That lasts until its next request, because the
    /// end of the response is written after the exchange.
    pub(super) fn allow_slow_reads(&self) {
        self.0.write_timeout.set_long(true);
    }

    /// Counts the request as a listener with a subject, until the permit is dropped. Returns `None` if there are too many.
    pub(super) fn try_admit_subscriber(&self) -> Option<OwnedSemaphorePermit> {
        self.0.subscriber_permits.clone().try_acquire_owned().ok()
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        // Only an admitted request restarts the idle time. A client without access could otherwise keep its connection
        // from being closed.
        if matches!(*state, State::Busy { .. }) {
            *state = State::Idle { since: Instant::now() };
        }
    }
}

/// Returns how many files the process may have open.
fn max_open_files() -> usize {
    #[cfg(unix)]
    if let Some(files) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        return usize::try_from(files).unwrap_or(usize::MAX);
    }
    usize::MAX
}
