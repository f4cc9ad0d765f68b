//! Publish and subscribe among three instances of an application: dchan's subjects, core NATS and Redis.
//!
//! One run measures one system at one rate, with new processes, and prints a line of JSON. `benches/publish` chooses the
//! rates.

mod bus;
mod dchan;
mod instance;
mod nats;
mod plan;
mod redis;
#[path = "../../server/mod.rs"]
#[allow(dead_code, reason = "the other programs use the rest")]
mod server;
mod tally;

use std::{process::Stdio, time::Duration};

use anyhow::Context;
use clap::{Parser, ValueEnum};
use dchan_benches::clock;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout},
    time::timeout,
};

use crate::{
    plan::{INSTANCES, Plan},
    tally::Outcome,
};

/// The time from the order to begin until the first publish, in seconds.
const LEAD_SECS: f64 = 0.05;
/// How much longer than planned a run may take, with its start.
const OVERTIME: Duration = Duration::from_secs(120);

/// Measures publish and subscribe among three instances with 20,000 subscriptions, of which 200 change each second.
#[derive(Parser)]
struct Args {
    system: System,
    #[command(flatten)]
    plan: Plan,
    /// Runs as the instance with this number.
    #[arg(long, hide = true)]
    instance: Option<u64>,
    /// The address of the broker, or of dchan's first instance.
    #[arg(long, hide = true)]
    connect: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum System {
    Dchan,
    Nats,
    Redis,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let Some(number) = args.instance else {
        let limit = Duration::from_secs_f64(args.plan.secs) + OVERTIME;
        return timeout(limit, drive(&args)).await.context("an instance does not answer")?;
    };

    // As a task, not on this thread, which a worker would have to wake.
    tokio::spawn(be_instance(args, number)).await?
}

async fn be_instance(args: Args, number: u64) -> anyhow::Result<()> {
    let Args { system, plan, connect, .. } = args;
    match (system, connect) {
        (System::Dchan, first) => instance::run(dchan::start(first).await?, plan, number).await,
        (System::Nats, Some(at)) => instance::run(nats::connect(at).await?, plan, number).await,
        (System::Redis, Some(at)) => instance::run(redis::connect(at).await?, plan, number).await,
        (_, None) => anyhow::bail!("this system needs the address of its broker"),
    }
}

/// Starts the broker and the instances, lets them publish, and prints what they have received together.
async fn drive(args: &Args) -> anyhow::Result<()> {
    let broker = match args.system {
        System::Dchan => None,
        System::Nats => Some(nats::start_server()?),
        System::Redis => Some(redis::start_server()?),
    };

    let mut address = broker.as_ref().map(|(_, address)| address.clone());
    let mut instances = Vec::new();
    for number in 0..INSTANCES {
        let mut instance = Process::start(number, address.as_deref())?;
        address.get_or_insert(instance.read_line().await?);
        instances.push(instance);
    }

    let start = format!("{}\n", clock::now() + LEAD_SECS);
    for instance in &mut instances {
        instance.input.write_all(start.as_bytes()).await?;
    }
    let mut total = Outcome::default();
    for instance in &mut instances {
        total.add(&serde_json::from_str(&instance.read_line().await?)?);
    }

    // No process ends before all have reported, because its end would be a gap for the others.
    for instance in &mut instances {
        instance.child.kill().await?;
    }
    if let Some((mut server, _)) = broker {
        server.kill().await?;
    }

    let figures = json!({
        "missing": args.plan.messages() - total.received,
        "gaps": total.gaps,
        "p50_us": total.since_publish.percentile(0.5),
        "p99_us": total.since_publish.percentile(0.99),
        "p99_since_due_us": total.since_due.percentile(0.99),
    });
    println!("{figures}");
    Ok(())
}

/// The process of an instance.
struct Process {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn start(number: u64, address: Option<&str>) -> anyhow::Result<Self> {
        let mut command = server::command(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1));
        command.arg("--instance").arg(number.to_string());
        if let Some(address) = address {
            command.args(["--connect", address]);
        }

        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
        let mut child = command.spawn()?;
        let input = child.stdin.take().context("no input")?;
        let output = BufReader::new(child.stdout.take().context("no output")?).lines();
        Ok(Self { child, input, output })
    }

    async fn read_line(&mut self) -> anyhow::Result<String> {
        self.output.next_line().await?.context("an instance has ended")
    }
}
