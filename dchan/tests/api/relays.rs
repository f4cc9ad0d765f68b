//! With certificates, any founder relays for two nodes that cannot dial each other, and no other node does.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use dchan::{
    Addr, MemoryNetwork, Node, Receiver, Sender, Transport, TransportError,
    core::{Connection, Identity, Incoming, Listener},
};
use dchan_test_support::{soon, until};
use futures::future::join_all;
use tokio::time::timeout;

const FOUNDERS: [&str; 3] = ["f1:1", "f2:1", "f3:1"];
/// The address of a load balancer without backends.
const SERVICE: &str = "service:1";
/// Longer than a lease, and shorter than the time after which lanes are given up.
const OUTAGE: Duration = Duration::from_secs(20);

/// A transport or listener that reports a certificate for each peer.
#[derive(Debug)]
struct Certified<T>(T);

fn certify(connection: Connection) -> Connection {
    let names = vec!["dchan://any-host/dchan".into()];
    connection.with_identity(Identity { names, certificate: Vec::new().into() })
}

#[async_trait]
impl Transport for Certified<Arc<dyn Transport>> {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        Ok(Box::new(Certified(self.0.listen(at).await?)))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        if to.as_str() == SERVICE {
            return Err(TransportError::io("dial", to, io::ErrorKind::ConnectionRefused.into()));
        }
        self.0.dial(to).await.map(certify)
    }
}

#[async_trait]
impl Listener for Certified<Box<dyn Listener>> {
    fn local_addr(&self) -> Addr {
        self.0.local_addr()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        let Incoming { peer, ready, .. } = self.0.accept().await?;
        Ok(Incoming::new(peer, async { ready.await.map(certify) }))
    }
}

struct Founded {
    network: MemoryNetwork,
    /// The leader comes first.
    founders: Vec<Node>,
}

impl Founded {
    async fn start() -> Self {
        let mut this = Self { network: MemoryNetwork::new(1), founders: Vec::new() };
        let mut founders = join_all(FOUNDERS.map(|at| this.node(at, at))).await;
        let leader = until("a leader", || founders[0].view().borrow().leader).await;
        founders.sort_by_key(|founder| founder.id() != leader);
        this.founders = founders;
        this
    }

    async fn node(&self, listen: &str, advertise: &str) -> Node {
        let transport = Arc::new(Certified(self.network.transport(&listen.parse().unwrap())));
        let builder = Node::builder(listen).advertise(advertise).transport(transport);
        soon("a start", builder.founders(FOUNDERS).join_unless_founder().start())
            .await
            .unwrap()
    }

    /// Separates the node that listens at `node` from these founders.
    fn separate(&self, node: &str, founders: &[usize]) {
        for founder in founders {
            let (node, founder) = (node.parse().unwrap(), self.founders[*founder].addr());
            self.network.partition(&node, founder);
            self.network.cut(&node, founder);
        }
    }
}

struct Channel(Sender<u8>, Receiver<u8>);

impl Channel {
    async fn open(from: &Node, to: &Node, name: &str) -> Self {
        let receiver = to.receiver(name).await.unwrap();
        let mut channel = Self(from.sender(name).await.unwrap(), receiver);
        assert!(channel.flows().await);
        channel
    }

    async fn flows(&mut self) -> bool {
        let passed = async {
            self.0.send(1).await.unwrap();
            self.1.recv().await
        };
        timeout(OUTAGE, passed).await == Ok(Ok(Some(1)))
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_founder_that_both_nodes_reach_relays() {
    for (relay, others) in [(1, [0, 2]), (2, [0, 1])] {
        let cluster = Founded::start().await;
        let (a, b) = (cluster.node("a:1", SERVICE).await, cluster.node("b:1", SERVICE).await);
        let mut channel = Channel::open(&a, &b, "n").await;
        cluster.separate("b:1", &others);
        assert!(channel.flows().await, "through founder {relay}");
    }
}

#[tokio::test(start_paused = true)]
async fn relayed_channels_go_on_without_a_majority() {
    let mut cluster = Founded::start().await;
    let (a, b) = (cluster.node("a:1", SERVICE).await, cluster.node("b:1", SERVICE).await);
    let mut channel = Channel::open(&a, &b, "n").await;
    for node in ["a:1", "b:1", cluster.founders[2].addr().as_str()] {
        cluster.separate(node, &[0, 1]);
    }
    cluster.founders.drain(..2);
    assert!(channel.flows().await);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_vote_does_not_relay() {
    let cluster = Founded::start().await;
    let (a, b) = (cluster.node("a:1", SERVICE).await, cluster.node("b:1", SERVICE).await);
    let common = cluster.node("c:1", "c:1").await;
    let _linked = (Channel::open(&a, &common, "a").await, Channel::open(&b, &common, "b").await);
    let mut channel = Channel::open(&a, &b, "n").await;
    // Without a majority, both nodes stay in the view.
    for node in ["a:1", "b:1", "c:1"].into_iter().chain(FOUNDERS) {
        let others: Vec<_> =
            (0..3).filter(|at| cluster.founders[*at].addr().as_str() != node).collect();
        cluster.separate(node, &others);
    }
    assert!(!channel.flows().await);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_at_a_shared_address_does_not_take_a_job_from_its_worker() {
    // The sender shares the address, or only the workers do.
    for advertised in [SERVICE, "p:1"] {
        let cluster = Founded::start().await;
        let producer = cluster.node("p:1", advertised).await;
        let (a, b) = (cluster.node("a:1", SERVICE).await, cluster.node("b:1", SERVICE).await);
        let mut first = a.worker::<u8>("jobs").await.unwrap();
        let sender = producer.sender::<u8>("jobs").at_least_once().await.unwrap();
        soon("a worker", sender.send(1)).await.unwrap();
        let job = soon("a job", first.recv()).await.unwrap().unwrap();
        let mut second = b.worker::<u8>("jobs").await.unwrap();
        let _linked = Channel::open(&producer, &b, "n").await;
        cluster.separate("a:1", &[0, 1, 2]);
        let (worker, home) = ("a:1".parse().unwrap(), "p:1".parse().unwrap());
        cluster.network.partition(&worker, &home);
        cluster.network.cut(&worker, &home);
        // The worker's lease lasts longer than this.
        let again = timeout(Duration::from_secs(5), second.recv()).await;
        assert!(again.is_err(), "the job runs twice, with a sender at {advertised}");
        cluster.network.heal_all();
        assert!(soon("the outcome", job.done()).await);
    }
}
