//! The worker of dchan's queues, and the count of their jobs.

use std::convert::Infallible;

use dchan::{Job, JobCounts, Node};

use crate::{job::Mail, tally::Tally};

pub(crate) async fn run_worker(
    node: &Node,
    queue: &str,
    slots: u16,
    tally: Tally,
) -> anyhow::Result<()> {
    let handler = move |mail: Job<Mail>| async move {
        tally.record(mail.number);
        Ok::<_, Infallible>(())
    };
    Ok(node.worker::<Mail>(queue).at_once(slots.into()).run(handler).await?)
}

pub(crate) fn unfinished(jobs: &JobCounts) -> u64 {
    (jobs.waiting + jobs.delayed + jobs.running + jobs.failed) as u64
}
