//! The settings of a test cluster.

use std::{
    env,
    future::{Future, IntoFuture},
    path::PathBuf,
    pin::Pin,
    time::SystemTime,
};

use dchan_core::{Config, internal::environment};

use super::Cluster;

/// The environment variable that holds the seed of a run to reproduce.
pub(super) const SEED_VARIABLE: &str = "DCHAN_SEED";

/// Configures a test [`Cluster`]. Await it to start the cluster.
#[derive(Debug)]
#[must_use = "a cluster starts when this is awaited"]
pub struct StartCluster {
    nodes: usize,
    founders: usize,
    seed: Option<u64>,
    config: Config,
    data_dir: Option<PathBuf>,
    /// The time on the founders' wall clocks when the cluster starts.
    start: Option<SystemTime>,
}

impl StartCluster {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            nodes,
            founders: 0,
            seed: None,
            config: Config::default(),
            data_dir: None,
            start: None,
        }
    }

    /// Sets the seed of the run. See [Repeating a run](crate::testing#repeating-a-run).
    ///
    /// The default is the value of the environment variable `DCHAN_SEED`, or a random seed if that is not set.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Modifies the limits and timeouts of all nodes, like [`Builder::config`](crate::Builder::config).
    pub fn config(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self
    }

    /// Gives each node a data directory under `path`.
    ///
    /// A [founder](Self::founders) stores its replica of the queues there. A restarted node uses the same directory again.
    #[cfg(feature = "queue")]
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(path.into());
        self
    }

    /// Makes the first `count` nodes the founders, which keep [queues](crate::Node::jobs). By default,
    /// a test cluster has no founders.
    ///
    /// The founders run the real Raft code for these queues. Its files are in a temporary directory unless there is a
    /// [`data_dir`](Self::data_dir), and are not fsynced. They survive a [`restart`](Cluster::restart).
    ///
    /// # Panics
    ///
    /// Panics if the cluster has fewer nodes.
    #[cfg(feature = "queue")]
    #[track_caller]
    pub fn founders(mut self, count: usize) -> Self {
        assert!(count <= self.nodes, "{count} founders: expected at most {}", self.nodes);
        self.founders = count;
        self
    }

    /// Sets the time of day at which the cluster starts, for cron schedules. The default is the present time.
    ///
    /// From there, the founders' clocks follow that of tokio, also when it is paused. See [`Cluster::skip`].
    #[cfg(feature = "queue")]
    pub fn wall_clock(mut self, start: SystemTime) -> Self {
        self.start = Some(start);
        self
    }
}

impl IntoFuture for StartCluster {
    type Output = Cluster;
    type IntoFuture = Pin<Box<dyn Future<Output = Cluster> + Send>>;

    /// Starts the nodes.
    ///
    /// # Panics
    ///
    /// Panics if a setting is out of range, if `DCHAN_SEED` is not a number, or if the tokio runtime has no timer.
    fn into_future(self) -> Self::IntoFuture {
        // The default configuration has a random seed.
        let seed = self.seed.or_else(seed_of_environment).unwrap_or(self.config.seed);
        let start = self.start.unwrap_or_else(environment::wall_clock);
        Box::pin(Cluster::start_nodes(
            self.nodes,
            self.founders,
            seed,
            self.config,
            self.data_dir,
            start,
        ))
    }
}

fn seed_of_environment() -> Option<u64> {
    let text = env::var(SEED_VARIABLE).ok()?;
    match text.parse() {
        Ok(seed) => Some(seed),
        Err(_) => panic!("{SEED_VARIABLE} is {text:?}: expected a number"),
    }
}
