//! The smallest application with a durable job.

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Invoice {
    customer: String,
    cents: u64,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = dchan::Node::builder("127.0.0.1:0").data_dir("data").start().await?;
    let invoices = node.jobs::<Invoice>("invoices").await?;
    invoices.push(Invoice { customer: "acme".into(), cents: 1200 }).await?;
    Ok(node.worker("invoices").run(print).await?)
}

async fn print(invoice: dchan::Job<Invoice>) -> std::io::Result<()> {
    println!("{} owes {} cents", invoice.customer, invoice.cents);
    Ok(())
}
