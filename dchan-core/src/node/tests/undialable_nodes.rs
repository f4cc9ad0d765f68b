//! Nodes of which one cannot dial the other, as a firewall blocks it: so a living process looks like one that is gone.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use tokio::time::{sleep, timeout};

use crate::node::{
    tests::calls::all_is_over,
    tests::jobs::{next, soon},
    tests::{cluster::kill, node, node_with},
    *,
};
use crate::{
    CallError, Change, Client, Faults, Founder, ItemError, Items, Job, Listener, MemoryNetwork,
    Receiver, RecvError, Sender, StaticMembership, TransportError, Version, Worker,
    id::ConnectionNumber,
};

/// A transport that cannot dial one address, as a firewall blocks it.
#[derive(Debug)]
struct Firewall {
    inner: Arc<dyn Transport>,
    blocked: Addr,
    /// Blocked dials are refused. Otherwise they get no answer.
    refuses: bool,
    is_on: Arc<AtomicBool>,
}

#[async_trait]
impl Transport for Firewall {
    fn name(&self) -> &'static str {
        self.inner.name()
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        self.inner.listen(at).await
    }

    async fn dial(&self, to: &Addr) -> Result<crate::Connection, TransportError> {
        if *to != self.blocked || !self.is_on.load(Ordering::Relaxed) {
            self.inner.dial(to).await
        } else if self.refuses {
            Err(TransportError::io("dial", to, io::ErrorKind::ConnectionRefused.into()))
        } else {
            std::future::pending().await
        }
    }
}

/// A membership whose node takes itself for a founder.
#[derive(Debug)]
struct SoleFounder {
    member: Arc<dyn Membership>,
    me: Founder,
}

#[async_trait]
impl Membership for SoleFounder {
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        self.member.start(context).await
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        self.member.apply(changes).await
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.member.view()
    }

    async fn founders(&self) -> Result<Vec<Founder>, MembershipError> {
        Ok(vec![self.me.clone()])
    }

    async fn leave(&self, within: Duration) -> Result<(), MembershipError> {
        self.member.leave(within).await
    }
}

/// Starts a node that cannot dial the node `blocked`.
async fn behind_firewall(
    network: &MemoryNetwork,
    list: &Arc<StaticMembership>,
    name: &str,
    blocked: &Node,
    refuses: bool,
) -> Node {
    let (listen, blocked): (Addr, _) = (name.parse().unwrap(), blocked.addr().clone());
    let inner = network.transport(&listen);
    let is_on = Arc::new(AtomicBool::new(true));
    let transport = Arc::new(Firewall { inner, blocked, refuses, is_on });
    Node::start(NodeOptions::new(listen), transport, list.member()).await.unwrap()
}

/// `b` cannot dial `a`. `a` dials `b`, as it has a sender to it.
struct OneWay {
    network: MemoryNetwork,
    a: Node,
    b: Node,
    to_b: Sender<Sender<u64>>,
    at_b: Receiver<Sender<u64>>,
}

impl OneWay {
    async fn start() -> Self {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let a = node(&network, &list, "a:1").await;
        let b = behind_firewall(&network, &list, "b:1", &a, true).await;
        let at_b = b.receiver("b").await.unwrap();
        let to_b = a.sender("b").await.unwrap();
        to_b.wait_for_receivers(1).await.unwrap();
        Self { network, a, b, to_b, at_b }
    }

    /// Breaks the connection for longer than it takes to presume a process gone.
    async fn cut(&self) {
        self.network.partition(self.a.addr(), self.b.addr());
        self.network.cut(self.a.addr(), self.b.addr());
        sleep(Duration::from_secs(2)).await;
        self.network.heal(self.a.addr(), self.b.addr());
    }

