//! What many waiting jobs cost three founders: memory, and time at a restart.

use anyhow::Context;
use tokio::time::Instant;

use crate::{
    cluster::{Cluster, Transport},
    job::{Mail, SMALL},
    report::Report,
    server,
};

const SYSTEM: &str = "dchan-3";
const QUEUE: &str = "backlog";
/// How many jobs this process holds at a time.
const BATCH: u64 = 100_000;

#[derive(clap::Args)]
pub(crate) struct Backlog {
    /// How many jobs wait
    #[arg(long, default_value_t = 1_000_000)]
    jobs: u64,
}

impl Backlog {
    pub(crate) async fn measure(self, restarts: usize) -> anyhow::Result<Report> {
        let mut report = Report::default();
        let mut cluster = Cluster::start(Transport::Grpc, None)?;
        let node = cluster.join().await?;
        let queue = node.jobs::<Mail>(QUEUE).await?;
        add_memory(&mut report, "memory-empty", &cluster)?;
        for first in (0..self.jobs).step_by(BATCH as usize) {
            let numbers = first..self.jobs.min(first + BATCH);
            queue.push_all(numbers.map(|number| Mail::new(number, SMALL))).await?;
        }
        add_memory(&mut report, "memory-filled", &cluster)?;
        node.shutdown().await?;

        for jobs in (self.jobs..).take(restarts) {
            cluster.kill().await?;
            let start = Instant::now();
            cluster.spawn()?;
            let node = cluster.join().await?;
            // Loading a large backlog can take longer than one attempt waits for a leader.
            let opened = server::connect(|| node.jobs::<Mail>(QUEUE).into_future()).await;
            let queue = opened.context("the queue does not open after a restart")?;
            queue.push(Mail::new(jobs, SMALL)).await?;
            report.add("restart", "s", SYSTEM, start.elapsed().as_secs_f64());
            let waiting = queue.counts().await?.waiting as u64;
            anyhow::ensure!(waiting == jobs + 1, "{waiting} of {} jobs are left", jobs + 1);
            node.shutdown().await?;
            add_memory(&mut report, "memory-restarted", &cluster)?;
        }
        cluster.kill().await?;
        Ok(report)
    }
}

fn add_memory(report: &mut Report, what: &str, cluster: &Cluster) -> anyhow::Result<()> {
    for megabytes in cluster.megabytes()? {
        report.add(what, "MB", SYSTEM, megabytes);
    }
    Ok(())
}
