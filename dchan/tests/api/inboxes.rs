//! A receiver gets the broadcast that it causes through a queue. The publisher is no founder, so its view follows some
//! milliseconds after that of the subscriber.

use dchan::{Client, Job, Node, Receiver};
use dchan_test_support::soon;
use tempfile::TempDir;

const ROUNDS: usize = 20;

struct Nodes {
    founder: Node,
    subscriber: Node,
    publisher: Node,
    _data: TempDir,
}

impl Nodes {
    /// The publisher works on the queue `requests`, and broadcasts to the channel that a job names.
    async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let founder = Node::builder("127.0.0.1:0").data_dir(data.path()).start().await.unwrap();
        let subscriber = join(&founder).await;
        let publisher = join(&founder).await;

        let node = publisher.clone();
        let handle = move |job: Job<String>| {
            let node = node.clone();
            async move { reply(&node, &job).await }
        };
        tokio::spawn(publisher.worker("requests").run(handle));
        Self { founder, subscriber, publisher, _data: data }
    }
}

async fn join(founder: &Node) -> Node {
    Node::builder("127.0.0.1:0")
        .peers([founder.addr()])
        .join()
        .start()
        .await
        .unwrap()
}

async fn reply(node: &Node, inbox: &str) -> anyhow::Result<()> {
    node.sender::<String>(inbox).await?.broadcast(inbox.into()).await?;
    Ok(())
}

/// Opens one inbox after the other, and expects the reply that `request` causes for its name.
async fn expect_replies(node: &Node, request: impl AsyncFn(String)) {
    for round in 0..ROUNDS {
        let name = format!("inbox {round}");
        let mut inbox = node.receiver::<String>(&name).await.unwrap();
        request(name.clone()).await;
        assert_eq!(soon("the reply", inbox.recv()).await.unwrap(), Some(name));
    }
}

#[tokio::test]
async fn the_reply_to_a_job_arrives() {
    let nodes = Nodes::start().await;
    for node in [&nodes.subscriber, &nodes.founder] {
        let requests = node.jobs::<String>("requests").await.unwrap();
        expect_replies(node, async |inbox| {
            requests.push(inbox).await.unwrap();
        })
        .await;
    }
}

#[tokio::test]
async fn the_reply_to_an_event_of_a_topic_arrives() {
    let nodes = Nodes::start().await;
    nodes.publisher.jobs::<String>("requests").subscribe("asked").await.unwrap();
    let topic = nodes.subscriber.topic::<String>("asked").await.unwrap();
    expect_replies(&nodes.subscriber, async |inbox| {
        topic.publish(inbox).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn the_reply_to_a_job_that_a_third_node_has_pushed_arrives() {
    let nodes = Nodes::start().await;
    let requests = nodes.founder.jobs::<String>("requests").await.unwrap();
    let push = move |inbox: String| {
        let requests = requests.clone();
        async move { requests.push(inbox).await.is_ok() }
    };
    let _server = nodes.founder.serve("push", push).await.unwrap();

    let client: Client<String, bool> = nodes.subscriber.client("push").await.unwrap();
    expect_replies(&nodes.subscriber, async |inbox| assert!(client.call(inbox).await.unwrap()))
        .await;
}

#[tokio::test]
async fn a_broadcast_after_the_outcome_of_a_job_reaches_the_receiver_that_its_handler_has_opened() {
    let nodes = Nodes::start().await;
    let joins = nodes.publisher.jobs::<String>("joins").await.unwrap();
    let mut worker = nodes.subscriber.worker::<String>("joins").await.unwrap();

    for round in 0..ROUNDS {
        let name = format!("room {round}");
        let pushed = joins.push(name.clone()).await.unwrap();
        let subscribe = async {
            let job = worker.recv().await.unwrap().unwrap();
            let room: Receiver<String> = nodes.subscriber.receiver(&name).await.unwrap();
            job.done();
            room
        };
        let welcome = async {
            joins.outcome(pushed.id()).await.unwrap();
            reply(&nodes.publisher, &name).await.unwrap();
        };

        let (mut room, ()) = soon("the job", futures::future::join(subscribe, welcome)).await;
        assert_eq!(soon("the welcome", room.recv()).await.unwrap(), Some(name));
    }
}
