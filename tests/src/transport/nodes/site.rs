//! Starts and stops whole nodes, with a membership by Raft, over the transport of a fixture.

use std::{collections::HashMap, fmt::Debug, sync::Arc, time::Duration};

use dchan_core::{Node, NodeId, NodeOptions};
use dchan_raft::{DataDir, RaftConfig, RaftMembership, Times, Writes};
use dchan_test_support::Wait;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::{killable::Killable, routed::Routed};
use crate::{
    failure::{Failure, Outcome, ensure},
    transport::TransportFixture,
};

/// The nodes at the first places are founders.
pub(super) const FOUNDERS: usize = 3;
/// The time for one step, which may need elections and fsyncs on a busy machine.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than any check. A slow node is thus never given up, and a killed one only if the transport reveals it.
const PEER_TIMEOUT: Duration = Duration::from_secs(600);
/// Raft's timeouts allow for this round trip, so that a busy machine causes few elections.
const ROUND_TRIP: Duration = Duration::from_millis(150);

type NodeTransport = Killable<Arc<Routed>>;

/// The addresses and the data directories of one cluster.
pub(super) struct Site {
    transport: Arc<Routed>,
    started: Mutex<HashMap<NodeId, Arc<NodeTransport>>>,
    home: TempDir,
}

impl Site {
    pub(super) async fn new(fixture: &dyn TransportFixture) -> Outcome<Self> {
        let home = tempfile::tempdir().map_err(|error| failed("a temporary directory", error))?;
        let transport = Arc::new(Routed::new(fixture).await);
        Ok(Self { transport, started: Mutex::default(), home })
    }

    pub(super) async fn start_founders(&self) -> Outcome<Vec<Node>> {
        try_join_all((0..FOUNDERS).map(|place| self.start(place))).await
    }

    /// Starts the node at a place, with the address and the data directory that it had before.
    pub(super) async fn start(&self, place: usize) -> Outcome<Node> {
        // The tasks of a killed node end a little after it.
        let wait = Wait::at_most(STEP_TIMEOUT);
        let is_free = || !self.transport.is_listening(place);
        wait.try_until("the address is free", is_free).await.map_err(Failure)?;
        let path = self.home.path().join(place.to_string());
        let opening = wait.try_until("the data directory opens", || DataDir::open(&path));
        let dir = opening.await.map_err(Failure)?;

        let mut options = NodeOptions::new(self.transport.addr(place));
        options.id = dir.node_id();
        options.incarnation = dir.incarnation();
        options.config.times.lane = PEER_TIMEOUT;

        let transport = Arc::new(Killable::new(self.transport.clone(), options.listen.clone()));
        self.started.lock().insert(options.id, transport.clone());

        let config = self.raft_config(&options.config.cluster_name);
        let raft = RaftMembership::new(dir, config).map_err(|error| failed("Raft", error))?;
        let starting = Node::start(options, transport, Arc::new(raft));
        step("a node joins the cluster", starting).await
    }

    fn raft_config(&self, cluster: &str) -> RaftConfig {
        let founders = (0..FOUNDERS).map(|place| self.transport.addr(place));
        let mut config = RaftConfig::new(cluster, founders);
        config.times = Times::for_round_trip(ROUND_TRIP);
        config.times.removal_after = PEER_TIMEOUT;

        // The clock of such a runtime may be paused, and would then run on while another thread writes.
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            config.writes = Writes::Inline;
        }
        config
    }

    /// Ends a node as if its process had been killed. An abort alone could still hand its jobs back.
    pub(super) fn kill(&self, node: &Node) {
        self.started.lock()[&node.id()].kill();
        node.abort();
    }

    /// Stops the nodes, and checks what they have seen. Nodes recover from damaged frames by reconnecting, so those
    /// would otherwise go unnoticed.
    pub(super) fn end(self, nodes: &[Node]) -> Outcome {
        for node in nodes {
            let violations = node.violations()();
            node.abort();
            ensure!(violations.is_empty(), "a node received damaged frames: {violations:?}");
        }
        Ok(())
    }
}

/// Waits for an operation of a node. An error or a timeout fails the check, and names the step.
#[track_caller]
pub(super) fn step<T, E: Debug>(
    what: &'static str,
    operation: impl IntoFuture<Output = Result<T, E>>,
) -> impl Future<Output = Outcome<T>> {
    let waiting = Wait::at_most(STEP_TIMEOUT).try_soon(what, operation.into_future());
    async move { waiting.await.map_err(Failure)?.map_err(|error| failed(what, error)) }
}

fn failed(what: &str, error: impl Debug) -> Failure {
    Failure(format!("{what}: {error:?}"))
}
