//! What batches cost three founders: time, memory, and the delay of a follow-up.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Context;
use dchan::{Job, JobId, Node};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::{
    cluster::{Cluster, Transport},
    job::{Mail, SMALL},
    report::{Report, median_millis},
    tally::Tally,
};

const SYSTEM: &str = "dchan-3";
const MEMBERS: &str = "members";
const FOLLOW_UPS: &str = "follow-ups";
/// How many batches are filled at once.
const PUSHING_TASKS: usize = 64;
/// The slots of each of the two workers.
const SLOTS: usize = 1000;
/// How many times the counts are read, of batches from the first to the last.
const COUNT_SAMPLES: u64 = 100;
/// If the jobs take longer, one of them is lost.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Batches {
    /// How many batches there are
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    batches: u64,
    /// How many members each has
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    members: u64,
}

impl Batches {
    pub(crate) async fn measure(self, reps: usize) -> anyhow::Result<Report> {
        let mut report = Report::default();
        for _ in 0..reps {
            // Resident memory does not fall after a drain, so each repetition has new founders.
            let mut cluster = Cluster::start(Transport::Grpc, None)?;
            self.measure_on(&cluster, &mut report).await?;
            cluster.kill().await?;
        }
        Ok(report)
    }

    async fn measure_on(self, cluster: &Cluster, report: &mut Report) -> anyhow::Result<()> {
        let pushing = cluster.join().await?;
        let working = cluster.join().await?;
        // The founders start their replicas for the first queue, which is no cost of batches.
        pushing.jobs::<Mail>(MEMBERS).await?;
        let memory_before = cluster.megabytes()?;

        let start = Instant::now();
        self.fill(&pushing).await?;
        report.add("fill", "s", SYSTEM, start.elapsed().as_secs_f64());
        for (after, before) in cluster.megabytes()?.into_iter().zip(memory_before) {
            report.add("memory", "MB", SYSTEM, after - before);
        }

        let times = self.check_counts(&pushing, 0).await?;
        report.add("counts", "ms", SYSTEM, median_millis(&times));

        let start = Instant::now();
        let handled = self.drain(&working).await?;
        report.add("drain", "s", SYSTEM, start.elapsed().as_secs_f64());
        self.check_counts(&pushing, self.members).await?;

        let delays = self.follow_up_delays(&handled)?;
        let longest = delays.iter().max().context("there is no batch")?;
        report.add("follow-up", "ms", SYSTEM, median_millis(&delays));
        report.add("follow-up-longest", "ms", SYSTEM, longest.as_secs_f64() * 1e3);

        working.shutdown().await?;
        Ok(pushing.shutdown().await?)
    }

    /// The jobs are numbered batch by batch: first its members, and then its follow-up.
    fn jobs_per_batch(self) -> u64 {
        self.members + 1
    }

    /// Pushes the members of all batches, and closes each.
    async fn fill(self, node: &Node) -> anyhow::Result<()> {
        let members = node.jobs::<Mail>(MEMBERS).await?;
        let follow_ups = node.jobs::<Mail>(FOLLOW_UPS).await?;

        let mut tasks = JoinSet::new();
        for task in 0..PUSHING_TASKS as u64 {
            let members = members.clone();
            let follow_ups = follow_ups.clone();
            tasks.spawn(async move {
                for batch in (task..self.batches).step_by(PUSHING_TASKS) {
                    let id = batch_id(batch);
                    let first = batch * self.jobs_per_batch();
                    let follow_up = first + self.members;
                    let mails = (first..follow_up).map(|number| Mail::new(number, SMALL));
                    members.push_all(mails).batch(id).await?;
                    follow_ups.push(Mail::new(follow_up, SMALL)).after_batch(id).await?;
                }
                anyhow::Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect()
    }

    /// Checks that sampled batches have so many members done, and returns the time of each call.
    async fn check_counts(self, node: &Node, done: u64) -> anyhow::Result<Vec<Duration>> {
        let mut times = Vec::new();
        for sample in 0..COUNT_SAMPLES {
            let batch = sample * self.batches / COUNT_SAMPLES;
            let called = Instant::now();
            let counts = node.batch(batch_id(batch)).counts().await?;
            times.push(called.elapsed());

            let counts = counts.with_context(|| format!("batch {batch} is unknown"))?;
            anyhow::ensure!(
                counts.total == self.members && counts.done == done,
                "batch {batch} should have {done} of {} members done, but has {counts:?}",
                self.members
            );
        }
        Ok(times)
    }

    /// Runs members and follow-ups side by side, and returns when each job was handled, by its number.
    async fn drain(self, node: &Node) -> anyhow::Result<Vec<Instant>> {
        let jobs = self.batches * self.jobs_per_batch();
        let tally = Tally::new(jobs);
        let times: Arc<[OnceLock<Instant>]> = (0..jobs).map(|_| OnceLock::new()).collect();

        let mut workers = JoinSet::new();
        for queue in [FOLLOW_UPS, MEMBERS] {
            workers.spawn(run_worker(node.clone(), queue, times.clone(), tally.clone()));
        }
        tokio::select! {
            completed = timeout(DRAIN_TIMEOUT, tally.completed()) => {
                completed.with_context(|| format!("{jobs} jobs took more than {DRAIN_TIMEOUT:?}"))??;
            }
            Some(ended) = workers.join_next() => {
                ended??;
                anyhow::bail!("a worker has ended early");
            }
        }

        times
            .iter()
            .map(|time| time.get().copied().context("a job has not run"))
            .collect()
    }

    /// For each batch, the time from the handler of its last member to that of its follow-up.
    fn follow_up_delays(self, handled: &[Instant]) -> anyhow::Result<Vec<Duration>> {
        let mut delays = Vec::new();
        for batch in handled.chunks(self.jobs_per_batch() as usize) {
            let (follow_up, members) = batch.split_last().context("a batch has no job")?;
            let last_member = members.iter().max().context("a batch has no member")?;
            let delay = follow_up.checked_duration_since(*last_member);
            delays.push(delay.context("a follow-up has begun before a member of its batch")?);
        }
        Ok(delays)
    }
}

/// Ids are hashed, as those of a program would be.
fn batch_id(batch: u64) -> JobId {
    JobId(0).child(&batch.to_string())
}

async fn run_worker(
    node: Node,
    queue: &'static str,
    times: Arc<[OnceLock<Instant>]>,
    tally: Tally,
) -> anyhow::Result<()> {
    let handler = move |mail: Job<Mail>| async move {
        // The tally reports a number that is unknown or repeated.
        if let Some(time) = times.get(mail.number as usize) {
            time.get_or_init(Instant::now);
        }
        tally.record(mail.number);
        Ok::<_, Infallible>(())
    };
    Ok(node.worker::<Mail>(queue).at_once(SLOTS).run(handler).await?)
}