    /// Makes the peers silent for longer than that, and keeps the connection.
    async fn rest(&self) {
        let late = Duration::from_secs(2);
        let faults = Faults { delay: late..late, cut_every: 0 };
        self.network.set_faults_between(self.a.addr(), self.b.addr(), faults);
        sleep(Duration::from_millis(1900)).await;
        self.network.set_faults_between(self.a.addr(), self.b.addr(), Faults::default());
    }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_cannot_be_dialled_dials_who_sends_to_it() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (common, behind) = (node(&network, &list, "a:1").await, node(&network, &list, "b:1").await);
    let sending = behind_firewall(&network, &list, "c:1", &behind, false).await;
    // Both are connected to the first node, as all nodes are to a leader.
    let _everybody = common.receiver::<u8>("all").await.unwrap();
    for node in [&behind, &sending] {
        node.sender::<u8>("all").await.unwrap().send(0).await.unwrap();
    }
    let mut receiver = behind.receiver::<u8>("n").await.unwrap();
    let sender = sending.sender::<u8>("n").await.unwrap();
    let sent = async {
        sender.send(1).await.unwrap();
        receiver.recv().await
    };
    let sent = timeout(Duration::from_secs(3), sent).await;
    assert_eq!(sent.expect("it has dialled"), Ok(Some(1)));
    let links = behind.metrics().peers[&sending.id()].links.clone();
    assert_eq!(links.get("dialled"), Some(&1), "{links:?}");
    assert!(!behind.inner().shared.was_dialled.load(Ordering::Relaxed), "it knows");
    assert!(common.inner().shared.was_dialled.load(Ordering::Relaxed));
    drop((sender, receiver));
    for node in [sending, behind, common] {
        let _stopped = node.shutdown().await;
    }
}

/// Starts two nodes of which neither can dial the other while the firewall `is_on`.
async fn divided(
    network: &MemoryNetwork,
    list: &Arc<StaticMembership>,
    is_on: &Arc<AtomicBool>,
    refuses: bool,
) -> [Node; 2] {
    let b = switched(network, list, "b:1", "c:1", is_on, refuses).await;
    let c = switched(network, list, "c:1", "b:1", is_on, refuses).await;
    [b, c]
}

/// Starts a node that cannot dial the address `blocked` while the firewall `is_on`.
async fn switched(
    network: &MemoryNetwork,
    list: &Arc<StaticMembership>,
    name: &str,
    blocked: &str,
    is_on: &Arc<AtomicBool>,
    refuses: bool,
) -> Node {
    let (listen, blocked): (Addr, _) = (name.parse().unwrap(), blocked.parse().unwrap());
    let inner = network.transport(&listen);
    let transport = Arc::new(Firewall { inner, blocked, refuses, is_on: is_on.clone() });
    Node::start(NodeOptions::new(listen), transport, list.member()).await.unwrap()
}

/// A node that every other one can dial, and two of which neither can dial the other. Senders keep both connected to the
/// first one, as leases do in a cluster with a leader.
async fn apart(refuses: bool) -> (MemoryNetwork, [Node; 3], (Receiver<u8>, Vec<Sender<u8>>)) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let common = node(&network, &list, "a:1").await;
    let [b, c] = divided(&network, &list, &Arc::new(AtomicBool::new(true)), refuses).await;
    let mut at_common = common.receiver::<u8>("all").await.unwrap();
    let mut senders = Vec::new();
    for node in [&b, &c] {
        let sender = node.sender::<u8>("all").await.unwrap();
        sender.send(0).await.unwrap();
        assert_eq!(at_common.recv().await, Ok(Some(0)));
        senders.push(sender);
    }
    (network, [common, b, c], (at_common, senders))
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_cannot_dial_each_other_talk_through_a_third_one() {
    for refuses in [true, false] {
        let (network, [common, b, c], links) = apart(refuses).await;
        let mut receiver = b.receiver::<Vec<u8>>("n").await.unwrap();
        let sender = c.sender::<Vec<u8>>("n").await.unwrap();
        let start = tokio::time::Instant::now();
        sender.send(vec![1]).await.unwrap();
        assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(vec![1])));
        println!("the first message after {:?}", start.elapsed());
        assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
        // Many, and some of them large: in order, and with backpressure.
        let lens = |n: usize| if n.is_multiple_of(50) { 300_000 } else { n % 100 };
        let sent = async {
            for n in 0..1000 {
                sender.send(vec![n as u8; lens(n)]).await.unwrap();
            }
            sender.flush().await.unwrap();
        };
        let received = async {
            for n in 0..1000 {
                let message = soon("a message", receiver.recv()).await.unwrap().unwrap();
                assert_eq!(message, vec![n as u8; lens(n)]);
            }
            receiver
        };
        let ((), mut receiver) = tokio::join!(sent, received);
        // The way breaks, and is found again.
        network.cut(common.addr(), b.addr());
        sender.send(vec![2]).await.unwrap();
        assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(vec![2])));
        assert_eq!((b.metrics().breaches.len(), c.metrics().breaches.len()), (0, 0));
        drop((sender, receiver, links));
        for node in [c, b, common] {
            node.shutdown().await.unwrap();
        }
    }
}

