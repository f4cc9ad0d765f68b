//! The features of the library, each between nodes with their default settings.

use std::hint::black_box;

use anyhow::Context;
use dchan::{
    Items, Node,
    tls::{Authority, Tls},
};
use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use crate::{
    cpu_time_of,
    order::{LaterOrder, Order, Orders},
};

const NAME: &str = "orders";
/// The number of nodes or queues that get each broadcast, publish or event.
const AUDIENCE: usize = 3;
/// How many jobs a worker has at a time, and how many events are published at a time.
const AT_ONCE: usize = 256;
/// A publisher to a subject waits for nobody, so it flushes after this many orders.
const ORDERS_PER_FLUSH: usize = 256;

#[derive(clap::Args)]
pub(crate) struct Options {
    feature: Feature,
    /// Connect the nodes without TLS.
    #[arg(long)]
    plain: bool,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Feature {
    Channel,
    ChangedType,
    Broadcast,
    Subject,
    Call,
    Stream,
    Jobs,
    Topic,
}

/// The tasks that each take all orders.
type Takers = JoinSet<anyhow::Result<()>>;

pub(crate) async fn measure(options: Options, orders: Orders) -> anyhow::Result<f64> {
    let authority = Authority::new()?;
    let tls = Tls::from_identity_pem(authority.identity_pem(&authority.issue(["127.0.0.1"])?))?;
    let builder = || {
        let builder = Node::builder("127.0.0.1:0");
        if options.plain {
            builder
        } else {
            builder.tls(tls.clone())
        }
    };

    let data = tempfile::tempdir()?;
    let founder = builder().data_dir(data.path()).start().await?;
    let source = builder().founders([founder.addr()]).join().start().await?;
    let mut targets = Vec::new();
    for _ in 0..AUDIENCE {
        targets.push(builder().founders([founder.addr()]).join().start().await?);
    }

    let seconds = match options.feature {
        Feature::Channel => channel::<Order>(&source, &targets[0], orders).await?,
        Feature::ChangedType => channel::<LaterOrder>(&source, &targets[0], orders).await?,
        Feature::Broadcast => broadcast(&source, &targets, orders).await?,
        Feature::Subject => subject(&source, &targets, orders).await?,
        Feature::Call => call(&source, &targets[0], orders).await?,
        Feature::Stream => stream(&source, &targets[0], orders).await?,
        Feature::Jobs => jobs(&source, &targets[0], orders).await?,
        Feature::Topic => topic(&source, &targets, orders).await?,
    };

    for node in targets.into_iter().chain([source, founder]) {
        node.shutdown().await?;
    }
    Ok(seconds)
}

async fn channel<T>(source: &Node, target: &Node, orders: Orders) -> anyhow::Result<f64>
where
    T: DeserializeOwned + Send + 'static,
{
    let mut takers = Takers::new();
    receive::<T>(target, orders, &mut takers).await?;
    let sender = source.sender::<&Order>(NAME).await?;
    sender.wait_for_receivers(1).await?;

    cpu_time_of(async {
        for order in orders.iter() {
            sender.send(order).await.map_err(|error| error.without_value())?;
        }
        wait_for(takers).await
    })
    .await
}

async fn broadcast(source: &Node, targets: &[Node], orders: Orders) -> anyhow::Result<f64> {
    let mut takers = Takers::new();
    for target in targets {
        receive::<Order>(target, orders, &mut takers).await?;
    }
    let sender = source.sender::<&Order>(NAME).await?;
    sender.wait_for_receivers(targets.len()).await?;

    cpu_time_of(async {
        for order in orders.iter() {
            sender.broadcast(order).await.map_err(|error| error.without_value())?;
        }
        wait_for(takers).await
    })
    .await
}

async fn subject(source: &Node, targets: &[Node], orders: Orders) -> anyhow::Result<f64> {
    let mut takers = Takers::new();
    for target in targets {
        let subjects = target.subjects::<Order>(NAME).await?;
        let mut subscription = subjects.subscribe("order.*")?.capacity_bytes(1 << 30);
        takers.spawn(async move {
            for _ in 0..orders.count {
                black_box(subscription.recv().await?);
            }
            Ok(())
        });
    }
    let subjects = source.subjects::<Order>(NAME).await?;

    cpu_time_of(async {
        for (number, order) in orders.iter().enumerate() {
            // A publisher keeps the value for a while, so it needs a copy.
            let published = subjects.publish("order.placed", order.clone()).await;
            published.map_err(|error| anyhow::anyhow!("{error}"))?;
            if number % ORDERS_PER_FLUSH == 0 {
                subjects.flush().await?;
            }
        }
        wait_for(takers).await
    })
    .await
}

async fn call(source: &Node, target: &Node, orders: Orders) -> anyhow::Result<f64> {
    let _server = target.serve(NAME, async |order: Order| order).await?;
    let client = source.client::<&Order, Order>(NAME).await?;
    client.wait_for_servers(1).await?;

    cpu_time_of(async {
        for order in orders.iter() {
            black_box(client.call(order).await?);
        }
        Ok(())
    })
    .await
}

async fn stream(source: &Node, target: &Node, orders: Orders) -> anyhow::Result<f64> {
    let produce = move |(): (), items: Items<&'static Order>| async move {
        for order in orders.iter() {
            items.send(order).await?;
        }
        anyhow::Ok(())
    };
    let _server = source.serve_stream(NAME, produce).await?;
    let client = target.stream_client::<(), Order>(NAME).await?;
    client.wait_for_servers(1).await?;

