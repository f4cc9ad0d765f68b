use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use async_trait::async_trait;
use tokio::{sync::watch, time::sleep};

use super::*;
use crate::{
    Addr, Context, Membership, MembershipError, MemoryNetwork, Node, NodeEntry, NodeOptions,
    Receiver, StaticMembership, Version,
    inbox::{Batch, Body, LocalSender},
    node::tests::{node as start, takes_no_lock_twice},
    wire::NackReason,
};

fn name() -> Namespace {
    Namespace::new("n").unwrap()
}

/// Waits until the membership view has exactly these receivers.
async fn lists(node: &Node, receivers: &[&Receiver<u64>]) {
    let expected: BTreeSet<_> = receivers.iter().map(|receiver| (name(), receiver.id())).collect();
    let mut view = node.view();
    let is_so = |view: &Arc<View>| view.receivers.keys().eq(expected.iter());
    let found = tokio::time::timeout(Duration::from_secs(10), view.wait_for(is_so)).await;
    assert!(found.is_ok(), "{:?} instead of {expected:?}", node.view().borrow().receivers);
}

#[tokio::test(start_paused = true)]
async fn the_list_is_mended_whatever_was_changed_in_it() {
    let list = StaticMembership::new();
    let node = start(&MemoryNetwork::new(1), &list, "a:1").await;
    let (kept, closed) = (node.receiver("n").await.unwrap(), node.receiver("n").await.unwrap());
    lists(&node, &[&kept, &closed]).await;
    let (me, gone) = (node.id(), closed.id());
    drop(closed);
    lists(&node, &[&kept]).await;

    // An open receiver is removed from the view.
    list.change(&[Change::ReceiverGone { namespace: name(), id: kept.id() }]);
    lists(&node, &[]).await;
    lists(&node, &[&kept]).await;
    // A closed receiver is added to the view.
    list.change(&[Change::Receiver { namespace: name(), id: gone, node: me }]);
    assert_eq!(node.view().borrow().receivers.len(), 2);
    lists(&node, &[&kept]).await;
    // The node is removed from the view, and added again.
    let entry: NodeEntry = node.view().borrow().nodes[&me].clone();
    list.change(&[Change::NodeGone { id: me, incarnation: entry.incarnation }]);
    while node.inner().applied_view.lock().nodes.contains_key(&me) {
        tokio::task::yield_now().await;
    }
    list.change(&[Change::Node { id: me, entry }]);
    lists(&node, &[&kept]).await;

    drop(kept);
    lists(&node, &[]).await;
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_is_lost_before_its_first_view_is_applied_is_added_again() {
    let list = StaticMembership::new();
    let node = start(&MemoryNetwork::new(1), &list, "a:1").await;
    sleep(Duration::from_secs(1)).await;

    let kept = node.receiver("n").await.unwrap();
    assert!(node.inner().applied_view.lock().receivers.is_empty());
    list.change(&[Change::ReceiverGone { namespace: name(), id: kept.id() }]);

    lists(&node, &[&kept]).await;
    node.shutdown().await.unwrap();
}

/// Such a receiver is common where many come and go, so comparing all others would slow down each opening.
#[tokio::test(start_paused = true)]
async fn a_receiver_that_closes_before_the_view_is_applied_is_removed_without_comparing_the_others()
{
    let list = StaticMembership::new();
    let node = start(&MemoryNetwork::new(1), &list, "a:1").await;
    let kept = node.receiver("n").await.unwrap();
    let closed = node.receiver::<u64>("n").await.unwrap().id();
    lists(&node, &[&kept]).await;
    tokio::task::yield_now().await;

    list.change(&[Change::Receiver { namespace: name(), id: closed, node: node.id() }]);
    let view = node.view().borrow().clone();
    node.inner().apply_view(&view);
    assert!(!node.inner().pending_reconcile.scope.lock().all);

    lists(&node, &[&kept]).await;
    node.shutdown().await.unwrap();
}

/// A membership that accepts only so many changes at a time.
#[derive(Debug)]
struct Narrow(Arc<dyn Membership>, usize);

#[async_trait]
impl Membership for Narrow {
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        self.0.start(context).await
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        if changes.len() > self.1 {
            return Err(MembershipError::TooLarge { len: changes.len(), max: self.1 });
        }
        self.0.apply(changes).await
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.0.view()
    }

    async fn leave(&self, within: Duration) -> Result<(), MembershipError> {
        self.0.leave(within).await
    }
}

