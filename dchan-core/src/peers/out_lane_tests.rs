use super::*;
use crate::{
    MemoryNetwork, Namespace, StaticMembership, link::Rank, node::tests::node as start,
    router::Router,
};

#[tokio::test(start_paused = true)]
async fn silence_in_a_connection_says_nothing_of_the_next() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = start(&network, &list, "a:1").await;
    let (hello, peer) = (node.inner().shared.hello(1), node.inner().peers.peer(NodeId(9), None));
    let connect = |attempt| {
        peer.establish(&hello, Rank { attempt, dialler: NodeId(9) }).unwrap();
    };
    connect(1);
    let receiver = ReceiverId { boot: hello.boot, counter: 1 };
    let lane = peer.open(&Namespace::new("n").unwrap(), receiver, Weak::<Router>::new());
    let is_suspended = || lane.read(|state| state.attachment.suspended);
    lane.suspend(ConnectionNumber(1), true);
    assert!(is_suspended());
    connect(2);
    // The task that found the peer silent in the first one may still be running.
    lane.suspend(ConnectionNumber(1), true);
    assert!(!is_suspended());
    lane.suspend(ConnectionNumber(2), true);
    assert!(is_suspended());
    drop(node);
}
