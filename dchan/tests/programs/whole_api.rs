//! An application that uses channels, subjects, calls, queues, the overview and a test cluster, with one type.

use std::{error::Error, time::Duration};

use dchan::{
    FounderChange, Job, JobState, Namespace, Node, QueueChange, every, overview::Action,
    testing::Cluster,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Order {
    item: String,
    count: u32,
}

type Done = Result<(), Box<dyn Error>>;

const HOUR: Duration = Duration::from_hours(1);

#[tokio::main]
async fn main() -> Done {
    let node = Node::builder("127.0.0.1:0").data_dir("data").start().await?;
    let order = Order { item: "widget".into(), count: 2 };
    channels(&node, &order).await?;
    subjects(&node, &order).await?;
    calls(&node, &order).await?;
    jobs(&node, &order).await?;
    operate(&node, None, None).await?;
    node.shutdown().await?;
    test_cluster().await
}

async fn channels(node: &Node, order: &Order) -> Done {
    let mut receiver = node.receiver::<Order>("orders").await?;
    let sender = node.sender::<Order>("orders").await?;
    sender.send(order.clone()).await?;
    sender.broadcast(order.clone()).await?;
    sender.send_tracked(order.clone()).await?.taken().await?;
    println!("{:?}", receiver.recv().await?);
    Ok(sender.flush().await?)
}

async fn subjects(node: &Node, order: &Order) -> Done {
    let events = node.subjects::<Order>("events").await?;
    let mut orders = events.subscribe("order.*")?;
    events.publish("order.placed", order.clone()).await?;
    println!("{:?}", orders.recv().await?);
    Ok(())
}

async fn calls(node: &Node, order: &Order) -> Done {
    let server = node.serve("echo", async |order: Order| order).await?;
    let client = node.client::<Order, Order>("echo").await?;
    println!("{:?}", client.call(order.clone()).await?);
    server.close().await;

    let repeat = async |order: Order, orders: dchan::Items<Order>| {
        orders.ready().await?;
        orders.send(order).await
    };
    let _server = node.serve_stream("repeat", repeat).await?;
    let client = node.stream_client::<Order, Order>("repeat").await?;
    client.wait_for_servers(1).await?;
    println!("{:?}", client.call(order.clone()).await?.recv().await?);
    Ok(())
}

async fn jobs(node: &Node, order: &Order) -> Done {
    let queue = node.jobs::<Order>("ship").attempts(3).await?;
    let id = queue.push(order.clone()).unique("first").await?.id();
    queue.push_all([order.clone()]).wait_for_room().await?;
    queue.schedule("hourly", every(HOUR), order.clone()).await?;
    queue.retain_schedules(["hourly"]).await?;
    println!("{:?} {:?}", queue.counts().await?, queue.jobs(JobState::Failed, None, 10).await?);
    println!("{:?} {:?}", queue.read(id).await?, queue.schedules().await?);
    println!("{:?} {:?}", queue.cancel(id).await?, queue.outcome(id).await?);
    queue.pause().await?;
    node.topic::<Order>("order.placed").await?.publish(order.clone()).await?;
    println!("{:?} {}", queue.subscriptions().await?, queue.unsubscribe("order.*").await?);
    println!("{:?} {}", node.batch(id).counts().await?, node.batch(id).forget().await?);
    node.worker::<Order>("ship").await?.recv_many(&mut Vec::new(), 10).await?;
    queue.group("acme").cancel().await?;
    queue.select().contains("acme").discard().await?;
    node.singleton("reaper").run(async |_| std::io::Result::Ok(())).await?;
    Ok(node.worker("ship").run(ship).await?)
}

async fn ship(order: Job<Order>) -> std::io::Result<()> {
    println!("{} of {}", order.count, order.item);
    Ok(())
}

async fn operate(node: &Node, action: Option<Action>, change: Option<FounderChange>) -> Done {
    let name = Namespace::new("ship")?;
    let mut overview = node.overview();
    println!("{} nodes", overview.next().await.nodes.len());
    if let Some(action) = action {
        overview.act(&action).await?;
    }
    if let Some(change) = change {
        node.change_founders(change).await?;
    }
    println!("{} nodes", node.change_queue(&name, QueueChange::Resume).await.len());
    println!("{} queues", node.queues().await?.len());
    println!("{} jobs", node.jobs::<Order>("ship").await?.delete().await?);
    Ok(())
}

async fn test_cluster() -> Done {
    let cluster = Cluster::start(3).founders(3).await;
    cluster.kill(0).await;
    cluster.restart(0).await;
    cluster.replace_disk(1).await;
    cluster.skip(HOUR).await;
    cluster.drain().await?;
    cluster.drain_ready().await?;
    Ok(())
}
