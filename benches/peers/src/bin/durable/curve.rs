//! The time from a push to its handler at rising steady rates, beside a backlog, until each system falls behind.
//!
//! Each push is due at a fixed time, however slow the earlier ones are, and its latency counts from then. A stall therefore
//! shows in all the pushes that it delays.

use std::{collections::BTreeSet, sync::Arc, thread, time::Duration};

use anyhow::Context;
use futures::future::try_join_all;
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::{Instant, sleep, timeout},
    try_join,
};

use crate::{
    CLEAN_UP,
    certificates::Certificates,
    job::SMALL,
    processes,
    report::{Report, percentile_millis},
    system::{Name, Policy, Queue, System},
    tally::Tally,
    workload::work,
};

/// In jobs a second. Above 1,000, each rate is about 1.4 times the one before.
const RATES: [u32; 16] = [
    100, 300, 500, 700, 1000, 1400, 2000, 3000, 4000, 6000, 8000, 12_000, 16_000, 24_000, 32_000,
    48_000,
];
const SLOTS: u16 = 1000;
/// A system has fallen behind if half of the jobs take longer than this, in milliseconds.
const BEHIND_MILLIS: f64 = 200.0;
/// How much longer than planned a rate may take. Then jobs are lost.
const OVERTIME: Duration = Duration::from_secs(120);
/// The shortest sleep between pushes. A wake-up for each push would take much of a core at the highest rates.
const SHORTEST_SLEEP: Duration = Duration::from_micros(200);

#[derive(clap::Args)]
pub(crate) struct Curve {
    /// How many jobs are pushed in a second, from the lowest rate to the highest
    #[arg(long, value_delimiter = ',', default_values_t = RATES, value_parser = clap::value_parser!(u32).range(1..))]
    rates: Vec<u32>,
    /// How many seconds each rate lasts
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    period: u32,
    /// How many jobs wait in another queue
    #[arg(long, default_value_t = 1_000_000)]
    backlog: u64,
    /// How many producers take turns, each with a connection of its own
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    producers: u16,
}

/// A system that runs, and has its backlog.
struct Contender {
    name: Name,
    system: Box<dyn System>,
    /// The ids of its processes.
    servers: BTreeSet<u32>,
}

/// One rate of the curve.
#[derive(Clone, Copy)]
struct Step {
    rate: u32,
    jobs: u64,
}

/// What is measured at one rate.
struct Point {
    /// For each job.
    until_handled: Vec<Duration>,
    processor_time: Duration,
}

impl Curve {
    /// Each repetition has the curves of all systems in turn. The others idle meanwhile.
    pub(crate) async fn measure(
        &self,
        names: &[Name],
        tls: Option<&Certificates>,
        reps: usize,
    ) -> anyhow::Result<Report> {
        let mut contenders = Vec::new();
        for &name in names {
            let started = self.start(name, tls).await;
            contenders.push(started.with_context(|| format!("{name} does not start"))?);
        }

        let mut report = Report::default();
        for rep in 1..=reps {
            for contender in &mut contenders {
                self.climb(contender, rep, &mut report).await?;
            }
        }

        for contender in contenders {
            contender.system.stop().await?;
        }
        Ok(report)
    }

    async fn start(&self, name: Name, tls: Option<&Certificates>) -> anyhow::Result<Contender> {
        let others = processes::children()?;
        let system = name.start(tls).await?;
        let servers = &processes::children()? - &others;

        system.queue("backlog", Policy::Plain).await?.push_all(self.backlog).await?;
        eprintln!("{name} has its backlog");
        Ok(Contender { name, system, servers })
    }

