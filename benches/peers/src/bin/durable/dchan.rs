//! Local queues of dchan, and the worker that they share with replicated ones.

use std::{convert::Infallible, sync::Arc};

use async_trait::async_trait;
use dchan::{Job, JobCounts, JobState, Node, Queue};
use tempfile::TempDir;

use crate::{
    job::Mail,
    system::{self, Policy},
    tally::Tally,
};

/// A node that pushes and keeps queues on its disk, and one that works.
pub(crate) struct Home {
    pushing: Node,
    working: Node,
    _dir: TempDir,
}

impl Home {
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let pushing = Node::builder("127.0.0.1:0").data_dir(dir.path()).start().await?;
        let working = join(&pushing).await?;
        Ok(Self { pushing, working, _dir: dir })
    }
}

#[async_trait]
impl system::System for Home {
    async fn queue(&self, name: &str, _: Policy) -> anyhow::Result<Arc<dyn system::Queue>> {
        let queue = self.pushing.local_queue(name).await?;
        Ok(Arc::new(Mails { name: name.into(), queue, working: self.working.clone() }))
    }

    async fn stop(self: Box<Self>) -> anyhow::Result<()> {
        self.working.shutdown().await?;
        Ok(self.pushing.shutdown().await?)
    }
}

struct Mails {
    name: String,
    queue: Queue<Mail>,
    working: Node,
}

#[async_trait]
impl system::Queue for Mails {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        self.queue.push(Mail::new(number, size)).await?;
        Ok(())
    }

    async fn len(&self) -> anyhow::Result<u64> {
        Ok(unfinished(&self.queue.counts()))
    }

    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()> {
        let worker = run_worker(&self.working, &self.name, slots, tally.clone());
        system::run_until_empty(worker, self, &tally).await
    }

    async fn clear(&self) -> anyhow::Result<()> {
        for job in self.queue.jobs(JobState::Waiting, None, self.queue.counts().waiting) {
            anyhow::ensure!(self.queue.discard(job.id), "a waiting job was not discarded");
        }
        Ok(())
    }
}

/// Starts a node in the cluster of a sole founder.
pub(crate) async fn join(founder: &Node) -> anyhow::Result<Node> {
    let founders = [founder.addr().to_string()];
    Ok(Node::builder("127.0.0.1:0").founders(&founders).join().start().await?)
}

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