    cpu_time_of(async {
        let mut items = client.call(()).await?;
        for _ in 0..orders.count {
            black_box(items.recv().await?.context("the stream has ended")?);
        }
        Ok(())
    })
    .await
}

async fn jobs(source: &Node, target: &Node, orders: Orders) -> anyhow::Result<f64> {
    let queue = source.jobs::<&Order>(NAME).await?;
    let mut takers = Takers::new();
    work(target, NAME, orders, &mut takers).await?;

    cpu_time_of(async {
        queue
            .push_all(orders.iter())
            .await
            .map_err(|error| anyhow::anyhow!("{error}"))?;
        wait_for(takers).await
    })
    .await
}

async fn topic(source: &Node, targets: &[Node], orders: Orders) -> anyhow::Result<f64> {
    let mut takers = Takers::new();
    for (number, target) in targets.iter().enumerate() {
        let queue = format!("{NAME}-{number}");
        target.jobs::<Order>(&queue).subscribe("order.*").await?;
        work(target, &queue, orders, &mut takers).await?;
    }
    let topic = source.topic::<&Order>("order.placed").await?;
    let publishes: Vec<_> = orders.iter().map(|order| topic.publish(order)).collect();

    cpu_time_of(async {
        let publishing = stream::iter(publishes).map(Ok).boxed();
        let published = publishing.try_for_each_concurrent(AT_ONCE, async |publish| {
            publish.await.map(drop).map_err(|error| anyhow::anyhow!("{error}"))
        });
        published.await?;
        wait_for(takers).await
    })
    .await
}

async fn receive<T>(node: &Node, orders: Orders, takers: &mut Takers) -> anyhow::Result<()>
where
    T: DeserializeOwned + Send + 'static,
{
    let mut receiver = node.receiver::<T>(NAME).await?;
    takers.spawn(async move {
        for _ in 0..orders.count {
            black_box(receiver.recv().await?.context("the receiver has closed")?);
        }
        Ok(())
    });
    Ok(())
}

async fn work(node: &Node, queue: &str, orders: Orders, takers: &mut Takers) -> anyhow::Result<()> {
    let mut worker = node.worker::<Order>(queue).at_once(AT_ONCE).await?;
    takers.spawn(async move {
        for _ in 0..orders.count {
            worker.recv().await?.context("the worker has closed")?.done();
        }
        Ok(())
    });
    Ok(())
}

async fn wait_for(takers: Takers) -> anyhow::Result<()> {
    takers.join_all().await.into_iter().collect()
}
