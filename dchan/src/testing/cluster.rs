//! The test cluster: its simulated processes, and the faults that a test can cause.
//!
//! Nodes are known by their numbers, which the parameters `at`, `a` and `b` hold.
//!
//! A fault has up to two parts. The `MemoryNetwork` carries the frames between the nodes. The `SharedView` stands in
//! for the membership and does not use that network, so isolating or killing a node must cut it off from both.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::Future,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use dchan_core::{Addr, Config, Faults, MemoryNetwork, NodeId, NodeOptions, internal::Erased};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{
    membership::SharedView,
    process::{NodeSetup, Process},
    start::{SEED_VARIABLE, StartCluster},
};
use crate::Node;

/// A cluster of nodes in this process, connected by a simulated network with fault injection.
///
/// See the [module documentation](crate::testing) for an example. Nodes are numbered from 0. Dropping the cluster kills
/// all nodes and leaves no tasks behind.
///
/// # Panics
///
/// Every method that takes a node number panics if that node does not exist. Methods that take two node numbers also
/// panic if they are equal.
pub struct Cluster {
    seed: u64,
    config: Config,
    network: MemoryNetwork,
    view: Arc<SharedView>,
    state: Mutex<State>,
    /// This field comes after `state`, so that the processes are dropped before their temporary directory.
    #[cfg(feature = "queue")]
    replicas: super::replicas::Replicas,
}

#[derive(Default)]
struct State {
    /// By the number of the node.
    processes: BTreeMap<usize, Process>,
    /// The partitions that the test has asked for, the lower number first. `kill` adds others for a moment, and must
    /// not heal these.
    partitions: BTreeSet<(usize, usize)>,
    faults: Faults,
}

impl Cluster {
    /// Starts a cluster with the given number of nodes. Configure the returned [`StartCluster`], then await it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() {
    /// use std::time::Duration;
    /// use dchan::testing::Cluster;
    ///
    /// let cluster = Cluster::start(3).seed(7).config(|c| c.times.lane = Duration::from_secs(5)).await;
    /// # assert_eq!((cluster.seed(), cluster.node(2).view().borrow().nodes.len()), (7, 3));
    /// # }
    /// ```
    pub fn start(nodes: usize) -> StartCluster {
        StartCluster::new(nodes)
    }

