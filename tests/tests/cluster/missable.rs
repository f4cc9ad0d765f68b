//! A receiver that may miss broadcasts misses none while it and the sending node have room.

use std::{ops::RangeInclusive, sync::Arc};

use bytes::Bytes;
use dchan_conformance::cluster::{Cluster, soon, stop, until};
use dchan_core::{Node, Receiver, Sender};

// Each size waits for acknowledgements, which take no time on a paused clock. No transport has a part in the limits.
dchan_conformance::tests_over!(
    memory,
    (start_paused = true),
    Memory,
    dchan_conformance::tcp::TcpTransport,
    none_is_dropped_whatever_size_is_held,
    none_is_dropped_once_the_budget_is_free_again
);

/// What each lane may always hold, and the step in which it reserves more.
const BLOCK: usize = 64 << 10;
const NAME: &str = "news";

/// The sizes of messages that take about `limit` bytes. One of them takes exactly that, with its length and its header.
fn sizes_around(limit: usize) -> RangeInclusive<usize> {
    limit - 32..=limit + 2
}

/// A channel to one receiver that may miss broadcasts.
struct Channel {
    from: Node,
    sender: Sender<Bytes>,
    receiver: Receiver<Bytes>,
}

impl Channel {
    async fn open(from: &Node, to: &Node) -> Self {
        let receiver = to.receiver(NAME).may_miss().await.unwrap();
        let sender = from.sender(NAME).await.unwrap();
        sender.wait_for_receivers(1).await.unwrap();
        Self { from: from.clone(), sender, receiver }
    }

    /// Broadcasts a message, and waits until the receiver has it. `held` is the size of the one before.
    async fn broadcast(&self, size: usize, held: usize) {
        let before = self.receiver.len();
        let reached = self.sender.broadcast(vec![7; size].into()).await.unwrap();
        assert_eq!(reached, 1, "dropped behind a message of {held} bytes");
        until("the broadcast arrives", || self.receiver.len() > before).await;
    }

    /// Takes the next message, and waits until the sender has released it.
    async fn take(&mut self, size: usize) {
        let message = soon("a broadcast", self.receiver.recv()).await.unwrap().unwrap();
        assert_eq!(message.len(), size);

        let left = self.receiver.len() as u64;
        until("it is settled", || self.from.ledger(NAME).in_flight == left).await;
    }
}

async fn none_is_dropped_whatever_size_is_held(cluster: Arc<Cluster>) {
    let a = cluster.node().await;
    let b = cluster.node().await;
    let mut channel = Channel::open(&a, &b).await;

    for limit in [BLOCK, 2 * BLOCK, 3 * BLOCK] {
        for size in sizes_around(limit) {
            // The lane comes to hold just this message when the one before it is taken.
            channel.broadcast(1, 0).await;
            channel.broadcast(size, 1).await;
            channel.take(1).await;

            channel.broadcast(2, size).await;
            channel.take(size).await;
            channel.take(2).await;
        }
    }

    drop(channel);
    stop(a).await;
    stop(b).await;
}

async fn none_is_dropped_once_the_budget_is_free_again(cluster: Arc<Cluster>) {
    const BUDGET: usize = 8 * BLOCK;
    let a = cluster.node_with(|config| config.limits.retained = BUDGET as u64).await;
    let b = cluster.node().await;
    let mut channel = Channel::open(&a, &b).await;
    let mut other_receiver = b.receiver::<Bytes>("other").await.unwrap();
    let other = a.sender::<Bytes>("other").await.unwrap();

    for limit in [BLOCK, 2 * BLOCK] {
        for size in sizes_around(limit) {
            // While another channel uses up the budget, the lane can reserve nothing beyond this message.
            other.send(vec![0; BUDGET + BLOCK].into()).await.unwrap();
            until("the budget is used up", || a.metrics().retained.bytes >= BUDGET as u64).await;
            channel.broadcast(size, 0).await;

            soon("the other message", other_receiver.recv()).await.unwrap().unwrap();
            until("the budget is free", || a.ledger("other").in_flight == 0).await;

            channel.broadcast(2, size).await;
            channel.take(size).await;
            channel.take(2).await;
        }
    }

    drop((channel, other, other_receiver));
    stop(a).await;
    stop(b).await;
}
