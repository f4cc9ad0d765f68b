//! What is measured of a queue.

use std::{fmt, sync::Arc, time::Duration};

use clap::ValueEnum;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
    try_join,
};

use crate::{
    job::{LARGE, SMALL},
    report::median_millis,
    system::{Policy, Queue},
    tally::Tally,
};

/// The tasks that add jobs in transactions, each with a connection of its own.
pub(crate) const WRITERS: usize = 16;

/// The pause before a job whose latency is measured, so that it finds the system idle.
const IDLE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq, Hash, ValueEnum)]
pub(crate) enum Workload {
    /// One task pushes: the median time of a push
    #[value(name = "push-1")]
    Push1,
    /// The median time from the call of a push to the job's handler
    Begin,
    /// The median time from a job's end until the one who pushed it knows
    Outcome,
    /// A backlog is drained in order, one job at a time
    DrainOrdered,
    /// A backlog of jobs with one attempt is drained with 100 slots
    DrainOnce,
    /// A backlog is drained with 16 slots
    #[value(name = "drain-16")]
    Drain16,
    /// A backlog is drained with 1,000 slots
    #[value(name = "drain-1000")]
    Drain1000,
    /// 64 tasks push while a worker with 1,000 slots runs the jobs
    Through,
    /// 64 tasks push
    #[value(name = "push-64")]
    Push64,
    /// 1,024 tasks push
    #[value(name = "push-1024")]
    Push1024,
    /// One task pushes in bulk
    PushAll,
    /// 64 tasks push jobs of 16 KiB
    PushLarge,
    /// 64 tasks publish to a topic with 3 queues
    #[value(name = "publish-3")]
    Publish3,
    /// 64 tasks publish to a topic with 30 queues
    #[value(name = "publish-30")]
    Publish30,
}

impl Workload {
    /// All that need no topic.
    pub(crate) fn of_one_queue() -> Vec<Self> {
        let all = Self::value_variants().iter().copied();
        all.filter(|workload| workload.subscribers().is_none()).collect()
    }

    /// How many queues get each event, if the workload publishes to a topic.
    pub(crate) fn subscribers(self) -> Option<usize> {
        match self {
            Self::Publish3 => Some(3),
            Self::Publish30 => Some(30),
            _ => None,
        }
    }