/// A job of `sending` runs at `working`. Two further nodes are connected to both, and one of them has an idle worker.
struct RunningJob {
    network: MemoryNetwork,
    list: Arc<StaticMembership>,
    /// Switches on a firewall that refuses all dials between `sending` and `working`.
    is_firewall_on: Arc<AtomicBool>,
    sending: Node,
    working: Node,
    witnesses: [Node; 2],
    sender: Sender<u64>,
    job: Job<u64>,
    idle_worker: Worker<u64>,
    _ends: (Worker<u64>, Vec<Receiver<u8>>, Vec<Sender<u8>>),
}

impl RunningJob {
    async fn start() -> Self {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let is_firewall_on = Arc::new(AtomicBool::new(false));
        let [sending, working] = divided(&network, &list, &is_firewall_on, true).await;
        let witnesses = [node(&network, &list, "a:1").await, node(&network, &list, "d:1").await];

        let mut receivers = Vec::new();
        let mut senders = Vec::new();
        for (witness, channel) in witnesses.iter().zip(["a", "d"]) {
            receivers.push(witness.receiver(channel).await.unwrap());
            for node in [&sending, &working] {
                let sender = node.sender(channel).await.unwrap();
                sender.send(0).await.unwrap();
                senders.push(sender);
            }
        }

        let mut worker = working.worker("jobs").await.unwrap();
        let sender = sending.sender("jobs").at_least_once().await.unwrap();
        sender.send(7).await.unwrap();
        let job = next(&mut worker).await;
        let idle_worker = witnesses[0].worker("jobs").await.unwrap();

        // With this delay, a relayed connection comes too late to prevent the presumption.
        let delay = Duration::from_millis(40);
        network.set_faults(Faults { delay: delay..delay, cut_every: 0 });
        sleep(Duration::from_secs(2)).await;

        let _ends = (worker, receivers, senders);
        Self {
            network,
            list,
            is_firewall_on,
            sending,
            working,
            witnesses,
            sender,
            job,
            idle_worker,
            _ends,
        }
    }

    /// Switches the firewall on. It resets the connection, or else lets it fall silent.
    fn reject(&self, resets: bool) {
        self.is_firewall_on.store(true, Ordering::Relaxed);
        if resets {
            self.network.cut(self.sending.addr(), self.working.addr());
        } else {
            self.network.partition(self.sending.addr(), self.working.addr());
        }
    }

