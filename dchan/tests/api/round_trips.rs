//! Counts the round trips of each operation in virtual time, while many nodes take turns at one idle node: the *hub*.

use std::time::Duration;

use bytes::Bytes;
use dchan::{Client, Job, Node, ReplicatedQueue, Sender, Server, testing::Cluster};
use dchan_test_support::soon;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

const ROUND_TRIP: Duration = Duration::from_millis(40);
/// What a figure may exceed its ideal by, in round trips, because each delay is rounded up to a millisecond.
const TOLERANCE: f64 = 0.2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Send,
    TrySend,
    Reserve,
    TryReserve,
    SendWithKey,
    Broadcast,
    Call,
    CallAll,
    Push,
}

impl Operation {
    /// Whether the operation ends with an answer, and not with the arrival of a message.
    fn is_answered(self) -> bool {
        matches!(self, Self::Call | Self::CallAll | Self::Push)
    }
}

/// What the nodes do, and the limits of the hub.
#[derive(Clone, Copy, Debug)]
struct Row {
    operation: Operation,
    nodes: usize,
    bytes: usize,
    /// The capacity of the receiver, or the slots of the server. `None` is the default.
    room: Option<usize>,
    /// A further node opens and closes its ends all the time.
    has_visitor: bool,
}

impl Row {
    fn new(operation: Operation, nodes: usize) -> Self {
        Self { operation, nodes, bytes: 10, room: None, has_visitor: false }
    }

    /// Fails if any operation is refused, or takes more than `ideal` round trips.
    async fn takes(self, ideal: f64) {
        let slowest = self.slowest().await;
        assert!(slowest <= ideal + TOLERANCE, "{self:?} took {slowest:.2} round trips");
    }

    /// Returns the round trips of the slowest operation, apart from each node's first one.
    async fn slowest(self) -> f64 {
        let cluster = Cluster::start(self.nodes + 2).founders(1).await;
        let mut hub = Hub::open(&cluster, self).await;
        let mut ends = Vec::new();
        for at in 1..=self.nodes {
            ends.push(End::open(&cluster.node(at), self.operation).await);
        }

        // All these delays are rounded up to the same millisecond, so frames that are sent together arrive together.
        let hop = ROUND_TRIP / 2;
        cluster.delay(hop + Duration::from_nanos(1)..hop + Duration::from_micros(1));

        let message = Bytes::from(vec![1; self.bytes]);
        for end in &ends {
            end.perform(self.operation, message.clone()).await;
            hub.await_arrival(self.operation).await;
            sleep(ROUND_TRIP * 2).await;
        }
        if self.has_visitor {
            let visitor = self.nodes + 1;
            cluster.spawn(visitor, come_and_go(cluster.node(visitor), self.operation));
        }

        // With few nodes, each has enough turns to use up its credit several times.
        let mut slowest = Duration::ZERO;
        for end in ends.iter().cycle().take(self.nodes.max(120)) {
            let began = Instant::now();
            end.perform(self.operation, message.clone()).await;
            hub.await_arrival(self.operation).await;
            slowest = slowest.max(began.elapsed());

            // The pause is the round trip in which a node's only message of credit is renewed.
            sleep(ROUND_TRIP * 2).await;
        }
        slowest.div_duration_f64(ROUND_TRIP)
    }
}

/// The node with the receiver, the server, and the leader of the queues.
struct Hub {
    arrivals: mpsc::Receiver<()>,
    _server: Server,
}

impl Hub {
    async fn open(cluster: &Cluster, row: Row) -> Self {
        let node = cluster.node(0);
        let mut receiver = node.receiver::<Bytes>("events");
        let mut server = node.serve("length", async |message: Bytes| message.len());
        if let Some(room) = row.room {
            receiver = receiver.capacity(room);
            server = server.at_once(room);
        }

        let mut receiver = receiver.await.unwrap();
        let (arrive, arrivals) = mpsc::channel(1);
        cluster.spawn(0, async move {
            while let Ok(Some(message)) = receiver.recv().await {
                // The messages of the visitor are empty.
                if !message.is_empty() {
                    arrive.send(()).await.unwrap();
                }
            }
        });
        cluster.spawn(0, node.worker("jobs").at_once(64).run(async |_: Job<Bytes>| anyhow::Ok(())));

        Self { arrivals, _server: server.await.unwrap() }
    }

    async fn await_arrival(&mut self, operation: Operation) {
        if !operation.is_answered() {
            soon("the message arrives", self.arrivals.recv()).await.unwrap();
        }
    }
}

/// The end that a node needs for an operation.
enum End {
    Sender(Sender<Bytes>),
    Client(Client<Bytes, usize>),
    Queue(ReplicatedQueue<Bytes>),
}

