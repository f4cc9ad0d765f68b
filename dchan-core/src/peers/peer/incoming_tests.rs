use std::time::Duration;

use tokio::time::timeout;

use super::*;
use crate::{
    Addr, Boot, Breach, Frame, Incarnation, MemoryNetwork, Node, NodeId, NodeOptions, Receiver,
    SendError, StaticMembership,
    inbox::Source,
    lane::AccountId,
    link::{Endpoint, Rank},
    node::tests::node as start,
    peers::in_lanes::{InEntry, PendingRequest},
    wire::{DataHeader, Flags, HEADER, RECORD_HEADER, Skipped, Want, put_record_header},
};

const LANE: LaneId = LaneId(17);
const FIRST: ConnectionNumber = ConnectionNumber(1);
const SECOND: ConnectionNumber = ConnectionNumber(2);

/// A connected peer that does not exist.
fn linked(node: &Node) -> Arc<Peer> {
    let peer = node.inner().peers.peer(NodeId(9), None);
    let rank = Rank { attempt: 1, dialler: NodeId(9) };
    peer.establish(&node.inner().shared.hello(1), rank).unwrap();
    peer
}

fn attach_to<T: Send + 'static>(receiver: &Receiver<T>) -> Attach {
    let (namespace, receiver) = (receiver.namespace().clone(), receiver.id());
    Attach { namespace, receiver, fresh: true, settled: 0, wanting: true }
}

/// The number of the peer's open incoming lanes, and of its tombstones.
fn open_and_closed(peer: &Peer) -> (usize, usize) {
    let incoming = peer.incoming.lanes();
    (incoming.open_count(), incoming.tombstone_count())
}

/// A data frame with messages of one byte each.
fn frame(frame_no: u64, first_seq: u64, bodies: &[u8]) -> Bytes {
    let mut payload = vec![0; HEADER];
    let count = bodies.len() as u32;
    DataHeader { frame_no, first_seq, count, settled: 0 }.put(&mut payload, false);
    for body in bodies {
        let mut header = [0; RECORD_HEADER];
        put_record_header(&mut header, 1, Flags::default());
        payload.extend_from_slice(&header);
        payload.push(*body);
    }
    payload.into()
}

#[tokio::test(start_paused = true)]
async fn a_receiver_comes_to_its_end_though_a_sender_broke_its_credit() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = start(&network, &list, "a:1").await;
    let mut receiver = node.receiver::<u8>("n").capacity(2).await.unwrap();
    let peer = linked(&node);
    peer.open_incoming(FIRST, LANE, &attach_to(&receiver));
    peer.on_lane_frame(FIRST, LANE, frame(0, 0, &[1])).unwrap();
    let error = peer.on_lane_frame(FIRST, LANE, frame(1, 1, &[2, 3])).unwrap_err();
    assert_eq!(error.kind, Breach::Credit);
    receiver.close();
    let all = async { [receiver.recv().await.unwrap(), receiver.recv().await.unwrap()] };
    assert_eq!(timeout(Duration::from_secs(9), all).await, Ok([Some(1), None]));
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_request_for_credit_that_the_goodbye_has_overtaken_is_no_violation() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = start(&network, &list, "a:1").await;
    let receiver = node.receiver::<u8>("n").await.unwrap();
    let peer = linked(&node);
    let want = Want {
        returned_messages: 0,
        returned_bytes: 0,
        wanting: true,
        need_bytes: 0,
        flush_below: 0,
    };
    let want = LaneFrame::Want(want).encode_plain().unwrap();
    let error = peer.on_lane_frame(FIRST, LANE, want.clone()).unwrap_err();
    assert_eq!(error.kind, Breach::UnknownLane);
    peer.open_incoming(FIRST, LANE, &attach_to(&receiver));
    let goodbye = Control::Bye.encode(Vec::new()).into();
    peer.on_frame(FIRST, Frame::new(LaneId::CONTROL, goodbye)).unwrap();
    peer.on_lane_frame(FIRST, LANE, want).unwrap();
}

