//! Jobs that are added in transactions: dchan's outbox beside apalis, each with a PostgreSQL of its own.

use std::{sync::Arc, time::Duration};

use futures::future::try_join_all;
use tokio::{
    time::{Instant, sleep_until},
    try_join,
};

use crate::{
    apalis,
    job::SMALL,
    outbox::Relayed,
    report::Report,
    system::{Policy, Queue, System},
    tally::Tally,
    workload::{WRITERS, push_at_once, work},
};

const SYSTEMS: [&str; 2] = ["dchan-outbox", "apalis"];
const SLOTS: u16 = 1000;
/// The transactions of one measurement.
const JOBS: u64 = 5000;

#[derive(clap::Args)]
pub(crate) struct Transactions {
    /// First keep a transaction open for so many seconds, and then measure while it is still open
    #[arg(long, default_value_t = 0)]
    old: u64,
    /// How many jobs pass each system in each of those seconds
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
}

#[derive(clap::Args)]
pub(crate) struct OutboxBacklog {
    /// How many rows wait
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    rows: u64,
    /// The bytes of each job
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(8..=100_000))]
    size: u32,
}

impl Transactions {
    pub(crate) async fn measure(self, reps: usize) -> anyhow::Result<Report> {
        let outbox = Box::new(Relayed::start().await?);
        let apalis = Box::new(apalis::Database::with_transactions().await?);
        let systems: [&dyn System; 2] = [&*outbox, &*apalis];

        let mut old_transactions = Vec::new();
        if self.old > 0 {
            for server in [&outbox.server, &apalis.server] {
                let mut transaction = server.connect(1).await?.begin().await?;
                sqlx::query("SELECT txid_current()").execute(&mut *transaction).await?;
                old_transactions.push(transaction);
            }
            try_join_all(systems.map(|system| self.age(system))).await?;
        }

        // The tables are never cleared, as that would remove what the old transaction keeps.
        let mut report = Report::default();
        for rep in 0..reps {
            for (name, system) in SYSTEMS.into_iter().zip(systems) {
                let queue = system.queue(&format!("measured-{rep}"), Policy::Plain).await?;
                let [committed, done] = time_writers(&queue).await?;
                report.add("committed", "jobs/s", name, JOBS as f64 / committed.as_secs_f64());
                report.add("done", "jobs/s", name, JOBS as f64 / done.as_secs_f64());
            }
        }

        drop(old_transactions);
        outbox.stop().await?;
        apalis.stop().await?;
        Ok(report)
    }

    /// Passes jobs through a system at the fixed rate.
    async fn age(&self, system: &dyn System) -> anyhow::Result<()> {
        let queue = system.queue("ageing", Policy::Plain).await?;
        let jobs = self.old * self.rate;
        let tally = Tally::new(jobs);

        let start = Instant::now();
        let writers = (0..WRITERS as u64).map(async |writer| {
            for number in (writer..jobs).step_by(WRITERS) {
                sleep_until(start + Duration::from_secs_f64(number as f64 / self.rate as f64))
                    .await;
                queue.push(number, SMALL).await?;
            }
            anyhow::Ok(())
        });
        try_join!(try_join_all(writers), work(&queue, SLOTS, &tally))?;
        Ok(())
    }
}

/// Returns the times until all transactions have committed, and until all their jobs are done.
async fn time_writers(queue: &Arc<dyn Queue>) -> anyhow::Result<[Duration; 2]> {
    let tally = Tally::new(JOBS + 1);
    let writing = async {
        // An extra job shows that the worker is ready.
        try_join!(queue.push(JOBS, SMALL), tally.reached(1))?;
        let start = Instant::now();
        push_at_once(queue, JOBS, WRITERS, SMALL).await?;
        Ok((start, start.elapsed()))
    };

    let ((start, committed), ()) = try_join!(writing, work(queue, SLOTS, &tally))?;
    Ok([committed, start.elapsed()])
}

impl OutboxBacklog {
    pub(crate) async fn measure(self, reps: usize) -> anyhow::Result<Report> {
        let mut report = Report::default();
        for _ in 0..reps {
            let outbox = Box::new(Relayed::start().await?);
            let times = outbox.time_backlog(self.rows, self.size as usize).await?;
            for (name, time) in ["dchan-outbox", "push-all"].into_iter().zip(times) {
                report.add("backlog", "jobs/s", name, self.rows as f64 / time.as_secs_f64());
            }
            outbox.stop().await?;
        }
        Ok(report)
    }
}