    async fn expect_one_run(mut self) {
        let repeated = timeout(Duration::from_secs(20), self.idle_worker.recv()).await;
        assert!(repeated.is_err(), "the job runs twice");
        assert!(soon("the sender's word", self.job.done()).await);
        assert_eq!(soon("flush", self.sender.flush()).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_stays_with_a_worker_whose_connection_a_firewall_resets() {
    let running = RunningJob::start().await;
    running.reject(true);
    running.expect_one_run().await;
}

#[tokio::test(start_paused = true)]
async fn a_job_stays_with_a_silent_worker_that_one_other_node_reaches() {
    for cut_off in 0..2 {
        let running = RunningJob::start().await;
        running.reject(false);
        running
            .network
            .partition(running.witnesses[cut_off].addr(), running.working.addr());
        running.expect_one_run().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_stays_with_a_silent_worker_that_a_founder_can_dial() {
    let running = RunningJob::start().await;
    let _receiver = running.sending.receiver::<u8>("new").await.unwrap();
    let options = NodeOptions::new("e:1".parse().unwrap());
    let me = Founder::new(options.id, options.listen.clone(), true, true);
    let membership = Arc::new(SoleFounder { member: running.list.member(), me });
    let transport = running.network.transport(&options.listen);
    let founder = Node::start(options, transport, membership).await.unwrap();
    let sender = founder.sender::<u8>("new").await.unwrap();
    sender.send(0).await.unwrap();
    sleep(Duration::from_secs(2)).await;

    running.network.set_faults(Faults::default());
    running.reject(false);
    for witness in &running.witnesses {
        running.network.partition(witness.addr(), running.working.addr());
    }
    running.expect_one_run().await;
}

/// Only the worker takes the other node for dead: its dials are refused, and the sender's get no answer.
#[tokio::test(start_paused = true)]
async fn a_job_that_a_worker_returns_to_a_sender_that_seems_dead_keeps_its_attempt() {
    for resets in [true, false] {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let sending = node(&network, &list, "a:1").await;
        let is_on = Arc::new(AtomicBool::new(false));
        let working = switched(&network, &list, "b:1", "a:1", &is_on, true).await;
        let mut worker = working.worker::<u64>("jobs").await.unwrap();
        let sender = sending.sender::<u64>("jobs").at_least_once().attempts(1).await.unwrap();
        sender.send(7).await.unwrap();
        let job = next(&mut worker).await;
        sleep(Duration::from_secs(2)).await;

        is_on.store(true, Ordering::Relaxed);
        network.partition(sending.addr(), working.addr());
        if resets {
            network.cut(sending.addr(), working.addr());
        }
        sleep(Duration::from_secs(2)).await;
        assert!(working.inner().peers.peer(sending.id(), None).is_lost());
        job.hand_back();
        is_on.store(false, Ordering::Relaxed);
        network.heal_all();

        let job = next(&mut worker).await;
        assert_eq!((*job, job.attempt()), (7, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_stays_with_a_proxied_worker_whose_address_refuses_connections() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let is_away = Arc::new(AtomicBool::new(false));
    let sending = switched(&network, &list, "a:1", "b:1", &is_away, true).await;
    let mut options = NodeOptions::new("b:1".parse().unwrap());
    options.tags.insert(crate::peers::PROXIED_TAG.into(), "1".into());
    let transport = network.transport(&options.listen);
    let working = Node::start(options, transport, list.member()).await.unwrap();

    let mut worker = working.worker::<u64>("jobs").await.unwrap();
    let sender = sending.sender::<u64>("jobs").at_least_once().await.unwrap();
    sender.send(7).await.unwrap();
    let job = next(&mut worker).await;
    let mut idle_worker = sending.worker::<u64>("jobs").await.unwrap();

    is_away.store(true, Ordering::Relaxed);
    network.partition(sending.addr(), working.addr());
    network.cut(sending.addr(), working.addr());
    let repeated = timeout(Duration::from_secs(20), idle_worker.recv()).await;
    assert!(repeated.is_err(), "the job runs twice");

    is_away.store(false, Ordering::Relaxed);
    network.heal_all();
    assert!(soon("the sender's word", job.done()).await);
}

#[tokio::test(start_paused = true)]
async fn a_job_moves_on_if_its_worker_is_killed_after_another_node_has_reached_it() {
    let mut running = RunningJob::start().await;
    running.reject(true);
    sleep(Duration::from_millis(300)).await;
    kill(&running.working).await;

    let moved = timeout(Duration::from_secs(2), next(&mut running.idle_worker)).await;
    assert_eq!(*moved.expect("the kill is detected"), 7);
}

#[tokio::test(start_paused = true)]
async fn a_stream_survives_a_break_though_its_receiver_cannot_be_dialled() {
    let mut nodes = OneWay::start().await;
    let (sender, mut receiver) = nodes.a.channel::<u64>();
    nodes.to_b.send(sender).await.unwrap();
    let there = soon("the sender", nodes.at_b.recv()).await.unwrap().unwrap();
    there.send(1).await.unwrap();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
    // It is acknowledged, so nothing is in flight.
    sleep(Duration::from_secs(1)).await;
    nodes.cut().await;
    soon("room", there.send(2)).await.unwrap();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(2)));
}

#[tokio::test(start_paused = true)]
async fn an_answer_waits_for_a_client_that_cannot_be_dialled() {
    let nodes = OneWay::start().await;
    let slow = |n: u64| async move {
        sleep(Duration::from_millis(500)).await;
        n
    };
    let _server = nodes.b.serve("n", slow).await.unwrap();
    let client: Client<u64, u64> = nodes.a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    // Opens the lane for answers.
    assert_eq!(client.call(1).await, Ok(1));
    sleep(Duration::from_secs(1)).await;
    let call = tokio::spawn(client.call(2));
    sleep(Duration::from_millis(100)).await;
    nodes.cut().await;
    assert_eq!(soon("the answer", call).await.unwrap(), Ok(2));
}

/// The server cannot dial the caller: that its dials are refused does not show that the caller is gone.
#[tokio::test(start_paused = true)]
async fn a_call_goes_on_though_its_caller_cannot_be_dialled() {
    let nodes = OneWay::start().await;
    let slow = |n: u64| async move {
        sleep(Duration::from_secs(4)).await;
        n
    };
    let _server = nodes.b.serve("n", slow).await.unwrap();
    let client: Client<u64, u64> = nodes.a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    let call = tokio::spawn(client.call(2).into_future());
    sleep(Duration::from_secs(1)).await;
    nodes.cut().await;
    assert_eq!(soon("the answer", call).await.unwrap(), Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_stream_ends_though_its_caller_is_presumed_gone_at_that_time() {
    let nodes = OneWay::start().await;
    let handler = async |(), items: Items<u64>| {
        items.send(7).await?;
        sleep(Duration::from_millis(1500)).await;
        Ok::<_, ItemError>(())
    };
    let _server = nodes.b.serve_stream("n", handler).await.unwrap();
    let client = nodes.a.stream_client::<(), u64>("n").await.unwrap();
    let mut stream = client.call(()).await.unwrap();
    assert_eq!(stream.recv().await, Ok(Some(7)));

    sleep(Duration::from_secs(1)).await;
    nodes.cut().await;
    assert_eq!(soon("the end", stream.recv()).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_cancelled_though_its_server_is_presumed_gone_at_that_time() {
    let nodes = OneWay::start().await;
    let handler = |(), _: Items<u64>| std::future::pending::<Result<(), ItemError>>();
    let _server = nodes.a.serve_stream("n", handler).await.unwrap();
    let client = nodes.b.stream_client::<(), u64>("n").await.unwrap();
    let mut stream = client.call(()).await.unwrap();

    sleep(Duration::from_secs(1)).await;
    let (received, ()) = tokio::join!(stream.recv(), nodes.cut());
    assert_eq!(received, Err(CallError::ServerLost));
    all_is_over(&[&nodes.a, &nodes.b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_cannot_be_dialled_is_not_lost_in_a_break() {
    let nodes = OneWay::start().await;
    let mut receiver = nodes.b.receiver::<u64>("n").report_lost_senders().await.unwrap();
    let sender = nodes.a.sender::<u64>("n").await.unwrap();
    soon("room", sender.send(1)).await.unwrap();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
    sleep(Duration::from_secs(1)).await;
    nodes.cut().await;
    nodes.rest().await;
    soon("room", sender.send(2)).await.unwrap();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(2)));
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_is_heard_again_is_not_gone() {
    let nodes = OneWay::start().await;
    let _receiver = nodes.a.receiver::<u64>("n").await.unwrap();
    // A lane, without which the other node would not ask.
    let _sender = nodes.b.sender::<u64>("n").await.unwrap();
    let peer = nodes.b.inner().peers.peer(nodes.a.id(), None);
    sleep(Duration::from_secs(1)).await;
    nodes.rest().await;
    assert!(peer.is_presumed_gone() && peer.is_up());
    sleep(Duration::from_secs(5)).await;
    assert!(peer.is_up() && !peer.is_presumed_gone());
}

/// Both ends of a lane that is given up must know it, also if their connection stands.
#[tokio::test(start_paused = true)]
async fn a_receiver_hears_that_a_lane_was_given_up_in_the_same_connection() {
    let nodes = OneWay::start().await;
    let mut receiver = nodes.a.receiver::<u64>("n").await.unwrap();
    receiver.close_when_done();
    let sender = nodes.b.sender::<u64>("n").at_least_once().await.unwrap();
    // It arrives, and is not taken.
    soon("room", sender.send(1)).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    nodes.rest().await;
    sleep(Duration::from_secs(5)).await;
    drop(sender);
    // Less than the time after which an unanswered request would end the connection.
    let end = async {
        let mut messages = 0;
        loop {
            match receiver.recv().await {
                Ok(Some(1)) => messages += 1,
                Ok(None) => return messages,
                // Whether it was lost cannot be known.
                Err(RecvError::SenderLost { .. }) => {}
                other => panic!("{other:?}"),
            }
        }
    };
    let messages = timeout(Duration::from_secs(10), end).await.expect("the end");
    assert_eq!(messages, 2, "the second time marked as redelivered");
    assert_eq!(nodes.a.metrics().breaches.len(), 0);
}

/// Two nodes of which `b` gives lanes up after 4 s, and `a` after 30 s.
async fn hasty_sender() -> (MemoryNetwork, Node, Node) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let hasty = |config: &mut crate::Config| config.times.lane = Duration::from_secs(4);
    let b = node_with(&network, &list, "b:1", hasty).await;
    (network, a, b)
}

#[tokio::test(start_paused = true)]
async fn a_receiver_hears_of_a_lane_that_was_given_up_however_often_the_connection_breaks() {
    let (network, a, b) = hasty_sender().await;
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    receiver.close_when_done();
    let _other = a.receiver::<u64>("other").await.unwrap();
    let _keeps_dialling = b.sender::<u64>("other").await.unwrap();
    let sender = b.sender::<u64>("n").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    network.partition(a.addr(), b.addr());
    sleep(Duration::from_secs(15)).await;
    drop(sender);
    let late = Duration::from_millis(50);
    let faults = Faults { delay: late..late, cut_every: 0 };
    network.set_faults_between(a.addr(), b.addr(), faults);
    network.heal(a.addr(), b.addr());
    let mut up = b.inner().peers.peer(a.id(), None).watch_up();
    up.wait_for(|up| *up != ConnectionNumber::NONE).await.unwrap();
    // What is said of the lane is on its way.
    network.cut(a.addr(), b.addr());
    network.set_faults_between(a.addr(), b.addr(), Faults::default());
    let _end = timeout(Duration::from_secs(20), receiver.recv()).await.expect("an end");
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_has_given_up_is_lost_and_not_done() {
    let (network, a, b) = hasty_sender().await;
    let mut receiver = a.receiver::<u64>("n").report_lost_senders().await.unwrap();
    receiver.close_when_done();
    let _other = a.receiver::<u64>("other").await.unwrap();
    let _keeps_dialling = b.sender::<u64>("other").await.unwrap();
    let sender = b.sender::<u64>("n").await.unwrap();
    sender.send(1).await.unwrap();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
    network.partition(a.addr(), b.addr());
    // There is credit, and the frame is lost.
    sender.send(2).await.unwrap();
    sleep(Duration::from_secs(15)).await;
    drop(sender);
    network.heal(a.addr(), b.addr());
    let lost = soon("the loss", receiver.recv()).await;
    assert_eq!(lost, Err(RecvError::SenderLost { from: b.id() }));
    assert_eq!(soon("the end", receiver.recv()).await, Ok(None));
}
