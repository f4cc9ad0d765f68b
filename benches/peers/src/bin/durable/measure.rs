//! What is measured of each system.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    report::Report,
    system::{Name, Queue, System},
    work::Working,
};

/// How long jobs may take to be done. Then some are lost.
const JOBS_TIMEOUT: Duration = Duration::from_secs(120);

/// A system that was started.
pub(crate) struct Running {
    name: Name,
    system: Box<dyn System>,
}

impl Running {
    pub(crate) async fn start(name: Name) -> anyhow::Result<Self> {
        let system = name.start().await.with_context(|| format!("{name} does not start"))?;
        Ok(Self { name, system })
    }

    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.system.stop().await
    }

    /// Measures it once.
    pub(crate) async fn measure(
        &self,
        rep: usize,
        time: Duration,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let name = self.name.to_string();
        let mut most = 0;
        for (tasks, what) in [(1, "push, 1 task"), (64, "push, 64 tasks")] {
            let queue = self.system.queue(&format!("push-{tasks}-{rep}")).await?;
            let start = Instant::now();
            most = push(&queue, tasks, u64::MAX, start + time).await?;
            report.add(what, &name, most as f64 / start.elapsed().as_secs_f64());
            let stored = queue.len().await?;
            anyhow::ensure!(stored == most, "{name} has {stored} of {most} jobs");
        }
        let queue = format!("through-{rep}");
        let rate = timeout(JOBS_TIMEOUT, self.through(&queue, most)).await;
        let rate = rate.with_context(|| format!("{name} has lost jobs"))?;
        report.add("push, worker, done", &name, rate?);
        Ok(())
    }

    /// How many jobs a second are pushed here and done in another process.
    async fn through(&self, name: &str, jobs: u64) -> anyhow::Result<f64> {
        let queue = self.system.queue(name).await?;
        let mut worker = Working::start(self.name, &self.system.address(), name, jobs).await?;
        let start = Instant::now();
        let pushed = push(&queue, 64, jobs, start + JOBS_TIMEOUT);
        tokio::try_join!(pushed, worker.next_line())?;
        while queue.len().await? > 0 {
            sleep(Duration::from_millis(1)).await;
        }
        let rate = jobs as f64 / start.elapsed().as_secs_f64();
        worker.end().await?;
        Ok(rate)
    }
}

/// Pushes up to `most` jobs from so many tasks, each of which waits for its last one. Returns how many.
async fn push(
    queue: &Arc<dyn Queue>,
    tasks: usize,
    most: u64,
    end: Instant,
) -> anyhow::Result<u64> {
    let next = Arc::new(AtomicU64::new(0));
    let mut pushing = JoinSet::new();
    for _ in 0..tasks {
        let (queue, next) = (queue.clone(), next.clone());
        pushing.spawn(async move {
            let mut pushed = 0;
            while Instant::now() < end {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= most {
                    break;
                }
                queue.push(number).await?;
                pushed += 1;
            }
            anyhow::Ok(pushed)
        });
    }
    let mut pushed = 0;
    while let Some(task) = pushing.join_next().await {
        pushed += task??;
    }
    Ok(pushed)
}
