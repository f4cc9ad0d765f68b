//! A cluster so large and so busy that the founder sends the changes of the view only once a second.

use std::time::Duration;

use dchan::{Client, MemoryNetwork, Node};
use dchan_test_support::soon;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

const FOUNDER: &str = "founder:1";
/// From this number on, the founder's batches have their longest delay.
const WATCHERS: usize = 250;
/// In virtual time. It is ample for a round trip, and much shorter than that delay.
const MOMENT: Duration = Duration::from_millis(50);

async fn start(network: &MemoryNetwork, addr: String) -> Node {
    let transport = network.transport(&addr.parse().unwrap());
    let builder = Node::builder(addr.as_str()).transport(transport);
    soon("a start", builder.founders([FOUNDER]).join_unless_founder().start())
        .await
        .unwrap()
}

async fn keep_changing_the_view(node: Node) {
    loop {
        let _receiver = node.receiver::<usize>("noise").await.unwrap();
        sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_receiver_gets_the_broadcast_that_its_own_call_causes() {
    let network = MemoryNetwork::new(1);
    let founder = start(&network, FOUNDER.into()).await;
    let nodes = join_all((0..WATCHERS).map(|n| start(&network, format!("node-{n}:1")))).await;
    tokio::spawn(keep_changing_the_view(founder));

    let sender = nodes[0].sender::<usize>("events").await.unwrap();
    let publish = move |event: usize| {
        let sender = sender.clone();
        async move { sender.broadcast(event).await.unwrap() }
    };
    let _server = nodes[0].serve("publish", publish).await.unwrap();
    let client: Client<usize, usize> = nodes[1].client("publish").await.unwrap();

    let mut was_paced = false;
    for event in 0..6 {
        let mut receiver = nodes[1].receiver::<usize>("events").await.unwrap();
        let listed_in = nodes[1].view().borrow().version;
        sleep(MOMENT).await;
        was_paced |= nodes[0].view().borrow().version < listed_in;

        let began = Instant::now();
        assert_eq!(client.call(event).await.unwrap(), 1);
        assert!(began.elapsed() < MOMENT, "the broadcast has waited for the next batch");
        assert_eq!(soon("the event", receiver.recv()).await.unwrap(), Some(event));
    }
    assert!(was_paced);
}