#[tokio::test(start_paused = true)]
async fn messages_that_the_goodbye_has_overtaken_are_no_violation() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = start(&network, &list, "a:1").await;
    let mut receiver = node.receiver::<u8>("n").await.unwrap();
    let (peer, open) = (linked(&node), LaneId(19));
    peer.open_incoming(FIRST, open, &attach_to(&receiver));
    peer.closed(FIRST, Closed { lane: LANE, settled: 0, skipped: Skipped::default() });
    let goodbye = Control::Bye.encode(Vec::new()).into();
    peer.on_frame(FIRST, Frame::new(LaneId::CONTROL, goodbye)).unwrap();
    peer.on_lane_frame(FIRST, LANE, frame(0, 0, &[1])).unwrap();
    peer.on_lane_frame(FIRST, open, frame(0, 0, &[1])).unwrap();
    assert_eq!(receiver.try_recv(), Err(crate::TryRecvError::Empty));
    let error = peer.on_lane_frame(FIRST, LaneId(18), frame(0, 0, &[1])).unwrap_err();
    assert_eq!(error.kind, Breach::UnknownLane, "this lane was never opened");
}

/// Each process numbers its lanes from the same start.
#[tokio::test(start_paused = true)]
async fn what_still_comes_of_a_process_that_is_gone_is_nothing_to_the_next() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = start(&network, &list, "a:1").await;
    let (mut old, new) =
        (node.receiver::<u8>("old").await.unwrap(), node.receiver("new").await.unwrap());
    let (attach_old, attach_new) = (attach_to(&old), attach_to::<u8>(&new));
    let peer = linked(&node);
    peer.open_incoming(FIRST, LANE, &attach_old);
    peer.on_lane_frame(FIRST, LANE, frame(0, 0, &[1])).unwrap();
    assert_eq!(open_and_closed(&peer), (1, 0));
    let mut hello = node.inner().shared.hello(1);
    (hello.boot, hello.incarnation) = (Boot(77), Incarnation(hello.incarnation.0 + 1));
    peer.establish(&hello, Rank { attempt: 1, dialler: NodeId(9) }).unwrap();
    let outbox = peer.outbox().unwrap();
    assert_eq!(outbox.connection, SECOND);
    // The old connection's reader still runs, and so does a task that reports on its lanes.
    let (settled, skipped) = (0, Skipped::default());
    let closed = || Closed { lane: LANE, settled, skipped: skipped.clone() };
    peer.open_incoming(FIRST, LANE, &attach_old);
    peer.closed(FIRST, closed());
    assert_eq!(open_and_closed(&peer), (0, 0));
    let goodbye = |connection| {
        let payload = Control::Bye.encode(Vec::new()).into();
        peer.on_frame(connection, Frame::new(LaneId::CONTROL, payload)).unwrap();
    };
    peer.on_lane_frame(SECOND, LANE, LaneFrame::Attach(attach_new).encode_plain().unwrap())
        .unwrap();
    assert_eq!(old.recv().await.unwrap(), Some(1));
    goodbye(FIRST);
    peer.closed(FIRST, closed());
    peer.stop(FIRST, LANE);
    peer.on_lane_frame(FIRST, LANE, LaneFrame::ClosedAck.encode_plain().unwrap())
        .unwrap();
    let given_up = Attach { settled: Attach::GIVEN_UP, ..attach_old };
    peer.on_lane_frame(FIRST, LANE, LaneFrame::Attach(given_up).encode_plain().unwrap())
        .unwrap();
    assert_eq!(open_and_closed(&peer), (1, 0), "the new lane goes on");
    assert_eq!(outbox.metrics().control, 2, "its kind and its answer, and nothing of the old one");
    peer.on_lane_frame(SECOND, LANE, frame(0, 0, &[2])).unwrap();
    assert_eq!(open_and_closed(&peer), (1, 0));
    goodbye(SECOND);
    assert_eq!(open_and_closed(&peer), (0, 0));
    drop((node, new));
}