    pub(super) async fn start_nodes(
        nodes: usize,
        founders: usize,
        seed: u64,
        config: Config,
        #[cfg_attr(
            not(feature = "queue"),
            expect(unused_variables, reason = "there are no queues")
        )]
        data_dir: Option<PathBuf>,
        #[cfg_attr(
            not(feature = "queue"),
            expect(unused_variables, reason = "there are no schedules")
        )]
        start: SystemTime,
    ) -> Self {
        let view = SharedView::new((0..founders).map(identity).collect());
        let cluster = Self {
            #[cfg(feature = "queue")]
            replicas: super::replicas::Replicas::new(founders, data_dir, start),
            seed,
            config,
            network: MemoryNetwork::new(seed),
            view,
            state: Mutex::default(),
        };

        for at in 0..nodes {
            let process = cluster.start_process(at).await;
            cluster.state.lock().processes.insert(at, process);
        }
        cluster
    }

    fn start_process(&self, at: usize) -> Erased<'_, Process> {
        Erased::new(async move {
            #[cfg_attr(not(feature = "queue"), expect(unused_mut, reason = "no tag is added"))]
            let mut setup = self.prepare(at);
            #[cfg(feature = "queue")]
            self.replicas.add_tag(at, &mut setup.options);

            let process = Process::start(setup).await;
            #[cfg(feature = "queue")]
            self.replicas.start(at, &process.node);
            process
        })
    }

    /// Returns what a new process of a node is started with.
    fn prepare(&self, at: usize) -> NodeSetup {
        let (id, addr) = identity(at);
        let (member, incarnation) = self.view.member();

        let mut options = NodeOptions::new(addr.clone());
        options.id = id;
        options.incarnation = incarnation;
        options.config = self.config.clone();
        // No two processes have the same incarnation, so each gets a seed of its own.
        options.config.seed = self.seed.wrapping_add(incarnation.0);

        NodeSetup { options, transport: self.network.transport(&addr), member }
    }

    /// Returns the node with the given number, as the same type that the application uses in production.
    ///
    /// The node runs until it is shut down or killed, even if the application drops its handle. A
    /// [`restart`](Self::restart) replaces it with a new node.
    #[track_caller]
    pub fn node(&self, at: usize) -> Node {
        self.with_process(at, |process| process.node.clone())
    }

    /// Returns the seed of this run. See [Repeating a run](crate::testing#repeating-a-run).
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Spawns an application task in the simulated process of a node, so that [`kill`](Self::kill) aborts the task
    /// together with the node.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() {
    /// # let cluster = dchan::testing::Cluster::start(2).await;
    /// let node = cluster.node(1);
    /// let serving = cluster.spawn(1, async move {
    ///     let requests = node.receiver::<String>("requests").skip_unreadable();
    ///     let mut requests = requests.await.unwrap();
    ///     while let Ok(Some(request)) = requests.recv().await { /* … */ }
    /// });
    /// cluster.kill(1).await;
    /// assert!(serving.await.unwrap_err().is_cancelled());
    /// # }
    /// ```
    #[track_caller]
    pub fn spawn<F>(&self, at: usize, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.with_process(at, |process| process.spawn(task))
    }

    /// Creates a network partition between two nodes, until [`heal`](Self::heal) is called.
    ///
    /// Traffic between the two nodes is silently lost, and neither gets an error. The rest of the cluster can still
    /// reach both.
    #[track_caller]
    pub fn partition(&self, a: usize, b: usize) {
        let [from, to] = self.addrs(a, b);
        self.state.lock().partitions.insert(pair(a, b));
        self.network.partition(&from, &to);
    }

    /// Ends a [`partition`](Self::partition). If a connection lost data during the partition, it breaks and the nodes
    /// reconnect.
    #[track_caller]
    pub fn heal(&self, a: usize, b: usize) {
        let [from, to] = self.addrs(a, b);
        self.state.lock().partitions.remove(&pair(a, b));
        self.network.heal(&from, &to);
    }

    /// Cuts a node off from all other nodes and from the membership, as if its network cable were unplugged.
    ///
    /// Opening a receiver on the isolated node waits, and after 10 s the other nodes remove it from their membership
    /// view. Call [`reconnect`](Self::reconnect) to end the isolation.
    #[track_caller]
    pub fn isolate(&self, at: usize) {
        self.with_process(at, Process::isolate);
        for other in self.others(at) {
            self.partition(at, other);
        }
    }

    /// Ends the [isolation](Self::isolate) of a node and every [`partition`](Self::partition) that involves it. Other
    /// isolated nodes remain isolated.
    #[track_caller]
    pub fn reconnect(&self, at: usize) {
        self.with_process(at, Process::reconnect);
        for other in self.others(at) {
            if !self.is_isolated(other) {
                self.heal(at, other);
            }
        }
    }

    /// Ends every [`partition`](Self::partition) and every [isolation](Self::isolate).
    pub fn heal_all(&self) {
        for at in self.numbers() {
            self.reconnect(at);
        }
    }

    /// Breaks the connection between two nodes once.
    ///
    /// Frames in flight are lost, and both nodes see a connection error and reconnect. Their channels lose no messages.
    #[track_caller]
    pub fn cut(&self, a: usize, b: usize) {
        let [from, to] = self.addrs(a, b);
        self.network.cut(&from, &to);
    }

    /// Breaks connections at random, on average once per `frames` frames. The default is 0, which disables this fault.
    pub fn cut_every(&self, frames: u64) {
        self.change_faults(|faults| faults.cut_every = frames);
    }

    /// Limits the rate at which a node sends, over all its connections together. 0 removes the limit, which is the
    /// default.
    #[track_caller]
    pub fn limit_uplink(&self, at: usize, bytes_per_second: u64) {
        let addr = self.with_process(at, |process| process.node.addr().clone());
        self.network.set_uplink(&addr, bytes_per_second);
    }

    /// Sets the network latency. Each frame and each new connection is delayed by a random time in this range. By
    /// default there is no delay.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() {
    /// # let cluster = dchan::testing::Cluster::start(2).await;
    /// # use std::time::Duration;
    /// cluster.delay(Duration::from_millis(20)..Duration::from_millis(80));
    /// # }
    /// ```
    pub fn delay(&self, time: Range<Duration>) {
        self.change_faults(|faults| faults.delay = time);
    }

    /// Kills the simulated process of a node, like `kill -9`.
    ///
    /// The node sends nothing more, and the tasks that were [spawned](Self::spawn) on it are aborted. Its connections
    /// break and its port closes. After 10 s, the other nodes remove it from their membership view. Any of its senders
    /// and receivers that the test still holds return errors.
    ///
    /// To simulate the failure of the whole machine, where the other nodes get no connection errors,
    /// [`isolate`](Self::isolate) the node first.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the other nodes may get no sign that the process has ended. Call the method again.
    pub async fn kill(&self, at: usize) {
        let others: Vec<usize> = self.others(at).collect();

        // Discard anything that the node's tasks send while they are being stopped.
        for other in &others {
            let [from, to] = self.addrs(at, *other);
            self.network.partition(&from, &to);
        }

        let killed = self.with_process(at, Process::kill);
        killed.ended().await;

        // Only the partitions that the test has asked for remain.
        for other in others {
            let [from, to] = self.addrs(at, other);
            if !self.state.lock().partitions.contains(&pair(at, other)) {
                self.network.heal(&from, &to);
            }
        }
    }

    /// Restarts a node in a new simulated process, and returns the new node.
    ///
    /// The node keeps its id and address, as a node with a data directory does. A running node is [killed](Self::kill)
    /// first, and an [isolated](Self::isolate) node is reconnected.
    pub async fn restart(&self, at: usize) -> Node {
        self.kill(at).await;
        if self.is_isolated(at) {
            self.reconnect(at);
        }

        let process = self.start_process(at).await;
        let node = process.node.clone();
        self.with_process(at, |killed| *killed = process);
        node
    }

    /// Restarts a node like [`restart`](Self::restart), but with an empty disk.
    ///
    /// # Panics
    ///
    /// Panics if the node's files cannot be removed.
    #[cfg(feature = "queue")]
    pub async fn replace_disk(&self, at: usize) -> Node {
        self.kill(at).await;

        if let Some(dir) = self.replicas.dir_of(at)
            && dir.exists()
        {
            std::fs::remove_dir_all(&dir)
                .unwrap_or_else(|error| panic!("cannot remove {}: {error}", dir.display()));
        }

        self.restart(at).await
    }

    /// Lets time pass for the queues without simulating each heartbeat, so that a week of
    /// [schedules](crate::ReplicatedQueue::schedule) takes less than a second.
    ///
    /// The founders' clocks jump from one tick, end of a delay or expiry to the next. At each of them, 50 ms of tokio's
    /// time pass, in which workers get their jobs. Timers of the application do not jump, so a handler that sleeps for
    /// longer is still running at the next tick.
    ///
    /// If the founders elect no leader within 10 s, only their wall clocks jump. That is an outage for cron schedules.
    #[cfg(feature = "queue")]
    pub async fn skip(&self, time: Duration) {
        const PAUSE: Duration = Duration::from_millis(50);
        const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

        let mut left = time;
        let mut leaderless_for = Duration::ZERO;
        while !left.is_zero() {
            let pause = PAUSE.min(left);
            tokio::time::sleep(pause).await;
            left -= pause;

            match self.numbers().find_map(|at| self.node(at).replicated().leader()) {
                Some(leader) => {
                    // The leader jumps only as far as the next thing that is due. The jump leaves time for a last
                    // pause, in which workers get the jobs that are due just before the end.
                    let skipped = leader.skip(left.saturating_sub(PAUSE));
                    left -= skipped;
                    leaderless_for = Duration::ZERO;
                }
                None if leaderless_for >= ELECTION_TIMEOUT => {
                    self.replicas.wall_clock.skip(left);
                    return;
                }
                None => leaderless_for += pause,
            }
        }
    }

    /// Waits until no job of any queue waits or runs, follow-ups included. Returns the failed jobs, each with
    /// the name of its queue.
    ///
    /// It waits for retries and for batches, but not for schedules or for other jobs that were pushed for later. While no
    /// job runs, the founders' clocks [jump](Self::skip) over backoffs and rate limits, and what becomes due on the way runs too.
    ///
    /// It also waits for the relays of outboxes, until each has looked at its table once more and found nothing to move. Rows
    /// that must wait, and relays with a fault, do not make it fail.
    ///
    /// # Errors
    ///
    /// Fails after a minute of tokio's time, or once a job that never gives up has failed 100 times. The error says what
    /// is stuck, such as a batch that was never closed.
    #[cfg(feature = "queue")]
    pub async fn drain(
        &self,
    ) -> Result<Vec<(dchan_core::Namespace, dchan_jobs::QueueJob)>, super::DrainError> {
        self.drain_within(super::drain::DEFAULT_LIMIT).await
    }

    /// Like [`drain`](Self::drain) with another time limit, for handlers that take longer.
    #[cfg(feature = "queue")]
    pub async fn drain_within(
        &self,
        limit: Duration,
    ) -> Result<Vec<(dchan_core::Namespace, dchan_jobs::QueueJob)>, super::DrainError> {
        super::drain::drain(self, super::drain::Goal::Empty, limit).await
    }

    /// Waits until the jobs that are due have run, and moves no clock. Returns the failed jobs, and then those that wait for a
    /// retry, whose state is [`Delayed`](crate::JobState::Delayed).
    ///
    /// Like [`drain`](Self::drain), it includes the rows of outboxes and the jobs that handlers push. It waits for no backoff
    /// and no open batch, so a job that fails runs once, unless its backoff ends while other jobs still run.
    ///
    /// # Errors
    ///
    /// Fails after a minute of tokio's time. The error says what is stuck, such as a queue without a worker.
    #[cfg(feature = "queue")]
    pub async fn drain_ready(
        &self,
    ) -> Result<Vec<(dchan_core::Namespace, dchan_jobs::QueueJob)>, super::DrainError> {
        super::drain::drain(self, super::drain::Goal::NothingDue, super::drain::DEFAULT_LIMIT).await
    }

    /// Returns the current nodes. A test may restart some at any time.
    #[cfg(feature = "queue")]
    pub(super) fn nodes(&self) -> Vec<Node> {
        self.numbers().map(|at| self.node(at)).collect()
    }

    /// Returns the time on the founders' wall clocks.
    #[cfg(feature = "queue")]
    pub fn wall_clock(&self) -> SystemTime {
        self.replicas.wall_clock.time()
    }

    /// Calls `use_it` with the process of a node. The state is locked meanwhile, so `use_it` must not call the cluster.
    #[track_caller]
    fn with_process<R>(&self, at: usize, use_it: impl FnOnce(&mut Process) -> R) -> R {
        let mut state = self.state.lock();
        let count = state.processes.len();
        match state.processes.get_mut(&at) {
            Some(process) => use_it(process),
            None => panic!("there is no node {at}: the cluster has {count} nodes, from 0 on"),
        }
    }

    #[track_caller]
    fn addrs(&self, a: usize, b: usize) -> [Addr; 2] {
        assert_ne!(a, b, "expected two nodes");
        [a, b].map(|at| self.with_process(at, |process| process.node.addr().clone()))
    }

    fn is_isolated(&self, at: usize) -> bool {
        self.with_process(at, |process| process.is_isolated())
    }

    /// Returns the numbers of all nodes except `at`.
    fn others(&self, at: usize) -> impl Iterator<Item = usize> + use<> {
        self.numbers().filter(move |other| *other != at)
    }

    /// Returns the numbers of all nodes. They are a copy, so the caller may use the cluster while it iterates.
    fn numbers(&self) -> impl Iterator<Item = usize> + use<> {
        let numbers: Vec<usize> = self.state.lock().processes.keys().copied().collect();
        numbers.into_iter()
    }

    fn change_faults(&self, change: impl FnOnce(&mut Faults)) {
        let mut state = self.state.lock();
        change(&mut state.faults);
        self.network.set_faults(state.faults.clone());
    }
}

#[cfg(all(test, feature = "queue"))]
impl Cluster {
    /// Returns the directory of a founder, whose files the tests of this crate damage.
    pub(crate) fn dir_of(&self, at: usize) -> Option<PathBuf> {
        self.replicas.dir_of(at)
    }
}

impl Drop for Cluster {
    /// Prints the seed if the test is failing, so that the run can be reproduced.
    #[expect(clippy::print_stderr, reason = "it belongs to the message of a test that fails")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let seed = self.seed;
            eprintln!("the cluster had the seed {seed}: {SEED_VARIABLE}={seed} repeats its faults");
        }
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        let nodes: Vec<&Node> = state.processes.values().map(|process| &process.node).collect();
        f.debug_struct("Cluster")
            .field("seed", &self.seed)
            .field("nodes", &nodes)
            .finish()
    }
}

/// Returns the id and the address of the node with this number.
fn identity(at: usize) -> (NodeId, Addr) {
    (NodeId(at as u64 + 1), format!("node-{at}:7001").parse().expect("an address"))
}

/// Returns the two node numbers in ascending order.
fn pair(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}
