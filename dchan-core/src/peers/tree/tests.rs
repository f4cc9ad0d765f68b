//! What a hostile origin or relay can send to a follower.

use super::*;
use crate::{
    Frame, LaneId, MemoryNetwork, Node, StaticMembership,
    link::{Endpoint, Rank},
    node::tests::node_with,
    peers::Peer,
    wire::{DataHeader, Digest, HEADER},
};

const ORIGIN: NodeId = NodeId(9);
const FIRST: ConnectionNumber = ConnectionNumber(1);
const TICKET: Ticket = Ticket { stream: 1, serial: 1 };
const STREAM: StreamId = StreamId { origin: ORIGIN, number: 1 };
const BUDGET: u64 = 64 << 10;

/// A node that follows a stream of a peer that does not exist, and which is also its parent.
async fn following() -> (Node, Arc<Peer>) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = node_with(&network, &list, "a:1", |config| config.limits.retained = BUDGET).await;
    let origin = linked(&node, ORIGIN);
    for order in [Order::Join { from: 0, digest: Digest::default() }, Order::Parent(ORIGIN)] {
        send_note(&origin, TreeNote::Order(TICKET, order));
    }
    (node, origin)
}

fn linked(node: &Node, id: NodeId) -> Arc<Peer> {
    let peer = node.inner().peers.peer(id, None);
    peer.establish(&node.inner().shared.hello(1), Rank { attempt: 1, dialler: id })
        .unwrap();
    peer
}

fn send_note(from: &Arc<Peer>, note: TreeNote) {
    from.streams().on_note(FIRST, note);
}

fn send_part(from: &Arc<Peer>, offset: u64) {
    let payload = Part::new(STREAM, offset, &[7; 1000]).payload().clone();
    from.on_frame(FIRST, Frame::new(LaneId::STREAMS, payload)).unwrap();
}

fn held(node: &Node) -> u64 {
    node.metrics().broadcasts.held_bytes
}

#[tokio::test(start_paused = true)]
async fn parts_count_only_from_the_parent_and_within_the_budget() {
    let (node, origin) = following().await;
    send_part(&linked(&node, NodeId(10)), 0);
    assert_eq!(held(&node), 0);
    (0..1000).for_each(|n| send_part(&origin, n * 1000));
    assert!((BUDGET..BUDGET + 3000).contains(&held(&node)), "{} bytes", held(&node));
    send_note(&origin, TreeNote::Order(TICKET, Order::Leave { references: 0 }));
    tokio::task::yield_now().await;
    assert_eq!(held(&node), 0);
}

#[tokio::test(start_paused = true)]
async fn a_reference_to_bytes_that_are_not_here_is_a_violation() {
    let (_node, origin) = following().await;
    send_part(&origin, 0);
    let mut header = [0; HEADER];
    DataHeader { frame_no: 0, first_seq: 0, count: 1, settled: 0 }.put(&mut header, false);
    let unknown = Ticket { serial: 2, ..TICKET };
    for (ticket, offset, len) in [(TICKET, 999, 2), (TICKET, u64::MAX, 2), (unknown, 0, 2)] {
        let frame = Reference { ticket, is_odd_round: false, offset, len }.frame(&header);
        let error = origin.on_frame(FIRST, Frame::new(LaneId::FIRST, frame)).unwrap_err();
        assert_eq!(error.kind, Breach::Future);
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_starts_a_limited_number_of_followers_which_end_with_its_connection() {
    let (node, origin) = following().await;
    let before = node.tasks() - 1;
    for stream in 0..3000 {
        let join = Order::Join { from: 0, digest: Digest::default() };
        send_note(&origin, TreeNote::Order(Ticket { stream, serial: 1 }, join));
    }
    assert_eq!(node.tasks(), before + MAX_FOLLOWED_STREAMS);
    origin.streams().drop_followers(FIRST);
    dchan_test_support::Wait::at_most(std::time::Duration::from_secs(9))
        .until("the followers have ended", || node.tasks() <= before)
        .await;
}