#[tokio::test(start_paused = true)]
async fn what_a_lane_owes_is_told_in_its_own_connection() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = start(&network, &list, "a:1").await;
    let (shared, peer) = (&node.inner().shared, node.inner().peers.peer(NodeId(9), None));
    let mut outboxes = Vec::new();
    for attempt in [1, 2] {
        let rank = Rank { attempt, dialler: NodeId(9) };
        peer.establish(&shared.hello(1), rank).unwrap();
        outboxes.push(peer.outbox().unwrap());
    }
    let waiting = || [0, 1].map(|at| outboxes[at].metrics().control);
    // The lane has not been attached to the second connection, whose peer would ignore the message.
    let upstream: &dyn Upstream = &*peer;
    for (outbox, expected) in outboxes.iter().zip([[0, 0], [0, 2]]) {
        upstream.send_credit(outbox.connection, LANE);
        upstream.piggyback_credit(outbox.connection, LANE);
        assert_eq!(waiting(), expected);
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lane_that_two_connections_bring_at_one_time_is_one() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = start(&network, &list, "a:1").await;
    let receiver = node.receiver::<u32>("n").capacity(4).await.unwrap();
    let peer = node.inner().peers.peer(NodeId(9), None);
    // Both attach requests arrive before either is handled.
    for connection in [FIRST, SECOND] {
        peer.open_incoming(connection, LANE, &attach_to(&receiver));
    }
    let credit: Vec<_> = peer.incoming.take_all_updates(SECOND, &[LANE]).collect();
    assert!(
        matches!(&credit[..], [Control::Credit(credit)] if credit.limit_messages == 4),
        "{credit:?}"
    );
    assert_eq!(peer.incoming.take_all_updates(FIRST, &[LANE]).next(), None);
    drop(receiver);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_one_receiver_finds_too_large_breaks_no_link() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let start = async |name: &str, message| {
        let listen: Addr = name.parse().unwrap();
        let transport = network.transport(&listen);
        let mut options = NodeOptions::new(listen);
        options.config.limits.message = message;
        Node::start(options, transport, list.member()).await.unwrap()
    };
    let (a, b) = (start("a:1", 4 << 20).await, start("b:1", 1 << 20).await);
    let mut receiver = b.receiver::<Vec<u8>>("n").await.unwrap();
    let sender = a.sender::<Vec<u8>>("n").await.unwrap();
    sender.send(vec![1]).await.unwrap();
    let refused = sender.send(vec![2; 2 << 20]).await.unwrap_err();
    assert!(matches!(refused, SendError::TooLarge { limit: 0x10_0000, .. }), "{refused}");
    sender.send(vec![3; 1 << 19]).await.unwrap();
    assert_eq!(receiver.recv().await.unwrap(), Some(vec![1]));
    assert_eq!(receiver.recv().await.unwrap(), Some(vec![3; 1 << 19]));
    assert_eq!(a.inner().peers.peer(b.id(), None).metrics().cuts.values().sum::<u64>(), 0);
    drop((a, b));
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_has_said_its_last_word_owes_no_answer() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = start(&network, &list, "a:1").await;
    let mut receiver = node.receiver::<u8>("n").await.unwrap();
    let peer = linked(&node);
    peer.open_incoming(FIRST, LANE, &attach_to(&receiver));
    peer.on_lane_frame(FIRST, LANE, frame(0, 0, &[1])).unwrap();
    peer.on_lane_frame(FIRST, LANE, LaneFrame::Fin.encode_plain().unwrap()).unwrap();
    // The message is still here when the receiver closes.
    receiver.close();
    peer.incoming.lanes().add_request(FIRST, LANE, PendingRequest::Credit);
    tokio::time::advance(2 * node.inner().shared.config.times.lane).await;
    peer.incoming.check_answers_in_time(FIRST).unwrap();
    assert_eq!(receiver.recv().await, Ok(Some(1)));
    assert_eq!(receiver.recv().await, Ok(None));
    drop(receiver);
    node.shutdown().await.unwrap();
}

/// A worker's node, and a peer.
async fn worker_with_peer() -> (Node, crate::Worker<u8>, Arc<Peer>, Attach) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = start(&network, &list, "a:1").await;
    let worker = node.worker::<u8>("jobs").at_once(2).await.unwrap();
    let (namespace, receiver) = node.view().borrow().receivers.keys().next().unwrap().clone();
    let attach = Attach { namespace, receiver, fresh: true, settled: 0, wanting: false };
    let peer = linked(&node);
    (node, worker, peer, attach)
}

