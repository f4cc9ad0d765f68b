//! The part of the survey that is written in Rust: its orders, the library's features, and their floors.
//!
//! A run has all its ends in this process. It prints the CPU time of the transfer in seconds, without that of the setup.

mod bare;
mod features;
mod order;

use std::io::{BufWriter, Write, stdout};

use clap::{Parser, Subcommand};
use nix::time::{ClockId, clock_gettime};

use order::Orders;

/// Measures one way to move orders.
#[derive(Parser)]
struct Args {
    /// The number of lines in an order.
    #[arg(long)]
    lines: usize,
    /// The number of orders.
    #[arg(long)]
    count: usize,
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Prints the orders as lines of JSON.
    Print,
    /// Uses a feature of dchan.
    Dchan(features::Options),
    /// Uses bare TCP.
    Bare(bare::Options),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Args { lines, count, task } = Args::parse();
    let orders = Orders::new(lines, count);

    // As tasks, because a worker thread would have to wake the main thread for each message.
    let seconds = match task {
        Task::Print => return print(orders),
        Task::Dchan(options) => tokio::spawn(features::measure(options, orders)).await??,
        Task::Bare(options) => tokio::spawn(bare::measure(options, orders)).await??,
    };
    println!("{seconds}");
    Ok(())
}

fn print(orders: Orders) -> anyhow::Result<()> {
    let mut out = BufWriter::new(stdout().lock());
    for order in orders.iter() {
        serde_json::to_writer(&mut out, order)?;
        writeln!(out)?;
    }
    Ok(out.flush()?)
}

/// Returns the seconds of CPU time that this process takes until `work` has ended.
async fn cpu_time_of(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<f64> {
    let now = || clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(std::time::Duration::from);
    let before = now()?;
    work.await?;
    Ok((now()? - before).as_secs_f64())
}
