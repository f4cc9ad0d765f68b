//! A shop with a topic and a batch: one event reaches three services, and an import ends with a summary.
//!
//! ```sh
//! cargo run --example shop
//! ```
//!
//! Here one process plays all parts, and keeps its jobs in a temporary directory. In a real shop, each service is a
//! program of its own.
//!
//! If `SHOP_DATABASE` has the URL of a PostgreSQL with the table of `dchan outbox --schema`, the order is published through
//! that outbox. Take a database that nothing else uses, because the example relays all of its rows.

#![allow(clippy::print_stdout, reason = "this is what it is for")]

use std::time::Duration;

use anyhow::{Context, Result};
use dchan::{Job, JobId, Node};
use serde::{Deserialize, Serialize};

/// For how long a repeated publish or import adds nothing.
const DAY: Duration = Duration::from_hours(24);

const SERVICES: [&str; 3] = ["stock", "billing", "mails"];
const PRICE_LIST: &str = "widget,250\ngadget,990\ngizmo,ask us\nsprocket,120";

#[derive(Serialize, Deserialize)]
struct Order {
    customer: String,
    item: String,
}

#[tokio::main]
async fn main() -> Result<()> {
    let data = tempfile::tempdir()?;
    let node = Node::builder("127.0.0.1:0").data_dir(data.path()).start().await?;

    place_order(&node).await?;
    import_prices(&node).await?;

    Ok(node.shutdown().await?)
}

/// Publishes an order while no service runs. Each finds it in its own queue afterwards.
async fn place_order(node: &Node) -> Result<()> {
    for service in SERVICES {
        node.jobs::<Order>(service).subscribe("order.*").await?;
    }

    let order = Order { customer: "Ann".into(), item: "widget".into() };
    match std::env::var("SHOP_DATABASE") {
        Ok(url) => publish_in_transaction(node, &url, &order).await?,
        Err(_) => publish(node, order).await?,
    }

    for service in SERVICES {
        let mut worker = node.worker::<Order>(service).await?;
        let order = worker.recv().await?.context("the node has stopped")?;
        println!("{service}: {} has ordered a {}", order.customer, order.item);
        order.done();
    }
    Ok(())
}

async fn publish(node: &Node, order: Order) -> Result<()> {
    // A real shop would use the random id of the order in its database.
    let id = JobId(4711);
    let placed = node.topic::<Order>("order.placed").await?;
    let published = placed.publish(order).id(id).remember(DAY).await?;
    println!("the order is in {} queues", published.queues());
    Ok(())
}

async fn publish_in_transaction(node: &Node, url: &str, order: &Order) -> Result<()> {
    tokio::spawn(node.outbox(url).run());
    let (mut database, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);

    // A real shop would store the order in the same transaction.
    let transaction = database.transaction().await?;
    let insert = "INSERT INTO dchan_outbox (topic, job) VALUES ('order.placed', $1::text::jsonb)";
    transaction.execute(insert, &[&serde_json::to_string(order)?]).await?;
    Ok(transaction.commit().await?)
}

/// Imports each row as a job, and prints a summary when all of them are over.
async fn import_prices(node: &Node) -> Result<()> {
    let rows = node.jobs::<String>("rows").attempts(1).await?;
    let summaries = node.jobs::<JobId>("summaries").await?;
    let importing = tokio::spawn(node.worker("rows").at_once(4).run(import_row));

    // The second round stands for a producer that has crashed and runs again. It adds nothing.
    let import = JobId(815);
    for _ in 0..2 {
        let lines = PRICE_LIST.lines().map(String::from);
        rows.push_all(lines).ids(import).remember(DAY).batch(import).await?;
        // The summary is wanted although a row fails.
        summaries.push(import).after_batch(import).even_if_incomplete().await?;
    }

    let mut worker = node.worker::<JobId>("summaries").await?;
    let summary = worker.recv().await?.context("the node has stopped")?;
    let counts = node.batch(*summary).counts().await?.context("the batch is unknown")?;
    println!(
        "summary: {} of {} rows imported, {} failed",
        counts.done, counts.total, counts.failed
    );
    summary.done();

    node.stop_workers();
    Ok(importing.await??)
}

async fn import_row(row: Job<String>) -> Result<()> {
    let (item, price) = row.split_once(',').context("expected an item and a price")?;
    let cents: u32 = price.parse().context("expected a price in cents")?;
    println!("rows: a {item} costs {cents} cents");
    Ok(())
}
