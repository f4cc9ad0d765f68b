//! One job kills its process, among many good ones. Only that job fails for good, and its service is mostly up
//! (`docs/guarantees.md`).

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use dchan::{Job, JobId, JobState, Node};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{Main, POLL_INTERVAL, Verdict, on_client, patiently, supervise};
use crate::{
    history::{Ending, Event},
    plan::Layout,
    world::{Process, World},
};

const QUEUE: &str = "jobs";
const GOOD_JOBS: usize = 1000;
const LONGEST_JOB_MILLIS: u64 = 2000;
/// The default number of attempts, and the two that do not count if the leader dies with its worker.
const MAX_DEATHS: usize = 15 + 2;
/// This is a tenth of five minutes.
const MAX_DOWNTIME: Duration = Duration::from_secs(30);

/// What the workers of all processes have done.
#[derive(Default)]
struct Tally {
    done: BTreeSet<usize>,
    deaths: Vec<Instant>,
    /// The time from each death until the next worker was open.
    downtime: Duration,
}

pub(super) async fn play(world: Arc<World>, layout: Layout) -> Verdict {
    let poison = fastrand::usize(..=GOOD_JOBS);
    let tally = Arc::<Mutex<Tally>>::default();

    let shared = tally.clone();
    let main: Main =
        Arc::new(move |process, node| work(process, node, layout, poison, shared.clone()).boxed());
    supervise(&world, &main);
    on_client(&world, |node| push_and_wait(node, poison)).await?;

    let Tally { done, deaths, downtime } = &*tally.lock();
    if done.len() != GOOD_JOBS {
        return Err(format!("only {} good jobs have run to their end", done.len()));
    }
    if deaths.len() > MAX_DEATHS {
        return Err(format!("one job has killed {} processes", deaths.len()));
    }
    if layout.founders == 1 && *downtime > MAX_DOWNTIME {
        return Err(format!("the service was down for {downtime:?}"));
    }
    Ok(())
}

async fn work(
    process: Arc<Process>,
    node: Node,
    layout: Layout,
    poison: usize,
    tally: Arc<Mutex<Tally>>,
) {
    if !layout.workers().contains(&process.id.machine) {
        return;
    }

    let mut worker =
        patiently(|| node.worker::<usize>(QUEUE).at_once(layout.slots).into_future()).await;
    let last_death = tally.lock().deaths.last().copied();
    tally.lock().downtime += last_death.map_or(Duration::ZERO, |death| death.elapsed());

    while let Ok(Some(job)) = worker.recv().await {
        if *job == poison {
            process.record(Event::Operated("poison", format!("attempt {}", job.attempt())));
            tally.lock().deaths.push(Instant::now());
            process.end(Ending::Killed);
            // A killed process reports no outcome.
            std::future::pending::<Infallible>().await;
        }
        process.spawn(complete(job, tally.clone()));
    }
}

async fn complete(job: Job<usize>, tally: Arc<Mutex<Tally>>) {
    sleep(Duration::from_millis(fastrand::u64(..=LONGEST_JOB_MILLIS))).await;
    tally.lock().done.insert(*job);
    job.done();
}

async fn push_and_wait(node: Node, poison: usize) -> Verdict {
    let base = JobId(1);
    let queue = patiently(|| node.jobs::<usize>(QUEUE).into_future()).await;
    patiently(|| queue.push_all(0..=GOOD_JOBS).ids(base).into_future()).await;

    loop {
        let counts = patiently(|| queue.counts()).await;
        if counts.waiting + counts.delayed + counts.running == 0 {
            break;
        }
        sleep(POLL_INTERVAL * 10).await;
    }

    let failed = patiently(|| queue.jobs(JobState::Failed, None, usize::MAX)).await;
    let failed: Vec<_> = failed.iter().map(|job| job.id).collect();
    if failed != [base.child(&poison.to_string())] {
        return Err(format!(
            "{} jobs have failed for good, instead of the bad one alone",
            failed.len()
        ));
    }
    Ok(())
}