    /// Measures each rate, up to the first at which the system falls behind.
    async fn climb(
        &self,
        contender: &mut Contender,
        rep: usize,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let name = contender.name.to_string();
        for &rate in &self.rates {
            let step = Step { rate, jobs: u64::from(rate) * u64::from(self.period) };
            let point = self.point(contender, rep, step).await;
            let point = point.with_context(|| format!("{name} has failed at {rate} jobs/s"))?;

            let median = percentile_millis(&point.until_handled, 50.0);
            let tail = percentile_millis(&point.until_handled, 99.0);
            let millis_per_job = point.processor_time.as_secs_f64() * 1e3 / step.jobs as f64;
            eprintln!("{rep}: {name} at {rate} jobs/s: p50 {median:.1} ms, p99 {tail:.1} ms");

            // The figures name their repetition, because each repetition can end at another rate.
            report.add(&format!("p50 {rate} {rep}"), "ms", &name, median);
            report.add(&format!("p99 {rate} {rep}"), "ms", &name, tail);
            report.add(&format!("cpu {rate} {rep}"), "ms", &name, millis_per_job);
            if median > BEHIND_MILLIS {
                break;
            }
        }
        Ok(())
    }

    async fn point(
        &self,
        contender: &mut Contender,
        rep: usize,
        step: Step,
    ) -> anyhow::Result<Point> {
        let name = format!("steady-{}-{rep}", step.rate);
        let queue = contender.system.queue(&name, Policy::Plain).await?;
        let mut producers = Vec::new();
        for number in 0..self.producers {
            producers.push(contender.system.producer(&name, number.into()).await?);
        }

        let limit = Duration::from_secs(self.period.into()) + OVERTIME;
        let point = timeout(limit, step.run(&queue, producers, &contender.servers)).await;
        let point = point.with_context(|| format!("the jobs took more than {limit:?}"))??;

        queue.clear().await?;
        sleep(CLEAN_UP).await;
        Ok(point)
    }
}

impl Step {
    async fn run(
        self,
        queue: &Arc<dyn Queue>,
        producers: Vec<Arc<dyn Queue>>,
        servers: &BTreeSet<u32>,
    ) -> anyhow::Result<Point> {
        let extra_jobs = producers.len() as u64;
        let tally = Tally::new(self.jobs + extra_jobs);

        let measuring = async {
            // An extra job of each producer shows that it and the worker are ready.
            let extras = producers.iter().zip(self.jobs..);
            let pushes = extras.map(|(producer, number)| producer.push(number, SMALL));
            try_join!(try_join_all(pushes), tally.reached(extra_jobs))?;

            let time_before = processes::processor_time(servers)?;
            let start = Instant::now();
            self.push_all(producers, start).await?;
            tally.completed().await?;
            let processor_time = processes::processor_time(servers)?.saturating_sub(time_before);

            let handled = (0..self.jobs).zip(tally.times());
            let until_handled = handled.map(|(number, at)| at - self.due(start, number)).collect();
            Ok(Point { until_handled, processor_time })
        };

        let (point, ()) = try_join!(measuring, work(queue, SLOTS, &tally))?;
        Ok(point)
    }

    /// Returns once all pushes are confirmed.
    async fn push_all(self, producers: Vec<Arc<dyn Queue>>, start: Instant) -> anyhow::Result<()> {
        // A thread keeps the times, because tokio's timers are up to 2 ms late.
        let pushes = spawn_blocking(move || self.spawn_pushes(&producers, start)).await?;
        try_join_all(pushes).await?.into_iter().collect()
    }

    fn spawn_pushes(
        self,
        producers: &[Arc<dyn Queue>],
        start: Instant,
    ) -> Vec<JoinHandle<anyhow::Result<()>>> {
        let mut pushes = Vec::with_capacity(self.jobs as usize);
        for (number, producer) in (0..self.jobs).zip(producers.iter().cycle()) {
            if let Some(left) = self.due(start, number).checked_duration_since(Instant::now()) {
                thread::sleep(left.max(SHORTEST_SLEEP));
            }

            let producer = producer.clone();
            pushes.push(tokio::spawn(async move { producer.push(number, SMALL).await }));
        }
        pushes
    }

    fn due(self, start: Instant, number: u64) -> Instant {
        start + Duration::from_secs(number) / self.rate
    }
}
