//! Several subscribers have more slots for large events than the leader has memory. It hands out only what fits, and
//! every job still runs (`docs/jobs.md`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dchan::{Job, JobId, Node};
use futures::{StreamExt, TryStreamExt, future::try_join_all};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{Verdict, on_client, patiently, supervise_with_failovers};
use crate::{
    history::ProcessId, plan::overload::MAX_MEMORY, program::describe, random::pick, world::World,
};

const TOPIC: &str = "scan";
const EVENT_LEN: usize = 50_000;
/// The number of jobs in all queues together.
const JOBS: usize = 60;
/// So many jobs would take all the memory that is for the queues.
const MEMORY_IN_JOBS: usize = MAX_MEMORY as usize / 8 / EVENT_LEN;

/// The number of running jobs, by the process that has handed them out.
type Running = Mutex<BTreeMap<Option<ProcessId>, usize>>;

pub(super) async fn play(world: Arc<World>) -> Verdict {
    world.enlarge_disks();
    supervise_with_failovers(&world);
    on_client(&world, |node| publish_and_work(world.clone(), node)).await
}

async fn publish_and_work(world: Arc<World>, node: Node) -> Verdict {
    let queues: Vec<_> = (0..pick(&[1, 4, 30])).map(|number: u8| format!("q{number}")).collect();
    for queue in &queues {
        patiently(|| node.jobs::<String>(queue.as_str()).subscribe(TOPIC).into_future()).await;
    }

    let events = JOBS / queues.len();
    let topic = node.topic::<String>(TOPIC).await.map_err(|error| describe(&error))?;
    for event in 1..=events {
        let id = JobId(event as u128);
        patiently(|| topic.publish("x".repeat(EVENT_LEN)).id(id).into_future()).await;
    }

    let running = Running::default();
    let workers = queues.iter().map(|queue| work(&world, &node, queue, events, &running));
    try_join_all(workers).await.map(drop)
}

async fn work(world: &World, node: &Node, queue: &str, jobs: usize, running: &Running) -> Verdict {
    let worker = patiently(|| node.worker::<String>(queue).at_once(JOBS).into_future()).await;
    let received = futures::stream::unfold(worker, |mut worker| async move {
        let job = worker.recv().await.map_err(|error| describe(&error)).transpose()?;
        Some((job, worker))
    });
    received
        .take(jobs)
        .try_for_each_concurrent(None, |job| complete(world, job, running))
        .await
}

async fn complete(world: &World, job: Job<String>, running: &Running) -> Verdict {
    let leader = world
        .leading_machine()
        .and_then(|at| world.process(at))
        .map(|process| process.id);
    *running.lock().entry(leader).or_default() += 1;

    let jobs = running.lock()[&leader];
    if jobs > MEMORY_IN_JOBS {
        return Err(format!("{leader:?} has handed out {jobs} jobs, which exceed its memory"));
    }

    sleep(Duration::from_secs(1) + world.plan.up_to(4000)).await;
    *running.lock().entry(leader).or_default() -= 1;
    job.done();
    Ok(())
}
