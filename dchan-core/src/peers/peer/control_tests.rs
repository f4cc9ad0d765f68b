//! What a node learns from the heartbeats of its peers.

use std::{sync::Weak, time::Duration};

use dchan_test_support::Wait;
use tokio::time::advance;

use super::*;
use crate::{
    Addr, Boot, Connection, FrameBatch, MemoryNetwork, Namespace, Node, NodeId, Received,
    ReceiverId, StaticMembership,
    link::{exchange_hello, expect_hello, welcome},
    node::tests::{node as start, two},
    peers::OutLane,
    router::Router,
    wire::{Credit, Hello, Resumed},
};

const WAIT: Wait = Wait::at_most(Duration::from_secs(5)).every(Duration::from_millis(1));

/// The peer's end of a connection, controlled by the test.
struct Raw {
    connection: Connection,
    /// The first control message from the node.
    first: Control,
}

/// A node and a peer of it, which the test simulates.
struct Pair {
    network: MemoryNetwork,
    node: Node,
    peer: Arc<Peer>,
    /// Makes the node dial the peer.
    lane: Arc<OutLane>,
    hello: Hello,
}

impl Pair {
    async fn start() -> Self {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let node = start(&network, &list, "a:1").await;
        let (id, addr, boot) = (NodeId(9), "b:1".parse::<Addr>().unwrap(), Boot(9));
        let hello = Hello { node: id, addr: addr.clone(), boot, ..node.inner().shared.hello(1) };
        let peer = node.inner().peers.peer(id, Some(&addr));
        let receiver = ReceiverId { boot, counter: 1 };
        let lane = peer.open(&Namespace::new("n").unwrap(), receiver, Weak::<Router>::new());
        Self { network, node, peer, lane, hello }
    }

    /// Connects the two, and waits for the first control message of the node.
    async fn connect(&mut self, dials: bool) -> Raw {
        let (transport, at) = (self.network.transport(&self.hello.addr), self.hello.addr.clone());
        let before = self.peer.connection();
        let mut connection = if dials {
            self.hello.attempt = self.peer.next_attempt();
            let connection = transport.dial(self.node.addr()).await.unwrap();
            let (_, mut connection) =
                exchange_hello(connection, &self.hello, |_| None).await.unwrap();
            // The node sends nothing before the first frame.
            say(&mut connection, &Control::Received(0)).await;
            connection
        } else {
            let mut listener = transport.listen(&at).await.unwrap();
            self.peer.dial_if_wanted();
            let mut connection = listener.accept().await.unwrap().ready.await.unwrap();
            expect_hello(&mut connection).await.unwrap();
            welcome(&mut *connection.sink, &self.hello).await.unwrap();
            connection
        };
        let mut first = None;
        while first.is_none() {
            let mut batch = FrameBatch::new();
            let heard = WAIT.soon("it says something", connection.stream.recv(&mut batch)).await;
            assert_eq!(heard.unwrap(), Received::Frames);
            let control = batch.take_where(|frame| frame.lane == LaneId::CONTROL);
            first = control.and_then(|mut frame| Control::decode_next(&mut frame.payload).unwrap());
        }
        assert!(self.peer.connection() > before);
        Raw { connection, first: first.unwrap() }
    }

    fn has_heard_heartbeat(&self) -> bool {
        self.peer.state.lock().heartbeats().last_arrival().is_some()
    }
}

async fn say(connection: &mut Connection, control: &Control) {
    let mut batch = FrameBatch::new();
    batch.push(Frame::new(LaneId::CONTROL, control.encode(Vec::new()).into()));
    while !batch.is_empty() {
        connection.sink.send(&mut batch).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_opens_a_connection_and_its_echo_measures_the_round_trip() {
    for dials in [true, false] {
        let mut pair = Pair::start().await;
        let mut raw = pair.connect(dials).await;
        let Control::Heartbeat(first) = raw.first else {
            panic!("{:?} before a heartbeat", raw.first)
        };
        assert!(!pair.has_heard_heartbeat());

        let held = Duration::from_millis(30);
        advance(held).await;
        let echo = Some((first.sent, held.as_micros() as u64));
        let heartbeat = Heartbeat { sent: 1 << 40, echo, ..first };
        say(&mut raw.connection, &Control::Heartbeat(heartbeat)).await;
        WAIT.until("the peer is known", || pair.has_heard_heartbeat()).await;
        let round_trip = pair.node.links().borrow()[&pair.peer.id].round_trip.unwrap();
        assert!(round_trip < Duration::from_millis(20), "{round_trip:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_counts_only_in_its_own_connection() {
    let mut pair = Pair::start().await;
    let heartbeat = Heartbeat { sent: 7, echo: None, version: Default::default(), is_idle: false };
    let mut first = pair.connect(true).await;
    say(&mut first.connection, &Control::Heartbeat(heartbeat)).await;
    WAIT.until("its heartbeat has come", || pair.has_heard_heartbeat()).await;
    let first_number = pair.peer.connection();

    let mut second = pair.connect(true).await;
    pair.peer.on_heartbeat(first_number, &heartbeat);
    assert!(!pair.has_heard_heartbeat());

    say(&mut second.connection, &Control::Heartbeat(heartbeat)).await;
    WAIT.until("its heartbeat has come", || pair.has_heard_heartbeat()).await;
}

#[tokio::test(start_paused = true)]
async fn both_ends_know_each_other_before_the_second_heartbeat() {
    let (_network, a, b) = two().await;
    let began = tokio::time::Instant::now();
    let receiver = b.receiver::<u8>("n").await.unwrap();
    let sender = a.sender::<u8>("n").await.unwrap();
    let said = |node: &Node, of: &Node| {
        let peer = node.inner().peers.peer(of.id(), None);
        peer.state.lock().heartbeats().last_arrival().is_some()
    };
    WAIT.until("both have spoken", || said(&a, &b) && said(&b, &a)).await;
    assert!(began.elapsed() < a.inner().shared.config.times.heartbeat);
    drop((sender, receiver));
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn credit_that_goes_backwards_ends_its_lane() {
    let mut pair = Pair::start().await;
    let _raw = pair.connect(true).await;
    let (lane, connection) = (&pair.lane, pair.peer.connection());
    lane.update(|out| out.lane.request_credit());
    WAIT.until("the lane is announced", || lane.read(|out| out.lane.was_announced()))
        .await;
    let credit = |limit_messages| Credit {
        lane: lane.id,
        settled: 0,
        limit_messages,
        limit_bytes: 1000,
        skipped: Default::default(),
    };
    let resumed = Resumed { largest: 1000, next_frame: 0, credit: credit(9) };
    lane.update(|out| out.lane.on_resumed(connection, &resumed)).unwrap();
    assert!(pair.peer.on_credit(connection, &credit(8)).is_err());
    assert!(pair.peer.out_lane(lane.id).is_none());
}
