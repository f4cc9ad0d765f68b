//! A steady stream of jobs beside a backlog, as a service has it.
//!
//! Each push is due at a fixed time, however slow the earlier ones are, and its latency counts from then. A stall therefore
//! shows in all the pushes that it delays.

use std::{error::Error, fmt, sync::Arc, thread, time::Duration};

use anyhow::Context;
use futures::future::try_join_all;
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::{Instant, sleep_until, timeout},
    try_join,
};

use crate::{
    certificates::Certificates,
    job::SMALL,
    processor_time,
    report::{Report, percentile_millis},
    system::{Name, Policy, Queue},
    tally::Tally,
    workload::work,
};

const SLOTS: u16 = 256;
/// A system cannot keep up if it is so many seconds behind.
const MAX_SECONDS_BEHIND: u32 = 10;
const PERCENTILES: [f64; 3] = [50.0, 99.0, 99.9];

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Timetable {
    /// How many jobs are pushed in a second
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// How many seconds a repetition takes. They follow each other without a pause
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    period: u32,
    /// How many jobs wait in another queue
    #[arg(long, default_value_t = 1_000_000)]
    backlog: u64,
}

/// What is known of a run, for each job or each period in turn.
struct Run {
    until_stored: Vec<Duration>,
    until_handled: Vec<Duration>,
    processor_times: Vec<Duration>,
}

/// Ends a run, and is a result.
#[derive(Debug)]
struct Behind;

impl fmt::Display for Behind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the system cannot keep up")
    }
}

impl Error for Behind {}

impl Timetable {
    /// Runs one system at a time, so that the others take no CPU time.
    pub(crate) async fn measure(
        self,
        contenders: &[Name],
        tls: Option<&Certificates>,
        periods: usize,
    ) -> anyhow::Result<Report> {
        let mut report = Report::default();
        for name in contenders {
            let system = name.start(tls).await.with_context(|| format!("{name} does not start"))?;
            system.add_backlog(self.backlog).await?;
            let queue = system.queue("steady", Policy::Plain).await?;

            let start = Instant::now();
            match self.run(&queue, periods).await {
                Ok(run) => self.add_figures(&mut report, &name.to_string(), &run),
                Err(error) if error.is::<Behind>() => {
                    report.add("behind", "s", &name.to_string(), start.elapsed().as_secs_f64());
                }
                Err(error) => {
                    return Err(error.context(format!("the timetable has failed on {name}")));
                }
            }

            eprintln!("{name} took {:.1?}", start.elapsed());
            system.stop().await?;
        }
        Ok(report)
    }

    async fn run(self, queue: &Arc<dyn Queue>, periods: usize) -> anyhow::Result<Run> {
        let jobs = (self.jobs_per_period() * periods) as u64;
        let tally = Tally::new(jobs + 1);

        let measuring = async {
            // An extra job shows that the worker is ready.
            try_join!(queue.push(jobs, SMALL), tally.reached(1))?;

            let start = Instant::now();
            let (until_stored, processor_times) =
                try_join!(self.push_all(queue, start, jobs), self.processor_times(start, periods))?;

            let limit = Duration::from_secs(MAX_SECONDS_BEHIND.into());
            timeout(limit, tally.completed()).await.map_err(|_| Behind)??;
            let handled = (0..jobs).zip(tally.times());
            let until_handled = handled.map(|(number, at)| at - self.due(start, number)).collect();
            Ok(Run { until_stored, until_handled, processor_times })
        };

        let (run, ()) = try_join!(measuring, work(queue, SLOTS, &tally))?;
        Ok(run)
    }

    /// Returns how long after its time each push was confirmed.
    async fn push_all(
        self,
        queue: &Arc<dyn Queue>,
        start: Instant,
        jobs: u64,
    ) -> anyhow::Result<Vec<Duration>> {
        // A thread keeps the times, because tokio's timers are up to 2 ms late.
        let queue = queue.clone();
        let pushes = spawn_blocking(move || self.spawn_pushes(&queue, start, jobs)).await??;
        try_join_all(pushes).await?.into_iter().collect()
    }

    fn spawn_pushes(
        self,
        queue: &Arc<dyn Queue>,
        start: Instant,
        jobs: u64,
    ) -> Result<Vec<JoinHandle<anyhow::Result<Duration>>>, Behind> {
        let max_behind = self.rate as usize * MAX_SECONDS_BEHIND as usize;
        let mut pushes: Vec<JoinHandle<_>> = Vec::with_capacity(jobs as usize);

        for number in 0..jobs {
            if pushes.iter().nth_back(max_behind).is_some_and(|old| !old.is_finished()) {
                pushes.iter().for_each(JoinHandle::abort);
                return Err(Behind);
            }

            let due = self.due(start, number);
            thread::sleep(due.saturating_duration_since(Instant::now()));

            let queue = queue.clone();
            pushes.push(tokio::spawn(async move {
                queue.push(number, SMALL).await?;
                Ok(due.elapsed())
            }));
        }
        Ok(pushes)
    }

    /// Returns the servers' CPU time in each period.
    async fn processor_times(
        self,
        start: Instant,
        periods: usize,
    ) -> anyhow::Result<Vec<Duration>> {
        let mut totals = Vec::new();
        for period in 0..=periods {
            sleep_until(self.due(start, (self.jobs_per_period() * period) as u64)).await;
            totals.push(spawn_blocking(processor_time::of_descendants).await??);
        }
        Ok(totals.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).collect())
    }

    /// Adds each figure for each period, and for the whole run.
    fn add_figures(self, report: &mut Report, system: &str, run: &Run) {
        for (name, times) in [("push", &run.until_stored), ("begin", &run.until_handled)] {
            for percentile in PERCENTILES {
                let what = format!("{name}-p{percentile}");
                for period in times.chunks(self.jobs_per_period()) {
                    report.add(&what, "ms", system, percentile_millis(period, percentile));
                }
                report.add(
                    &format!("{what}-overall"),
                    "ms",
                    system,
                    percentile_millis(times, percentile),
                );
            }
        }

        let millis_per_job = |time: Duration, jobs: usize| time.as_secs_f64() * 1e3 / jobs as f64;
        for &time in &run.processor_times {
            report.add("cpu", "ms", system, millis_per_job(time, self.jobs_per_period()));
        }
        let total = run.processor_times.iter().sum();
        report.add("cpu-overall", "ms", system, millis_per_job(total, run.until_stored.len()));
    }

    fn jobs_per_period(self) -> usize {
        self.rate as usize * self.period as usize
    }

    fn due(self, start: Instant, number: u64) -> Instant {
        start + Duration::from_secs(number) / self.rate
    }
}
