//! A device that accepts jobs while it is offline, and forwards each to a central cluster, once and in order.
//!
//! The device runs two nodes. One is the only founder of a cluster of its own, and stores the jobs on the device's disk.
//! The other, the uplink, joins the central cluster whenever that can be reached.
//!
//! ```sh
//! # Each line is a job. The arguments are the device's name, its directory, and the central founders.
//! seq 100 | cargo run --release --example device -- pump-7 target/device 127.0.0.1:7001 &
//! dchan node --listen 127.0.0.1:7001 --data target/central &
//! dchan work readings --founders 127.0.0.1:7001 -- echo got {}
//! ```
//!
//! You can kill the device or the central founders at any time, and start them again. The central queue gets each
//! accepted line once. As any job, it can run twice there if its worker is lost.
//!
//! The order has a price: each job waits for the commits of the one before, so a device forwards tens of jobs a second. For
//! more, put many readings into one job.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is what it is for")]

use std::{fmt::Display, io::stdin, time::Duration};

use anyhow::Context;
use dchan::{Job, Node, ReplicatedQueue};
use tokio::{task::spawn_blocking, time::sleep};

/// The name of the queue, on the device and in the central cluster.
const QUEUE: &str = "readings";

/// The wait before the device tries again to reach the central cluster.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long the central cluster knows a job that is done. A device that has missed the confirmation repeats its push
/// after the outage, so this must exceed the longest one. Each job takes about 180 bytes on each founder meanwhile.
const REMEMBER: Duration = Duration::from_hours(30 * 24);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let name = args.next().context("expected the name of the device")?;
    let data = args.next().context("expected the directory of the device")?;
    let founders: Vec<String> = args.collect();
    anyhow::ensure!(!founders.is_empty(), "expected the addresses of the central founders");

    let device = Node::builder("127.0.0.1:0").cluster("device").data_dir(data).start().await?;
    let readings = open(&device).await?;

    let accepting = async {
        while let Some(line) = spawn_blocking(|| stdin().lines().next()).await? {
            let line = line?;
            readings.push(line.clone()).group(&name).await?;
            println!("accepted {line}");
        }
        Ok(())
    };
    let forwarding = async {
        // The start waits for a founder, but fails while the device has no network.
        let uplink = retry(|| Node::builder_for(&founders).start()).await;
        forward(device.clone(), uplink, name.clone()).await
    };

    // This runs until the device is switched off. Nothing needs a graceful shutdown, as all jobs are on its disk.
    tokio::try_join!(accepting, forwarding)?;
    Ok(())
}

/// Opens the device's own queue.
async fn open(device: &Node) -> anyhow::Result<ReplicatedQueue<String>> {
    // One slot in the worker would not keep the order, because later jobs overtake one that waits for a retry. A job
    // holds up its group, also through a restart. It never runs out of attempts, however long an outage lasts.
    let queue = device.jobs(QUEUE).at_once_per_group(1).attempts(u32::MAX);
    Ok(queue.retry_after(RETRY_DELAY..=RETRY_DELAY).await?)
}

/// Moves the jobs of the device to the central cluster, where they form the group `name`.
async fn forward(device: Node, uplink: Node, name: String) -> anyhow::Result<()> {
    let central = retry(|| uplink.jobs::<String>(QUEUE).at_once_per_group(1)).await;

    // A job leaves the device only after the central cluster has confirmed it. An attempt may be repeated although its
    // push has arrived, and the id then keeps the job from being added twice.
    let push = move |job: Job<String>| {
        let id = Job::idempotency_key(&job);
        let push = central.push(String::clone(&job)).group(&name);
        let push = push.id(id).remember(REMEMBER);
        async move {
            push.await?;
            anyhow::Ok(())
        }
    };
    Ok(device.worker(QUEUE).run(push).await?)
}

