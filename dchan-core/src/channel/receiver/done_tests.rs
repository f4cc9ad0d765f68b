use std::time::Duration;

use tokio::time::timeout;

use crate::{
    Change, MemoryNetwork, Node, Receiver, RecvError, Sender, StaticMembership, node::tests::node,
};

/// Longer than anything takes except giving up a peer.
const SOON: Duration = Duration::from_secs(5);

async fn three() -> (MemoryNetwork, [Node; 3]) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let node = |name| node(&network, &list, name);
    let nodes = [node("a:1").await, node("b:1").await, node("c:1").await];
    (network, nodes)
}

/// Checks that the receiver waits for more messages.
async fn waits(receiver: &mut Receiver<u64>) {
    timeout(SOON, receiver.recv()).await.unwrap_err();
}

async fn sender(node: &Node) -> Sender<u64> {
    let sender = node.sender("n").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    sender
}

#[tokio::test(start_paused = true)]
async fn a_receiver_ends_after_the_last_of_its_senders() {
    let (_network, [a, b, c]) = three().await;
    // One of the senders is in the receiver's process.
    for (settles_late, from) in [(false, [&b, &c]), (true, [&b, &a])] {
        let opening = a.receiver::<u64>("n");
        let opening = if settles_late {
            opening.settle_on_next()
        } else {
            opening
        };
        let mut receiver = opening.await.unwrap();
        receiver.close_when_done();
        waits(&mut receiver).await;
        let senders = [sender(from[0]).await, sender(from[1]).await];
        for (number, sender) in (0..).zip(&senders) {
            sender.send(number).await.unwrap();
            assert_eq!(receiver.recv().await.unwrap(), Some(number));
        }
        waits(&mut receiver).await;
        let [first, second] = senders;
        drop(first);
        waits(&mut receiver).await;
        second.send(7).await.unwrap();
        drop(second);
        assert_eq!(receiver.recv().await.unwrap(), Some(7));
        assert_eq!(timeout(SOON, receiver.recv()).await.unwrap().unwrap(), None);
        // The receiver has left the membership view, although the application still has it.
        let mut view = a.view();
        let off = view.wait_for(|view| view.receivers_of(receiver.namespace()).count() == 0);
        drop(timeout(SOON, off).await.unwrap().unwrap());
        assert_eq!(receiver.recv().await.unwrap(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_sends_nothing_is_one() {
    let (_network, [a, b, _c]) = three().await;
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    receiver.close_when_done();
    let sender = sender(&b).await;
    waits(&mut receiver).await;
    drop(sender);
    assert_eq!(timeout(SOON, receiver.recv()).await.unwrap().unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_lost_sender_is_an_error_before_the_end() {
    let (network, [a, b, c]) = three().await;
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    receiver.close_when_done();
    let (lost, other) = (sender(&b).await, sender(&c).await);
    lost.send(1).await.unwrap();
    assert_eq!(receiver.recv().await.unwrap(), Some(1));
    network.partition(a.addr(), b.addr());
    // The sender's process may come back.
    waits(&mut receiver).await;
    let from = b.id();
    assert_eq!(receiver.recv().await, Err(RecvError::SenderLost { from }));
    waits(&mut receiver).await;
    drop(other);
    assert_eq!(timeout(SOON, receiver.recv()).await.unwrap().unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_was_removed_from_the_view_does_not_take_that_for_the_end() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (a, b) = (node(&network, &list, "a:1").await, node(&network, &list, "b:1").await);
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    receiver.close_when_done();
    let running = sender(&b).await;
    running.broadcast(1).await.unwrap();
    assert_eq!(receiver.recv().await.unwrap(), Some(1));
    network.partition(a.addr(), b.addr());
    waits(&mut receiver).await;
    let entry = a.view().borrow().nodes[&a.id()].clone();
    list.change(&[Change::NodeGone { id: a.id(), incarnation: entry.incarnation }]);
    waits(&mut receiver).await;
    network.heal(a.addr(), b.addr());
    assert_eq!(receiver.recv().await, Err(RecvError::SenderLost { from: b.id() }));
}