#[tokio::test(start_paused = true)]
async fn the_list_is_mended_however_much_is_missing() {
    let (list, addr) = (StaticMembership::new(), "a:1".parse::<Addr>().unwrap());
    let transport = MemoryNetwork::new(1).transport(&addr);
    let membership = Arc::new(Narrow(list.member(), 3));
    let node = Node::start(NodeOptions::new(addr), transport, membership).await.unwrap();
    let mut receivers = Vec::new();
    for _ in 0..100 {
        receivers.push(node.receiver("n").await.unwrap());
    }
    let all: Vec<_> = receivers.iter().collect();
    let gone =
        |receiver: &&Receiver<u64>| Change::ReceiverGone { namespace: name(), id: receiver.id() };
    list.change(&all.iter().map(gone).collect::<Vec<_>>());
    lists(&node, &all).await;
    node.shutdown().await.unwrap();
}

/// A membership in which a late change follows the next one, before any task has seen the view between them.
#[derive(Debug)]
struct Undoing {
    member: Arc<dyn Membership>,
    late: Mutex<Option<Change>>,
}

#[async_trait]
impl Membership for Undoing {
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        self.member.start(context).await
    }

    async fn apply(&self, mut changes: Vec<Change>) -> Result<Version, MembershipError> {
        changes.extend(self.late.lock().take());
        self.member.apply(changes).await
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.member.view()
    }

    async fn leave(&self, within: Duration) -> Result<(), MembershipError> {
        self.member.leave(within).await
    }
}

#[tokio::test(start_paused = true)]
async fn the_list_is_mended_again_if_the_correction_is_undone_before_it_is_seen() {
    let list = StaticMembership::new();
    let addr: Addr = "a:1".parse().unwrap();
    let transport = MemoryNetwork::new(1).transport(&addr);
    let membership = Arc::new(Undoing { member: list.member(), late: Mutex::default() });
    let node = Node::start(NodeOptions::new(addr), transport, membership.clone())
        .await
        .unwrap();
    let kept = node.receiver("n").await.unwrap();
    let closed = node.receiver::<u64>("n").await.unwrap().id();
    lists(&node, &[&kept]).await;

    let loses_the_open = Change::ReceiverGone { namespace: name(), id: kept.id() };
    let adds_the_closed = Change::Receiver { namespace: name(), id: closed, node: node.id() };
    for wrong in [loses_the_open, adds_the_closed] {
        node.inner().latest_applied_view().await;
        *membership.late.lock() = Some(wrong.clone());
        list.change(&[wrong]);
        lists(&node, &[&kept]).await;
        assert!(membership.late.lock().is_none());
    }
    node.shutdown().await.unwrap();
}

/// A sender that takes a message when it is notified of credit, as another thread might.
struct Takes(Arc<Mutex<Receiver<u64>>>, AtomicBool);

impl LocalSender for Takes {
    fn granted(&self) {
        if self.1.swap(false, Ordering::SeqCst) {
            assert_eq!(self.0.lock().try_recv(), Ok(2));
        }
    }

    fn reserved(&self) -> u64 {
        0
    }

    fn is_waiting(&self) -> bool {
        false
    }

    fn stop(&self) {}
    fn returned(&self, _batches: Vec<Batch>) {}
    fn taken(&self, _count: u64) {}
    fn skipped(&self, _message: Body) {}
    fn job_settled(&self, _number: u64, _undone: Option<NackReason>, _value: Option<Body>) {}
}

async fn last_message_is_taken_while_the_receiver_comes_back() {
    let node = start(&MemoryNetwork::new(1), &StaticMembership::new(), "a:1").await;
    let mut receiver = node.receiver("n").await.unwrap();
    let sender = node.sender::<u64>("n").await.unwrap();
    for number in [1, 2] {
        sender.send(number).await.unwrap();
    }
    assert_eq!(receiver.recv().await.unwrap(), Some(1));
    let (me, id) = (node.id(), receiver.id());
    let inbox = node.inner().shared.inbox(&id).unwrap();
    let router = node.inner().routers_of(&name())[0].clone();
    let view = node.view().borrow().clone();
    let receiver = Arc::new(Mutex::new(receiver));

    router.update(&view, &[], &[id]);
    let takes = Arc::new(Takes(receiver.clone(), AtomicBool::new(false)));
    inbox.with(|core| core.open_local(me, takes.clone()));
    takes.1.store(true, Ordering::SeqCst);
    // The new lane needs credit that the other sender has.
    router.update(&view, &[(id, me)], &[]);
    assert!(!takes.1.load(Ordering::SeqCst), "it was taken");
    assert_eq!((sender.ledger().taken, sender.ledger().in_flight), (2, 0));
    sender.send(3).await.unwrap();
    assert_eq!(receiver.lock().try_recv(), Ok(3));
    node.shutdown().await.unwrap();
}

#[test]
fn a_receiver_may_take_the_last_message_of_its_old_lane_while_it_gets_a_new_one() {
    takes_no_lock_twice(last_message_is_taken_while_the_receiver_comes_back);
}
