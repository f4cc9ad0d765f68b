//! Queues on disk beside each other, and beside what the disk and the socket allow.
//!
//! It starts each server with its data in `TMPDIR`, which has to be on a disk. The tasks that push and the workers run
//! in this process, and share no connection.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod apalis;
mod backlog;
mod batches;
mod certificates;
mod cluster;
mod curve;
mod dchan;
mod failover;
mod fan_out;
mod floor;
mod founders;
mod http;
mod job;
mod measure;
mod nats;
mod outbox;
mod postgres;
mod processes;
mod rabbitmq;
mod redis;
mod report;
#[path = "../../server/mod.rs"]
mod server;
mod system;
mod tally;
mod transactions;
mod workload;

use std::time::Duration;

use clap::{Parser, Subcommand};
use tokio::time::{Instant, sleep};

use self::{
    backlog::Backlog,
    batches::Batches,
    certificates::Certificates,
    cluster::Found,
    curve::Curve,
    failover::Failover,
    measure::Running,
    report::Report,
    system::Name,
    transactions::{OutboxBacklog, Transactions},
    workload::Workload,
};

/// How long a system may clean up before the next one is measured.
const CLEAN_UP: Duration = Duration::from_millis(300);

/// Measures queues on disk.
#[derive(Parser)]
struct Args {
    /// The systems; the first one is compared with the others
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Name::DEFAULT)]
    contenders: Vec<Name>,
    /// What is measured of each system that has a counterpart of it
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Workload::of_one_queue())]
    workloads: Vec<Workload>,
    /// How many times all are measured, one after the other
    #[arg(long, default_value_t = 5, global = true)]
    reps: usize,
    /// About how long a workload takes each time
    #[arg(long, default_value_t = 1.0)]
    secs: f64,
    /// Use mutual TLS, for the workloads, the curve and the failover
    #[arg(long)]
    tls: bool,
    /// Print all repetitions as JSON instead of a table
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Measures the latency and the CPU time of jobs at rising steady rates, beside a backlog
    Curve(Curve),
    /// Measures the pauses of pushes and handlers when a leader is lost
    Failover(Failover),
    /// Measures the memory and the restart of three founders with many waiting jobs
    Backlog(Backlog),
    /// Measures the time, the memory and the follow-ups of batches on three founders
    Batches(Batches),
    /// Measures jobs that are added in transactions, through the outbox and with apalis
    Transactions(Transactions),
    /// Measures the relay of an outbox with many waiting rows, beside `push_all`
    OutboxBacklog(OutboxBacklog),
    #[command(hide = true)]
    Found(Found),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let supports_tls =
        matches!(args.command, None | Some(Command::Curve(_) | Command::Failover(_)));
    anyhow::ensure!(supports_tls || !args.tls, "this command takes no --tls");

    let tls = args.tls.then(Certificates::new).transpose()?;
    let report = match args.command {
        Some(Command::Found(found)) => return found.run().await,
        Some(Command::Curve(ref curve)) => {
            curve.measure(&args.available_contenders(), tls.as_ref(), args.reps).await?
        }
        Some(Command::Failover(ref failover)) => {
            failover.measure(&args.available_contenders(), tls.as_ref(), args.reps).await?
        }
        Some(Command::Backlog(backlog)) => backlog.measure(args.reps).await?,
        Some(Command::Batches(batches)) => batches.measure(args.reps).await?,
        Some(Command::Transactions(transactions)) => transactions.measure(args.reps).await?,
        Some(Command::OutboxBacklog(backlog)) => backlog.measure(args.reps).await?,
        None => compare(&args, tls.as_ref()).await?,
    };
    match args.json {
        true => println!("{}", serde_json::to_string(&report)?),
        false => print!("{report}"),
    }
    Ok(())
}

impl Args {
    /// Leaves out the systems that cannot run here, and says why.
    fn available_contenders(&self) -> Vec<Name> {
        let mut available = Vec::new();
        for &name in &self.contenders {
            match name.lacks(self.tls) {
                Some(why) => eprintln!("without {name}: {why}"),
                None => available.push(name),
            }
        }
        available
    }
}

async fn compare(args: &Args, tls: Option<&Certificates>) -> anyhow::Result<Report> {
    let time = Duration::try_from_secs_f64(args.secs)?;
    let mut running = Vec::new();
    for name in args.available_contenders() {
        running.push(Running::start(name, tls, time).await?);
    }
    let mut report = Report::default();
    for rep in 1..=args.reps {
        floor::measure(&mut report)?;
        for system in &mut running {
            let start = Instant::now();
            system.measure(&args.workloads, &mut report).await?;
            eprintln!("{rep} of {}: {} took {:.1?}", args.reps, system.name(), start.elapsed());
            sleep(CLEAN_UP).await;
        }
    }
    for system in running {
        system.stop().await?;
    }
    Ok(report)
}
