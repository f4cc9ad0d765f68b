//! In-process clusters over any transport, with an oracle that records what each receiver actually got.

mod calls;
mod net;
mod oracle;
mod proxy;
mod slow;
mod steps;
mod usage;
mod violations;

use std::{future::Future, sync::Arc, time::Duration};

use dchan_core::{
    Config, Faults, Incarnation, Membership, Node, NodeId, NodeOptions, StaticMembership, Transport,
};

use crate::seed;
use net::{Endpoint, Net};
use violations::Violations;

pub use calls::calls_keep_their_order;
pub use dchan_test_support::{PATIENCE, soon, until};
pub use net::Kind;
pub use oracle::{Entry, Log, Message, Oracle, Verdict, message};
pub use slow::SlowMembership;
pub use steps::{Impatience, Steps, after_polls, just_polls};
pub use usage::Usage;

/// The nodes of one test, and the network between them.
#[derive(Debug)]
pub struct Cluster {
    /// The kind of transport.
    pub kind: Kind,
    /// The seed for all random choices. It is printed if the test fails.
    pub seed: u64,
    /// The shared membership, for nodes that do not have their own.
    pub list: Arc<StaticMembership>,
    net: Net,
    violations: Arc<Violations>,
}

/// A position in the network at which a node can be started.
#[derive(Clone, Debug)]
pub struct Spot {
    /// The index that identifies this position in the fault injection methods of [`Cluster`].
    pub index: usize,
    place: Arc<Endpoint>,
}

impl Spot {
    /// Returns the address at which other nodes reach this node.
    pub fn addr(&self) -> &dchan_core::Addr {
        &self.place.addr
    }

    /// Returns the transport at this position, for a test peer that is not a node.
    pub fn transport(&self) -> Arc<dyn Transport> {
        self.place.transport.clone()
    }
}

impl Cluster {
    /// Creates a cluster without nodes. `real` is the transport to use, unless `kind` is the in-memory network.
    pub fn new(kind: Kind, real: Arc<dyn Transport>) -> Self {
        Self::with_seed(kind, real, seed::draw())
    }

    /// Creates a cluster without nodes, with the given seed.
    pub fn with_seed(kind: Kind, real: Arc<dyn Transport>, seed: u64) -> Self {
        let net = Net::new(kind, real, seed);
        Self { kind, seed, list: StaticMembership::new(), net, violations: Arc::default() }
    }

    /// Creates another cluster of the same kind.
    pub fn again(other: &Self) -> Arc<Self> {
        let seed = other.seed.wrapping_add(1 << 32);
        let violations = other.violations.clone();
        Arc::new(Self { violations, ..Self::with_seed(other.kind, other.net.real(), seed) })
    }

    /// Allows the test to provoke protocol violations. Otherwise [`run`] fails if any node has seen one.
    pub fn expect_violations(&self) {
        self.violations.expect();
    }

    /// Adds a position for a node.
    pub fn spot(&self) -> Spot {
        let (index, place) = self.net.add();
        Spot { index, place }
    }

    /// Starts a node with the shared membership.
    pub async fn node(&self) -> Node {
        self.node_with(|_| {}).await
    }

    /// Starts a node with modified settings.
    pub async fn node_with(&self, set: impl FnOnce(&mut Config)) -> Node {
        let spot = self.spot();
        let id = (NodeId(spot.index as u64 + 1), Incarnation(1));
        self.start(&spot, id, self.list.member(), set).await.expect("the node starts")
    }

    /// Starts a node at the given position, with any membership.
    ///
    /// # Errors
    ///
    /// See [`Node::start`].
    pub async fn start(
        &self,
        spot: &Spot,
        (id, incarnation): (NodeId, Incarnation),
        membership: Arc<dyn Membership>,
        set: impl FnOnce(&mut Config),
    ) -> Result<Node, dchan_core::StartError> {
        let mut options = NodeOptions::new(spot.place.listen.clone());
        options.advertise = Some(spot.place.addr.clone());
        (options.id, options.incarnation) = (id, incarnation);
        options.config.seed = self.seed.wrapping_add(id.0);
        set(&mut options.config);
        let started = Node::start(options, spot.place.transport.clone(), membership).await;
        started.inspect(|node| self.violations.watch(node))
    }

    /// Cuts the connections between two nodes.
    pub fn cut(&self, a: usize, b: usize) {
        self.net.cut(a, b);
    }