    pub(crate) fn unit(self) -> &'static str {
        match self {
            Self::Push1 | Self::Begin | Self::Outcome => "ms",
            Self::PushLarge => "MB/s",
            Self::Publish3 | Self::Publish30 => "events/s",
            _ => "jobs/s",
        }
    }

    pub(crate) fn policy(self) -> Policy {
        match self {
            Self::DrainOnce => Policy::OneAttempt,
            Self::DrainOrdered => Policy::Ordered,
            _ => Policy::Plain,
        }
    }

    /// The fewest jobs with which a run is meaningful.
    pub(crate) fn fewest_jobs(self) -> u64 {
        match self {
            Self::Begin | Self::Outcome | Self::DrainOrdered => 10,
            Self::Push1024 => 1024,
            _ => 128,
        }
    }

    /// Passes so many jobs through an empty queue.
    pub(crate) async fn run(self, queue: &Arc<dyn Queue>, jobs: u64) -> anyhow::Result<Run> {
        match self {
            Self::Push1 => push_in_turn(queue, jobs).await,
            Self::Begin => begin(queue, jobs).await,
            Self::Outcome => outcome(queue, jobs).await,
            Self::DrainOrdered | Self::DrainOnce => drain(queue, jobs, 100).await,
            Self::Drain16 => drain(queue, jobs, 16).await,
            Self::Drain1000 => drain(queue, jobs, 1000).await,
            Self::Through => through(queue, jobs).await,
            Self::Push64 | Self::Publish3 | Self::Publish30 => {
                fill(queue, jobs, push_at_once(queue, jobs, 64, SMALL)).await
            }
            Self::Push1024 => fill(queue, jobs, push_at_once(queue, jobs, 1024, SMALL)).await,
            Self::PushAll => fill(queue, jobs, queue.push_all(jobs)).await,
            Self::PushLarge => {
                let run = fill(queue, jobs, push_at_once(queue, jobs, 64, LARGE)).await?;
                Ok(Run { figure: run.figure * LARGE as f64 / 1e6, ..run })
            }
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

pub(crate) struct Run {
    /// In the unit of the workload.
    pub(crate) figure: f64,
    /// Without the preparation.
    pub(crate) took: Duration,
}

impl Run {
    fn rate(jobs: u64, start: Instant) -> Self {
        let took = start.elapsed();
        Self { figure: jobs as f64 / took.as_secs_f64(), took }
    }

    fn latency(times: &[Duration], start: Instant) -> Self {
        Self { figure: median_millis(times), took: start.elapsed() }
    }
}

async fn push_in_turn(queue: &Arc<dyn Queue>, jobs: u64) -> anyhow::Result<Run> {
    let mut times = Vec::new();
    let pushes = async {
        for number in 0..jobs {
            let called = Instant::now();
            queue.push(number, SMALL).await?;
            times.push(called.elapsed());
        }
        Ok(())
    };
    let run = fill(queue, jobs, pushes).await?;
    Ok(Run { figure: median_millis(&times), ..run })
}

async fn begin(queue: &Arc<dyn Queue>, jobs: u64) -> anyhow::Result<Run> {
    let tally = Tally::new(jobs + 1);
    let pushes = async {
        // An extra job shows that the worker is ready.
        try_join!(queue.push(jobs, SMALL), tally.reached(1))?;
        let start = Instant::now();
        let mut times = Vec::new();
        for number in 0..jobs {
            sleep(IDLE).await;
            let called = Instant::now();
            let ((), handled) = try_join!(queue.push(number, SMALL), tally.reached(number + 2))?;
            times.push(handled.latest - called);
        }
        Ok(Run::latency(&times, start))
    };
    let (run, ()) = try_join!(pushes, work(queue, 16, &tally))?;
    Ok(run)
}

async fn outcome(queue: &Arc<dyn Queue>, jobs: u64) -> anyhow::Result<Run> {
    let start = Instant::now();
    Ok(Run::latency(&queue.outcome_delays(jobs).await?, start))
}

/// Measures from the first handler until the last outcome is committed.
async fn drain(queue: &Arc<dyn Queue>, jobs: u64, slots: u16) -> anyhow::Result<Run> {
    queue.push_all(jobs).await?;
    let tally = Tally::new(jobs);
    work(queue, slots, &tally).await?;
    Ok(Run::rate(jobs, tally.completed().await?.first))
}

async fn through(queue: &Arc<dyn Queue>, jobs: u64) -> anyhow::Result<Run> {
    let tally = Tally::new(jobs + 1);
    let pushes = async {
        // An extra job shows that the worker is ready.
        try_join!(queue.push(jobs, SMALL), tally.reached(1))?;
        let start = Instant::now();
        push_at_once(queue, jobs, 64, SMALL).await?;
        Ok(start)
    };
    let (start, ()) = try_join!(pushes, work(queue, 1000, &tally))?;
    Ok(Run::rate(jobs, start))
}

/// Runs a worker in a task of its own, and checks that it has had each job once.
pub(crate) async fn work(queue: &Arc<dyn Queue>, slots: u16, tally: &Tally) -> anyhow::Result<()> {
    let queue = queue.clone();
    let for_worker = tally.clone();
    tokio::spawn(async move { queue.work(slots, for_worker).await }).await??;
    tally.completed().await?;
    Ok(())
}

/// Measures the rate of `pushes`, and checks that the queue has all jobs afterwards.
async fn fill(
    queue: &Arc<dyn Queue>,
    jobs: u64,
    pushes: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Run> {
    let start = Instant::now();
    pushes.await?;
    let run = Run::rate(jobs, start);
    let stored = queue.len().await?;
    anyhow::ensure!(stored == jobs, "the queue has {stored} of {jobs} jobs");
    Ok(run)
}

/// Pushes from so many tasks, each of which waits for its last push.
pub(crate) async fn push_at_once(
    queue: &Arc<dyn Queue>,
    jobs: u64,
    tasks: usize,
    size: usize,
) -> anyhow::Result<()> {
    let mut pushing = JoinSet::new();
    for task in 0..tasks as u64 {
        let queue = queue.clone();
        pushing.spawn(async move {
            for number in (task..jobs).step_by(tasks) {
                queue.push(number, size).await?;
            }
            anyhow::Ok(())
        });
    }
    pushing.join_all().await.into_iter().collect()
}
