use std::{
    pin::pin,
    sync::OnceLock,
    task::{Context, Wake, Waker},
    time::Duration,
};

use futures::FutureExt;
use tokio::{task::unconstrained, time::timeout};

use super::*;
use crate::{
    Boot, Faults, Frame, LaneId,
    link::Endpoint,
    node::tests::{listed, two},
    router::Router,
    wire::Control,
};

const SOON: Duration = Duration::from_secs(5);

#[tokio::test(start_paused = true)]
async fn a_connection_that_comes_to_stand_while_the_node_stops_ends_with_it() {
    let (_network, a, b) = two().await;
    let hello = b.inner().shared.hello(1);
    let rank = Rank { attempt: 1, dialler: b.id() };
    let peer = a.inner().peers.peer(b.id(), None);
    // All connections were told to end, and then another one is established.
    a.inner().shared.stopping.cancel();
    let installed = peer.establish(&hello, rank).unwrap();
    assert!(installed.cancel.is_cancelled());
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lane_that_was_not_found_is_replaced_though_the_connection_breaks() {
    let (network, a, b) = two().await;
    let mut receiver = b.receiver::<u8>("n").await.unwrap();
    let sender = a.sender::<u8>("n").await.unwrap();
    sender.send(1).await.unwrap();
    assert_eq!(receiver.recv().await, Ok(Some(1)));
    sender.flush().await.unwrap();
    let peer = a.inner().peers.peer(b.id(), None);
    let lane = peer.state.lock().outgoing().all()[0].id;
    let not_found = Control::NotFound(lane).encode(Vec::new()).into();
    peer.on_frame(peer.connection(), Frame::new(LaneId::CONTROL, not_found))
        .unwrap();
    // Before the next heartbeat, which would open another lane.
    network.cut(a.addr(), b.addr());
    timeout(SOON, sender.send(2)).await.expect("there is another lane").unwrap();
    assert_eq!(timeout(SOON, receiver.recv()).await.unwrap(), Ok(Some(2)));
    sender.flush().await.unwrap();
    let ledger = sender.ledger();
    assert!(ledger.balances() && ledger.taken == 2, "{ledger}");
    drop(sender);
    a.shutdown().await.unwrap();
    drop(receiver);
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_older_process_that_comes_back_takes_no_lane_from_the_newer_one() {
    for says_goodbye in [false, true] {
        let (network, a, b) = two().await;
        network.partition(a.addr(), b.addr());
        let mut receiver = b.receiver::<u8>("n").await.unwrap();
        let sender = a.sender::<u8>("n").await.unwrap();
        listed(&a, sender.namespace(), 1).await;
        assert!(sender.send(1).now_or_never().is_none());
        let peer = a.inner().peers.peer(b.id(), None);
        let mut hello = b.inner().shared.hello(1);
        hello.boot = Boot(hello.boot.0 ^ 1);
        let old = peer.establish(&hello, Rank { attempt: 9, dialler: b.id() }).unwrap();
        if says_goodbye {
            peer.on_bye(old.connection);
        }
        peer.on_disconnected(old.connection, &DisconnectReason::Ended);
        network.heal(a.addr(), b.addr());
        timeout(SOON, sender.send(2)).await.expect("there is a lane").unwrap();
        assert_eq!(timeout(SOON, receiver.recv()).await.unwrap(), Ok(Some(2)));
        sender.close().await.unwrap();
        drop(receiver);
        a.shutdown().await.unwrap();
        b.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_shuts_down_in_good_order_has_closed_the_connection() {
    // After `Bye`, the connection may end regularly or with an error.
    for breaks in [false, true] {
        let (network, a, b) = two().await;
        let receiver = b.receiver::<u8>("n").await.unwrap();
        let sender = a.sender::<u8>("n").await.unwrap();
        sender.send(1).await.unwrap();
        let peer = a.inner().peers.peer(b.id(), None);
        if breaks {
            let bye = Frame::new(LaneId::CONTROL, Control::Bye.encode(Vec::new()).into());
            peer.on_frame(peer.connection(), bye).unwrap();
            network.cut(a.addr(), b.addr());
        }
        drop(receiver);
        b.shutdown().await.unwrap();
        let mut up = peer.watch_up();
        timeout(SOON, up.wait_for(|up| *up == ConnectionNumber::NONE))
            .await
            .unwrap()
            .unwrap();
        let cuts = peer.metrics().cuts;
        assert_eq!(cuts.keys().copied().collect::<Vec<_>>(), ["closed"], "{cuts:?}");
        drop(sender);
        let _astray = a.shutdown().await;
    }
}

/// A peer may be broken in a way that shows after each handshake.
#[tokio::test(start_paused = true)]
async fn a_peer_whose_connections_break_at_once_is_dialled_with_pauses() {
    let (network, a, b) = two().await;
    let late = Duration::from_millis(1);
    network.set_faults(Faults { delay: late..late, cut_every: 0 });
    let _receiver = b.receiver::<u8>("n").await.unwrap();
    let _sender = a.sender::<u8>("n").await.unwrap();
    let peer = a.inner().peers.peer(b.id(), None);
    let mut up = peer.watch_up();
    let mut connections = 0;
    let breaking = async {
        loop {
            up.wait_for(|up| *up != ConnectionNumber::NONE).await.unwrap();
            connections += 1;
            network.cut(a.addr(), b.addr());
            up.wait_for(|up| *up == ConnectionNumber::NONE).await.unwrap();
        }
    };
    let _over = timeout(Duration::from_secs(10), breaking).await;
    assert!((5..25).contains(&connections), "{connections} connections in 10 s");
}

/// Otherwise the transport would keep a stream for each lane that the peer rejects.
#[tokio::test(start_paused = true)]
async fn a_lane_that_is_not_found_is_over_for_the_transport_as_well() {
    let (_network, a, b) = two().await;
    let receiver = b.receiver::<u8>("n").await.unwrap();
    let peer = a.inner().peers.peer(b.id(), None);
    // Nothing is written to this connection: what is to be sent stays in the outbox.
    let rank = Rank { attempt: 9, dialler: b.id() };
    let established = peer.establish(&b.inner().shared.hello(9), rank).unwrap();
    let lane = peer.open(receiver.namespace(), receiver.id(), std::sync::Weak::<Router>::new());
    let not_found = Control::NotFound(lane.id).encode(Vec::new()).into();
    peer.on_frame(established.connection, Frame::new(LaneId::CONTROL, not_found))
        .unwrap();
    assert_eq!(established.outbox.metrics().frames, 1, "the last frame of the lane");
}

/// Stands for a task on another thread, which looks at a peer as soon as it is woken.
struct Observer {
    peer: Arc<Peer>,
    saw_direct: OnceLock<bool>,
}

impl Wake for Observer {
    fn wake(self: Arc<Self>) {
        self.saw_direct.get_or_init(|| self.peer.direct_outbox().is_some());
    }
}

/// Otherwise a follower could subscribe to a stream through a relay (rule `tree-parents`).
#[tokio::test(start_paused = true)]
async fn a_relayed_connection_never_passes_for_a_direct_one() {
    for path in [Path::Direct, Path::Relayed] {
        let (_network, a, b) = two().await;
        let peer = a.inner().peers.peer(b.id(), None);
        let observer = Arc::new(Observer { peer: peer.clone(), saw_direct: OnceLock::new() });
        let waker = Waker::from(observer.clone());
        let mut up = peer.watch_up();
        let mut changed = pin!(unconstrained(up.changed()));
        assert!(changed.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());

        let rank = Rank { attempt: 9, dialler: b.id() };
        peer.establish_on(path, &b.inner().shared.hello(9), rank).unwrap();
        assert_eq!(observer.saw_direct.get(), Some(&(path == Path::Direct)));
    }
}