    /// Breaks the connections between two nodes so that only the node `told` notices (half-open connections).
    pub fn half_open(&self, told: usize, other: usize) {
        self.net.half_open(told, other);
    }

    /// Silently discards everything that one node sends to another.
    pub fn black_hole(&self, from: usize, to: usize) {
        self.net.black_hole(from, to);
    }

    /// Removes the faults between two nodes.
    pub fn heal(&self, a: usize, b: usize) {
        self.net.heal(a, b);
    }

    /// Returns the address on which a node actually listens, bypassing fault injection. With some transports, malformed
    /// bytes reach the node only through this address.
    ///
    /// # Panics
    ///
    /// If the node is not listening.
    pub fn door(&self, index: usize) -> dchan_core::Addr {
        self.net.door(index)
    }

    /// Returns the number of connections between two nodes, provided that the cluster has no other nodes.
    pub fn connections(&self, a: usize, b: usize) -> usize {
        self.net.connections(a, b)
    }

    /// Enables random delays and disconnections in the in-memory network. Has no effect on other networks.
    pub fn set_faults(&self, faults: Faults) {
        self.net.memory().set_faults(faults);
    }
}

/// Runs a test, and prints its seed if it fails or hangs. The test also fails if a node has violated the protocol.
pub async fn run<F: Future<Output = ()>>(cluster: Cluster, test: impl FnOnce(Arc<Cluster>) -> F) {
    struct Blame(u64);
    impl Drop for Blame {
        #[allow(clippy::print_stderr, reason = "for whoever reads the test's output")]
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("repeat with {}={}", seed::VARIABLE, self.0);
            }
        }
    }
    let _blame = Blame(cluster.seed);
    // Paused time flies: a whole hour of it is a moment.
    let limit = if cluster.kind == Kind::Memory {
        PATIENCE * 30
    } else {
        PATIENCE * 5
    };
    // The long form of a test takes its time.
    let long = std::env::var("DCHAN_TEST_SECS").ok().and_then(|secs| secs.parse().ok());
    let limit = long.map_or(limit, Duration::from_secs);
    let violations = cluster.violations.clone();
    violations.begin();
    tokio::time::timeout(limit, test(Arc::new(cluster)))
        .await
        .expect("the test ends in time");
    violations.check();
}

/// Shuts a node down gracefully, and checks that no message is lost and no task is left.
pub async fn stop(node: Node) {
    let (id, last) = (node.id(), node.clone());
    node.shutdown().await.unwrap_or_else(|error| panic!("node {id} stops: {error}"));
    assert_eq!(last.tasks(), 0, "tasks of node {id} are left");
}

/// Generates a test for each function and each transport.
#[macro_export]
macro_rules! cluster_tests {
    ($($name:ident),* $(,)?) => {
        $crate::tests_over!(memory, (start_paused = true), Memory, $crate::tcp::TcpTransport, $($name),*);
        $crate::stream_tests![$($name),*];
        $crate::datagram_tests![$($name),*];
    };
}

/// Generates a test for each function and each transport that listens for datagrams.
#[macro_export]
macro_rules! datagram_tests {
    ($($name:ident),* $(,)?) => {
        $crate::tests_over!(quic, threads, Quic, ::dchan_transport_quic::QuicTransport::new(), $($name),*);
    };
}

/// Generates a test for each function and each transport that listens for byte streams.
#[macro_export]
macro_rules! stream_tests {
    ($($name:ident),* $(,)?) => {
        $crate::tests_over!(tcp, threads, Tcp, $crate::tcp::TcpTransport, $($name),*);
        $crate::tests_over!(grpc, threads, Grpc, ::dchan_transport_grpc::GrpcTransport::new(), $($name),*);
    };
}

/// Generates a module with a test for each function over one transport.
#[doc(hidden)]
#[macro_export]
macro_rules! tests_over {
    ($module:ident, threads, $($rest:tt)*) => {
        $crate::tests_over!($module, (flavor = "multi_thread", worker_threads = 2), $($rest)*);
    };
    ($module:ident, $runtime:tt, $kind:ident, $transport:expr, $($name:ident),*) => {
        mod $module {
            $(
                #[tokio::test $runtime]
                async fn $name() {
                    use $crate::cluster::{Cluster, Kind, run};
                    run(Cluster::new(Kind::$kind, ::std::sync::Arc::new($transport)), super::$name).await;
                }
            )*
        }
    };
}