/// The inbox of an incoming lane, and its account there.
fn live(peer: &Peer, lane: LaneId) -> (Arc<Inbox>, AccountId) {
    match peer.incoming.lanes().get(FIRST, lane) {
        Some(InEntry::Open(inbox, account)) => (inbox.clone(), *account),
        _ => panic!("lane {lane} is not open"),
    }
}

/// The control messages that the writer would send now, if the credit of `due` is due as well.
fn written(peer: &Peer, due: &[LaneId]) -> Vec<Control> {
    let mut queue = Default::default();
    peer.outbox().unwrap().take_control(&mut queue);
    queue.credit_due.extend(due);
    queue.credit_due.sort_unstable();
    queue.credit_due.dedup();
    queue
        .controls
        .into_iter()
        .chain(peer.incoming.take_all_updates(FIRST, &queue.credit_due))
        .collect()
}

/// The writer runs on another thread, between a change of the inbox and its notifications.
#[tokio::test(start_paused = true)]
async fn credit_never_goes_backwards_while_slots_are_reclaimed() {
    const OTHER: LaneId = LaneId(18);
    let (_node, _worker, peer, attach) = worker_with_peer().await;
    let (returned_messages, returned_bytes, need_bytes, flush_below) = Default::default();
    let want = Want { returned_messages, returned_bytes, wanting: true, need_bytes, flush_below };
    peer.open_incoming(FIRST, LANE, &attach);
    peer.open_incoming(FIRST, OTHER, &attach);
    let ((inbox, account), (_, other)) = (live(&peer, LANE), live(&peer, OTHER));
    inbox.with(|core| core.on_want(account, FIRST, &want)).unwrap();
    inbox
        .with(|core| core.on_want(account, FIRST, &Want { wanting: false, ..want }))
        .unwrap();
    written(&peer, &[]);

    // The first lane has all slots, the other one asks for some, and a job arrives.
    inbox.with_deferred_effects(|core| {
        core.on_want(other, FIRST, &want).unwrap();
        let Ok(LaneFrame::Data(header, records)) = LaneFrame::decode(frame(0, 0, &[1])) else {
            panic!("no data frame");
        };
        core.on_data(account, FIRST, &header, records, &peer.shared.in_place).unwrap();
    });
    // Another thread is still sending the notifications.
    let effects = inbox.with_deferred_effects(|core| core.take_effects(false));
    let mut sent = written(&peer, &[LANE]);
    effects.into_iter().for_each(|effect| effect.run());
    sent.extend(written(&peer, &[]));

    let settled = sent.iter().filter_map(|control| match control {
        Control::Credit(credit) if credit.lane == LANE => Some(credit.settled),
        _ => None,
    });
    assert!(settled.clone().is_sorted() && settled.max() == Some(1), "{sent:?}");
    let reclaim = sent.iter().position(|control| *control == Control::Reclaim(LANE));
    assert!(matches!(sent[reclaim.unwrap() - 1], Control::Credit(_)), "{sent:?}");
    tokio::time::advance(2 * peer.shared.config.times.lane).await;
    assert_eq!(peer.incoming.check_answers_in_time(FIRST).unwrap_err().kind, Breach::Unanswered);
}

/// The writer may fetch the reports of a lane before the notifications of its attachment have run.
#[tokio::test(start_paused = true)]
async fn the_first_reports_of_a_connection_are_not_overtaken() {
    let (_node, _worker, peer, attach) = worker_with_peer().await;
    let inbox = peer.shared.demand_inbox(&attach.receiver).unwrap();
    let effects = inbox.with_deferred_effects(|core| {
        let source = Source::Remote { node: peer.id, lane: LANE, upstream: peer.clone() };
        let account = core.open(source, FIRST, &attach).unwrap();
        assert!(peer.incoming.lanes().begin(FIRST, LANE, inbox.clone(), account));
        core.settle_job(
            crate::inbox::InboxJobId { account, number: 0 },
            Flags::default(),
            None,
            None,
        );
        core.take_effects(false)
    });
    let mut sent = written(&peer, &[LANE]);
    effects.into_iter().for_each(|effect| effect.run());
    sent.extend(written(&peer, &[]));
    let numbers = sent.iter().filter_map(|control| match control {
        Control::Report(report) => Some(report.number),
        _ => None,
    });
    assert_eq!(numbers.collect::<Vec<_>>(), [0, 1]);
}
