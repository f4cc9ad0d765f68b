//! Broadcasts, and receivers that were opened a moment ago.

use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout};

use super::{jobs::soon, *};
use crate::{Change, Client, Faults, Version, wire::Features};

/// A membership whose view follows the shared one with a delay, as that of a node which watches.
#[derive(Debug)]
struct Lagging {
    member: Arc<dyn Membership>,
    view: watch::Receiver<Arc<View>>,
}

impl Lagging {
    fn new(member: Arc<dyn Membership>, lag: Duration) -> Arc<Self> {
        let mut shared = member.view();
        let (shown, view) = watch::channel(shared.borrow().clone());
        tokio::spawn(async move {
            while shared.changed().await.is_ok() {
                sleep(lag).await;
                shown.send_replace(shared.borrow_and_update().clone());
            }
        });
        Arc::new(Self { member, view })
    }
}

#[async_trait]
impl Membership for Lagging {
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        self.member.start(context).await
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        let version = self.member.apply(changes).await?;
        self.view().wait_for(|view| view.version >= version).await.unwrap();
        Ok(version)
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    async fn leave(&self, within: Duration) -> Result<(), MembershipError> {
        self.member.leave(within).await
    }
}

/// A publisher whose view lags, and a subscriber.
async fn publisher_and_subscriber() -> (Node, Node) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let options = NodeOptions::new("a:1".parse().unwrap());
    let transport = network.transport(&options.listen);
    let membership = Lagging::new(list.member(), Duration::from_millis(300));
    let publisher = Node::start(options, transport, membership).await.unwrap();
    (publisher, node(&network, &list, "b:1").await)
}

/// Opens a receiver, and has the publisher broadcast by a call. Returns how many receivers each broadcast had.
async fn subscribe_and_call(publisher: &Node, subscriber: &Node) -> Vec<usize> {
    let sender = publisher.sender::<u64>("events").await.unwrap();
    let publish = move |n: u64| {
        let sender = sender.clone();
        async move { sender.broadcast(n).await.unwrap() }
    };
    let _server = publisher.serve("publish", publish).await.unwrap();
    let client: Client<u64, usize> = subscriber.client("publish").await.unwrap();
    let (mut receivers, mut copies) = (Vec::new(), Vec::new());
    for n in 0..5 {
        receivers.push(subscriber.receiver::<u64>("events").await.unwrap());
        copies.push(soon("an answer", client.call(n)).await.unwrap());
    }
    copies
}

#[tokio::test(start_paused = true)]
async fn a_receiver_gets_the_broadcast_that_its_own_call_causes() {
    let (publisher, subscriber) = publisher_and_subscriber().await;
    assert_eq!(subscribe_and_call(&publisher, &subscriber).await, [1, 2, 3, 4, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_publisher_of_an_earlier_release_is_not_told_which_view_it_needs() {
    let (publisher, subscriber) = publisher_and_subscriber().await;
    publisher
        .inner()
        .shared
        .features
        .set(Features::OURS.without(Features::NOTICES))
        .unwrap();
    assert_eq!(subscribe_and_call(&publisher, &subscriber).await, [0; 5]);
}

#[tokio::test(start_paused = true)]
async fn a_receiver_gets_the_next_broadcast_of_its_own_node() {
    let (_network, a, _b) = two().await;
    let sender = a.sender::<u64>("n").await.unwrap();
    let _receiver = a.receiver::<u64>("n").await.unwrap();
    assert_eq!(sender.broadcast(1).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_names_views_which_never_come_delays_one_broadcast() {
    let (_network, a, b) = two().await;
    let sender = a.sender::<u64>("n").await.unwrap();
    let began = Instant::now();
    for n in 0..10 {
        a.inner().shared.view_sync.on_required(b.id(), Version(1000 + n));
        soon("a broadcast", sender.broadcast(n)).await.unwrap();
    }
    assert_eq!(began.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn broadcasts_go_out_while_new_receivers_keep_coming() {
    const ONE_WAY: Duration = Duration::from_millis(20);
    for may_miss in [false, true] {
        let (network, a, b) = two().await;
        network.set_faults(Faults {
            delay: ONE_WAY..ONE_WAY + Duration::from_millis(1),
            ..Faults::default()
        });
        let mut steady = b.receiver::<u64>("n").await.unwrap();
        let sender = a.sender::<u64>("n").await.unwrap();
        let opening = tokio::spawn(async move {
            loop {
                let opening = b.receiver::<u64>("n");
                let mut receiver =
                    if may_miss { opening.may_miss() } else { opening }.await.unwrap();
                let taking = async move { while let Ok(Some(_)) = receiver.recv().await {} };
                tokio::spawn(timeout(Duration::from_millis(200), taking));
                sleep(Duration::from_millis(10)).await;
            }
        });
        sleep(Duration::from_millis(300)).await;
        for n in 0..10 {
            let sent = timeout(4 * ONE_WAY, sender.broadcast(n)).await;
            assert!(sent.expect("it waits for more than two round trips").unwrap() > 1);
            assert_eq!(soon("a message", steady.recv()).await, Ok(Some(n)));
        }
        opening.abort();
    }
}