impl End {
    async fn open(node: &Node, operation: Operation) -> Self {
        match operation {
            Operation::Push => Self::Queue(node.jobs("jobs").await.unwrap()),
            Operation::Call | Operation::CallAll => {
                let client = node.client("length").await.unwrap();
                client.wait_for_servers(1).await.unwrap();
                Self::Client(client)
            }
            _ => {
                let mut sender = node.sender("events");
                if operation == Operation::SendWithKey {
                    sender = sender.keyed(Bytes::len);
                }
                let sender = sender.await.unwrap();
                sender.wait_for_receivers(1).await.unwrap();

                // A node's first message may have to ask for room.
                drop(sender.reserve().await.unwrap());
                Self::Sender(sender)
            }
        }
    }

    async fn perform(&self, operation: Operation, message: Bytes) {
        match (self, operation) {
            (Self::Queue(queue), _) => drop(queue.push(message).await.unwrap()),
            (Self::Client(client), Operation::Call) => drop(client.call(message).await.unwrap()),
            (Self::Client(client), _) => {
                drop(client.call_all(message).out_of(1).majority().await.unwrap())
            }
            (Self::Sender(sender), Operation::TrySend) => sender.try_send(message).unwrap(),
            (Self::Sender(sender), Operation::Reserve) => {
                sender.reserve().await.unwrap().send(message).unwrap();
            }
            (Self::Sender(sender), Operation::TryReserve) => {
                sender.try_reserve().unwrap().send(message).unwrap();
            }
            (Self::Sender(sender), Operation::Broadcast) => {
                assert_eq!(sender.broadcast(message).await.unwrap(), 1);
            }
            (Self::Sender(sender), _) => sender.send(message).await.unwrap(),
        }
    }
}

/// Opens an end, uses it once and drops it, again and again.
async fn come_and_go(node: Node, operation: Operation) {
    loop {
        let end = End::open(&node, operation).await;
        end.perform(operation, Bytes::new()).await;
        drop(end);
        sleep(ROUND_TRIP * 3).await;
    }
}

const MESSAGES: [Operation; 6] = [
    Operation::Send,
    Operation::TrySend,
    Operation::Reserve,
    Operation::TryReserve,
    Operation::SendWithKey,
    Operation::Broadcast,
];

#[tokio::test(start_paused = true)]
async fn a_message_takes_one_hop() {
    for operation in MESSAGES {
        for nodes in [1, 3, 10, 50] {
            Row::new(operation, nodes).takes(0.5).await;
        }
    }
    Row::new(Operation::TrySend, 100).takes(0.5).await;
}

#[tokio::test(start_paused = true)]
async fn a_message_takes_one_hop_to_a_small_receiver() {
    for capacity in [1, 2, 16, 1000] {
        for nodes in [3, 20] {
            let row = Row::new(Operation::TrySend, nodes);
            Row { room: Some(capacity), ..row }.takes(0.5).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_of_one_chunk_takes_one_hop() {
    for nodes in [1, 3, 10] {
        Row { bytes: 65_000, ..Row::new(Operation::TrySend, nodes) }.takes(0.5).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_larger_message_takes_one_more_round_trip_to_ask_for_room() {
    // An only sender has the room, but the send window of its connection may hold the message up.
    let alone = Row { bytes: 100_000, ..Row::new(Operation::Send, 1) };
    let round_trips = alone.slowest().await;
    assert!(round_trips < 1.5 + TOLERANCE, "{round_trips}");

    for nodes in [3, 10] {
        Row { nodes, ..alone }.takes(round_trips + 1.0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn senders_that_come_and_go_delay_no_other() {
    for nodes in [1, 3, 10] {
        let messages = Row { has_visitor: true, ..Row::new(Operation::TrySend, nodes) };
        messages.takes(0.5).await;
        Row { operation: Operation::Call, ..messages }.takes(1.0).await;
    }
    for nodes in [3, 10] {
        let row = Row::new(Operation::TrySend, nodes);
        Row { has_visitor: true, room: Some(100), ..row }.takes(0.5).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_takes_one_round_trip() {
    for operation in [Operation::Call, Operation::CallAll] {
        for nodes in [1, 3, 10, 50] {
            Row::new(operation, nodes).takes(1.0).await;
        }
    }
    Row::new(Operation::Call, 100).takes(1.0).await;
    Row { bytes: 65_000, ..Row::new(Operation::Call, 10) }.takes(1.0).await;
}

#[tokio::test(start_paused = true)]
async fn two_slots_for_each_caller_are_enough_for_one_round_trip() {
    for nodes in [1, 2, 3, 10] {
        Row { room: Some(2 * nodes), ..Row::new(Operation::Call, nodes) }
            .takes(1.0)
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn with_fewer_slots_a_call_asks_for_one() {
    // A slot of a very small server must first be reclaimed from its last caller.
    for (slots, round_trips) in [(1, 2.0), (2, 3.0), (4, 3.0), (8, 2.0), (16, 2.0)] {
        Row { room: Some(slots), ..Row::new(Operation::Call, 10) }
            .takes(round_trips)
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_push_to_a_sole_founder_takes_one_round_trip() {
    for nodes in [1, 3, 10, 150] {
        Row::new(Operation::Push, nodes).takes(1.0).await;
    }
}
