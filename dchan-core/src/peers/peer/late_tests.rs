//! Late jobs of peers that misbehave, or have restarted.

use std::time::Duration;

use fastrand::Rng;
use tokio::time::sleep;

use super::*;
use crate::{
    Boot, Incarnation, Job, MemoryNetwork, Node, Sender, Worker,
    link::Rank,
    node::tests::{
        jobs::{next, soon},
        two,
    },
    wire::{Counted, Hello, LateDone},
};

/// Longer than lanes wait for a connection.
const LONG: Duration = Duration::from_secs(60);

/// A node that has sent a job, and one with a worker that has it.
struct Pair {
    network: MemoryNetwork,
    from: Node,
    to: Node,
    sender: Sender<u64>,
    _worker: Worker<u64>,
    job: Job<u64>,
}

impl Pair {
    async fn start() -> Self {
        let (network, from, to) = two().await;
        let mut worker = to.worker::<u64>("jobs").await.unwrap();
        let sender = from.sender::<u64>("jobs").at_least_once().await.unwrap();
        soon("a worker", sender.send(7)).await.unwrap();
        let job = next(&mut worker).await;
        Self { network, from, to, sender, _worker: worker, job }
    }

    /// The two nodes, as each sees the other one: the worker's first.
    fn peers(&self) -> [std::sync::Arc<Peer>; 2] {
        [(&self.from, &self.to), (&self.to, &self.from)]
            .map(|(here, there)| here.inner().peers.peer(there.id(), None))
    }

    /// Cuts the connection for so long that both nodes give the lane up.
    async fn cut(&self) {
        self.network.partition(self.from.addr(), self.to.addr());
        sleep(LONG).await;
    }
}

/// Lets `peer` believe that the other node has restarted and connected.
fn restart(peer: &std::sync::Arc<Peer>, node: &Node) {
    let hello = node.inner().shared.hello(1);
    let (boot, incarnation) = (Boot(hello.boot.0 ^ 1), Incarnation(hello.incarnation.0 + 1));
    let rank = Rank { attempt: 1000, dialler: node.id() };
    peer.establish(&Hello { boot, incarnation, ..hello }, rank).unwrap();
}

#[tokio::test(start_paused = true)]
async fn nothing_that_is_said_of_other_jobs_does_harm() {
    for seed in 1..=20 {
        let (rng, pair) = (&mut Rng::with_seed(seed), Pair::start().await);
        for _ in 0..30 {
            let peer = &pair.peers()[rng.usize(0..2)];
            let lane = LaneId(rng.u64(0..40));
            let count = 1 << rng.u8(0..15);
            let any = |_| match rng.u8(0..3) {
                0 => u64::MAX - rng.u64(0..10),
                1 => rng.u64(1..),
                _ => rng.u64(1..1000),
            };
            let jobs: Vec<u64> = (0..count).map(any).collect();
            let is_known = peer.shared.has_opened(lane);
            let (control, is_valid) = if rng.bool() {
                (Control::LateDone(LateDone { lane, jobs }), is_known)
            } else {
                (Control::Counted(Counted { lane, jobs, counts: rng.bool() }), true)
            };
            let said = peer.on_control(peer.connection(), control);
            assert_eq!(said.is_ok(), is_valid, "seed {seed}: {lane} {said:?}");
            assert_eq!(peer.state.lock().lost_jobs().len(), 0, "seed {seed}");
            assert!(peer.incoming.late_lanes().is_empty(), "seed {seed}");
        }
        assert!(soon("the sender's word", pair.job.done()).await, "seed {seed}");
        soon("flush", pair.sender.flush()).await.unwrap();
        assert!(pair.sender.ledger().balances() && pair.sender.ledger().taken == 1, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_process_of_a_worker_has_no_late_jobs() {
    let pair = Pair::start().await;
    let [worker, _] = pair.peers();
    let lane = worker.state.lock().outgoing().all()[0].id;
    pair.cut().await;
    assert_eq!(worker.state.lock().lost_jobs().len(), 1);
    restart(&worker, &pair.to);
    worker
        .on_late_done(worker.connection(), &LateDone { lane, jobs: vec![0] })
        .unwrap();
    assert_eq!(worker.state.lock().lost_jobs().len(), 0);
    let ledger = pair.sender.ledger();
    assert_eq!((ledger.taken, ledger.in_flight), (0, 1), "{ledger}");
}

#[tokio::test(start_paused = true)]
async fn the_next_process_of_a_sender_hears_of_no_late_jobs() {
    let pair = Pair::start().await;
    let [_, sender] = pair.peers();
    pair.cut().await;
    let done = pair.job.done();
    assert_eq!(sender.incoming.late_lanes().len(), 1);
    restart(&sender, &pair.from);
    assert!(sender.incoming.late_lanes().is_empty());
    assert!(!soon("an end", done).await);
}
