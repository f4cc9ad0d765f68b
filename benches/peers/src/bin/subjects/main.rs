//! Publish and subscribe among the instances of an application: dchan's subjects, core NATS and Redis.
//!
//! One run measures one system at one rate, with new processes, and prints a line of JSON. `benches/publish` chooses the
//! rates.

mod bus;
mod dchan;
mod instance;
mod nats;
mod plan;
mod prompts;
mod redis;
#[path = "../../server/mod.rs"]
#[allow(dead_code, reason = "the other programs use the rest")]
mod server;
mod tally;
mod usage;

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::Context;
use clap::{Parser, ValueEnum};
use dchan_benches::clock;
use nix::unistd::Pid;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout},
    time::timeout,
};

use crate::{plan::Plan, prompts::Prompts, tally::Outcome, usage::Usage};

/// The time from the order to begin until the first publish, in seconds.
const LEAD_SECS: f64 = 0.05;
/// How much longer than planned a run may take, with its start.
const OVERTIME: Duration = Duration::from_secs(120);

/// Measures publish and subscribe among instances with 20,000 subscriptions in all.
///
/// The bytes are those of the whole network namespace, so give the program one of its own to count them.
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
    /// The directory for the instances' Unix sockets.
    #[arg(long, hide = true)]
    sockets: Option<PathBuf>,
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
    let Args { system, plan, connect, sockets, .. } = args;
    let prompts = Prompts::bind(sockets.context("no directory for sockets")?, number)?;
    match (system, connect) {
        (System::Dchan, first) => {
            instance::run(dchan::start(first).await?, plan, number, prompts).await
        }
        (System::Nats, Some(at)) => {
            instance::run(nats::connect(at).await?, plan, number, prompts).await
        }
        (System::Redis, Some(at)) => {
            instance::run(redis::connect(at).await?, plan, number, prompts).await
        }
        (_, None) => anyhow::bail!("this system needs the address of its broker"),
    }
}

/// Starts the broker and the instances, lets them publish, and prints what they have received together.
async fn drive(args: &Args) -> anyhow::Result<()> {
    let plan = args.plan;
    let sockets = tempfile::tempdir()?;
    let broker = match args.system {
        System::Dchan => None,
        System::Nats => Some(nats::start_server()?),
        System::Redis => Some(redis::start_server()?),
    };

    let mut address = broker.as_ref().map(|(_, address)| address.clone());
    let mut instances = Vec::new();
    for number in 0..plan.instances {
        let mut instance = Process::start(number, address.as_deref(), sockets.path())?;
        address.get_or_insert(instance.read_line().await?);
        instances.push(instance);
    }

    let children = instances.iter().map(|instance| &instance.child);
    let servers = broker.iter().map(|(server, _)| server);
    let processes = children.chain(servers).map(pid).collect::<anyhow::Result<Vec<_>>>()?;

    let start = clock::now() + LEAD_SECS;
    for instance in &mut instances {
        instance.input.write_all(format!("{start}\n").as_bytes()).await?;
    }
    let usage = Usage::per_message(&processes, plan, start).await?;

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

    let expected: u64 = (0..plan.instances).map(|number| plan.expected_by(number)).sum();
    let figures = json!({
        "missing": expected - total.received,
        "gaps": total.gaps,
        "p50_us": total.since_publish.percentile(0.5),
        "p99_us": total.since_publish.percentile(0.99),
        "p99_since_due_us": total.since_due.percentile(0.99),
        "first_p50_us": total.since_subscribe.percentile(0.5),
        "first_p99_us": total.since_subscribe.percentile(0.99),
        "cpu_us": usage.cpu_secs * 1e6,
        "bytes": usage.bytes,
    });
    println!("{figures}");
    Ok(())
}

fn pid(child: &Child) -> anyhow::Result<Pid> {
    Ok(Pid::from_raw(child.id().context("a process has ended")?.try_into()?))
}

/// The process of an instance.
struct Process {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn start(number: u64, address: Option<&str>, sockets: &Path) -> anyhow::Result<Self> {
        let mut command = server::command(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1));
        command.arg("--instance").arg(number.to_string());
        command.arg("--sockets").arg(sockets);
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
