//! Limits the connections of the server, without closing one that is doing work.
//!
//! A connection is *busy* from when a request has passed the access checks until its response ends. Beyond the limit,
//! such a request is refused. A few more connections may be open, so that probes and refusals get through. Beyond
//! those, the connection that has been idle or unauthenticated for the longest time is closed.

use std::{io, sync::Arc};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{AbortHandle, JoinSet},
    time::Instant,
};
use tracing::debug;

/// The default limit, unless the process may open too few files for it.
const DEFAULT_LIMIT: usize = 4096;
/// The number of connections that may be open besides the busy ones.
const SPARE: usize = 256;

/// The open connections.
pub(super) struct Connections {
    pub(super) tasks: JoinSet<()>,
    open: Vec<(AbortHandle, Arc<Connection>)>,
    limit: usize,
    permits: Arc<Semaphore>,
}

/// What the server knows of one connection.
pub(super) struct Connection {
    permits: Arc<Semaphore>,
    state: Mutex<State>,
}

enum State {
    Idle { since: Instant },
    Busy { _permit: OwnedSemaphorePermit },
}

/// One request. Its connection is idle again when this is dropped.
pub(super) struct Exchange(pub(super) Arc<Connection>);

impl Connections {
    pub(super) fn new(limit: Option<usize>) -> Self {
        let limit = limit.unwrap_or_else(default_limit).min(Semaphore::MAX_PERMITS);
        Self {
            tasks: JoinSet::new(),
            open: Vec::new(),
            limit,
            permits: Arc::new(Semaphore::new(limit)),
        }
    }

    /// Serves a new connection.
    pub(super) fn add<F>(&mut self, serve: impl FnOnce(Arc<Connection>) -> F)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        while self.tasks.try_join_next().is_some() {}
        if self.open.len() >= (self.limit + SPARE).min(2 * self.tasks.len() + 1) {
            self.open.retain(|(task, _)| !task.is_finished());
        }
        if self.open.len() >= self.limit + SPARE {
            self.close_idlest();
        }
        let state = Mutex::new(State::Idle { since: Instant::now() });
        let connection = Arc::new(Connection { permits: self.permits.clone(), state });
        let serving = serve(connection.clone());
        let task = self.tasks.spawn(async {
            if let Err(error) = serving.await {
                debug!(target: "dchan::http::server", %error, "HTTP connection ended");
            }
        });
        self.open.push((task, connection));
    }

    fn close_idlest(&mut self) {
        let idle =
            self.open.iter().enumerate().filter_map(|(at, (_, connection))| {
                match *connection.state.lock() {
                    State::Idle { since } => Some((since, at)),
                    State::Busy { .. } => None,
                }
            });
        if let Some((_, at)) = idle.min() {
            self.open.swap_remove(at).0.abort();
        }
    }
}

impl Exchange {
    /// Makes the connection busy. Returns `false` if too many are.
    pub(super) fn admit(&self) -> bool {
        let Ok(permit) = self.0.permits.clone().try_acquire_owned() else {
            return false;
        };
        *self.0.state.lock() = State::Busy { _permit: permit };
        true
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        // A request without access does not protect its connection from being closed.
        if matches!(*state, State::Busy { .. }) {
            *state = State::Idle { since: Instant::now() };
        }
    }
}

/// Leaves most of the process's files to the node, which needs them for its disk and its peers.
fn default_limit() -> usize {
    #[cfg(unix)]
    if let Some(files) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        return usize::try_from(files / 4)
            .map_or(DEFAULT_LIMIT, |most| most.clamp(1, DEFAULT_LIMIT));
    }
    DEFAULT_LIMIT
}