/// Repeats an operation until it succeeds.
async fn retry<T, E: Display, F>(operation: impl Fn() -> F) -> T
where
    F: IntoFuture<Output = Result<T, E>>,
{
    loop {
        match operation().await {
            Ok(value) => return value,
            Err(error) => eprintln!("cannot reach the central cluster yet: {error}"),
        }
        sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use dchan::testing::Cluster;
    use fastrand::Rng;
    use tokio::{sync::watch, time::timeout};

    use super::*;

    const NAME: &str = "pump-7";
    /// The nodes of the central cluster. The founders come first.
    const FOUNDERS: usize = 3;
    const UPLINK: usize = 3;
    const WORKER: usize = 4;
    const ROUNDS: usize = 12;
    const JOBS_PER_ROUND: usize = 8;
    const PATIENCE: Duration = Duration::from_mins(10);

    #[tokio::test(start_paused = true)]
    async fn each_job_arrives_once_and_in_order_through_outages_and_kills() -> anyhow::Result<()> {
        let device = Cluster::start(1).founders(1).await;
        let central = Cluster::start(5).founders(FOUNDERS).seed(device.seed()).await;
        let mut rng = Rng::with_seed(device.seed());
        central.delay(Duration::from_millis(1)..Duration::from_millis(10));
        let mut arrived = collect(&central);

        // The central cluster is out of reach when the device starts.
        central.isolate(UPLINK);
        start_forwarding(&device, &central);
        let mut accepted = Vec::new();
        accept(&device, &mut accepted).await?;
        sleep(Duration::from_mins(1)).await;
        central.reconnect(UPLINK);

        for round in 0..ROUNDS {
            // Each fault strikes while jobs are on their way.
            let before = accepted.len();
            accept(&device, &mut accepted).await?;
            timeout(PATIENCE, arrived.wait_for(|jobs| jobs.len() > before)).await??;
            sleep(Duration::from_millis(rng.u64(0..50))).await;

            let outage = Duration::from_secs(rng.u64(1..45));
            match round % 4 {
                0 => restart_device(&device, &central, outage).await,
                1 => cut_uplink(&central, outage).await,
                2 => restart_founders(&central, &[rng.usize(0..FOUNDERS)], outage).await,
                _ => restart_founders(&central, &[0, 1, 2], outage).await,
            }
        }

        assert_eq!(device.drain_within(PATIENCE).await?, []);
        assert_eq!(central.drain_within(PATIENCE).await?, []);
        assert_eq!(*arrived.borrow(), accepted);
        Ok(())
    }

    /// Runs the central worker, and returns the list of the jobs that it has run.
    fn collect(central: &Cluster) -> watch::Receiver<Vec<String>> {
        let (list, arrived) = watch::channel(Vec::new());
        let note = move |job: Job<String>| {
            list.send_modify(|jobs| jobs.push(String::clone(&job)));
            async { anyhow::Ok(()) }
        };
        central.spawn(WORKER, central.node(WORKER).worker(QUEUE).run(note));
        arrived
    }

    fn start_forwarding(device: &Cluster, central: &Cluster) {
        device.spawn(0, forward(device.node(0), central.node(UPLINK), NAME.into()));
    }

    async fn accept(device: &Cluster, accepted: &mut Vec<String>) -> anyhow::Result<()> {
        let readings = open(&device.node(0)).await?;
        for _ in 0..JOBS_PER_ROUND {
            let reading = accepted.len().to_string();
            readings.push(reading.clone()).group(NAME).await?;
            accepted.push(reading);
        }
        Ok(())
    }

    async fn restart_device(device: &Cluster, central: &Cluster, outage: Duration) {
        tokio::join!(device.kill(0), central.kill(UPLINK));
        sleep(outage).await;

        device.restart(0).await;
        central.restart(UPLINK).await;
        start_forwarding(device, central);
    }

    async fn cut_uplink(central: &Cluster, outage: Duration) {
        central.isolate(UPLINK);
        sleep(outage).await;
        central.reconnect(UPLINK);
    }

    async fn restart_founders(central: &Cluster, founders: &[usize], outage: Duration) {
        for &founder in founders {
            central.kill(founder).await;
        }
        sleep(outage).await;

        for &founder in founders {
            central.restart(founder).await;
        }
    }
}
