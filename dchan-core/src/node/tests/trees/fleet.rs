//! A sender and many receiving nodes on limited uplinks, with a check of all that the receivers get.

use std::{sync::Arc, time::Duration};

use dchan_test_support::Wait;
use parking_lot::Mutex;
use serde_bytes::ByteBuf;
use tokio::time::{Instant, sleep_until};

use crate::{
    Config, Faults, MemoryNetwork, Node, Receiver, Sender, StaticMembership, node::tests::node_with,
};

pub(super) type Numbered = (u64, ByteBuf);

/// 10 Mbit/s, in bytes per second.
pub(super) const UPLINK: u64 = 1_250_000;

pub(super) struct Fleet {
    pub(super) network: MemoryNetwork,
    pub(super) list: Arc<StaticMembership>,
    pub(super) origin: Node,
    pub(super) sender: Sender<Numbered>,
    pub(super) nodes: Vec<Node>,
    /// One for each receiver, in the order in which they were added.
    pub(super) logs: Vec<Arc<Mutex<Log>>>,
    sent: u64,
}

/// What a receiver has got.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) next: u64,
    pub(super) missed: u64,
    pub(super) longest_pause: Duration,
    last: Option<Instant>,
}

impl Fleet {
    /// Starts the sender, and `nodes` nodes with a receiver each.
    pub(super) async fn start(nodes: usize, set: impl FnOnce(&mut Config)) -> Self {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let delay = Duration::from_millis(1)..Duration::from_millis(3);
        network.set_faults(Faults { delay, cut_every: 0 });
        let origin = node_with(&network, &list, "origin:1", set).await;
        network.set_uplink(origin.addr(), UPLINK);
        let sender = origin.sender("c").await.unwrap();
        let (nodes, logs, count) = (Vec::new(), Vec::new(), nodes);
        let mut fleet = Self { network, list, origin, sender, nodes, logs, sent: 0 };
        for _ in 0..count {
            fleet.add(|_| {}).await;
        }
        fleet
    }

    /// Adds a node with a receiver.
    pub(super) async fn add(&mut self, set: impl FnOnce(&mut Config)) -> Node {
        let node = self.idle_node(set).await;
        self.check(node.receiver("c").await.unwrap()).await;
        node
    }

    /// Adds a node without a receiver.
    pub(super) async fn idle_node(&mut self, set: impl FnOnce(&mut Config)) -> Node {
        let name = format!("n{}:1", self.nodes.len());
        let node = node_with(&self.network, &self.list, &name, set).await;
        self.network.set_uplink(node.addr(), UPLINK);
        self.nodes.push(node.clone());
        node
    }

    /// Starts a task that checks each message of a receiver, and waits until the sender can reach that.
    pub(super) async fn check(&mut self, mut receiver: Receiver<Numbered>) {
        let log = Arc::new(Mutex::new(Log { next: self.sent, ..Log::default() }));
        self.logs.push(log.clone());
        tokio::spawn(async move {
            while let Ok(Some(delivery)) = receiver.recv_delivery().await {
                let ((number, body), mut log) = (delivery.value, log.lock());
                assert_eq!(number, log.next + delivery.missed, "after {} missed", delivery.missed);
                assert!(body == message(number, body.len()).1, "message {number} is altered");
                (log.next, log.missed) = (number + 1, log.missed + delivery.missed);
                let pause = log.last.replace(Instant::now()).map(|last| last.elapsed());
                log.longest_pause = log.longest_pause.max(pause.unwrap_or_default());
            }
        });
        self.sender.wait_for_receivers(self.logs.len()).await.unwrap();
    }

    /// Cuts a node off from the sender and from all other nodes.
    pub(super) fn isolate(&self, at: usize) {
        for other in self.nodes.iter().chain([&self.origin]) {
            self.network.partition(self.nodes[at].addr(), other.addr());
        }
    }

    /// Broadcasts `count` messages as fast as possible.
    pub(super) async fn flood(&mut self, count: u64, size: usize) {
        self.pace(count, size, Duration::ZERO).await;
    }

    /// Broadcasts `count` messages, one in each `interval`.
    pub(super) async fn pace(&mut self, count: u64, size: usize, interval: Duration) {
        let start = Instant::now();
        for n in 0..count {
            if !interval.is_zero() {
                sleep_until(start + interval * n as u32).await;
            }
            self.sender.broadcast(message(self.sent, size)).await.unwrap();
            self.sent += 1;
        }
    }

    /// Waits until all receivers but the `excused` ones have the last message. Returns their longest pause.
    pub(super) async fn arrived(&self, excused: &[usize]) -> Duration {
        let logs =
            || (0..self.logs.len()).filter(|at| !excused.contains(at)).map(|at| &self.logs[at]);
        let wait = Wait::at_most(Duration::from_secs(600)).every(Duration::from_millis(10));
        wait.until("all have the last message", || logs().all(|log| log.lock().next == self.sent))
            .await;
        logs().map(|log| log.lock().longest_pause).max().unwrap()
    }

    /// Floods the receivers. Returns the time until all have everything, and how many copies the sender has sent.
    pub(super) async fn measure(&mut self, count: u64, size: usize) -> (Duration, f64) {
        let (start, before) = (Instant::now(), self.sent_bytes());
        self.flood(count, size).await;
        self.arrived(&[]).await;
        (start.elapsed(), (self.sent_bytes() - before) as f64 / (count * size as u64) as f64)
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        self.origin.metrics().peers.values().map(|peer| peer.sent.bytes).sum()
    }

    /// The index of a relay whose parent is the sender.
    pub(super) fn top_relay(&self) -> usize {
        let peers = self.origin.metrics().peers;
        let relays = (0..self.nodes.len()).filter(|at| relayed(&self.nodes[*at]) > 0);
        relays
            .max_by_key(|at| peers[&self.nodes[*at].id()].sent.bytes)
            .expect("there is a tree")
    }
}

pub(super) fn relayed(node: &Node) -> u64 {
    node.metrics().broadcasts.relayed_bytes
}

/// A message whose bytes depend on its number and on their position.
pub(super) fn message(number: u64, size: usize) -> Numbered {
    let mut pattern = [0; 61];
    fastrand::Rng::with_seed(number).fill(&mut pattern);
    let mut body = pattern.repeat(size.div_ceil(pattern.len()));
    body.truncate(size);
    (number, body.into())
}
