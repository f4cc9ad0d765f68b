//! Watches the jobs of a local queue arrive in the replicated queue of its name. The node moves them by itself.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use dchan::{JobId, JobState, QueueError, QueueJob, ReplicatedQueue};
use futures::future::join_all;
use tokio::time::sleep;

use super::App;
use crate::{history::Event, plan::moves::QUEUE};

/// The number of new jobs that are discarded after each look.
const DISCARDED_JOBS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn start(app: &App) {
    if is_watcher(app) {
        app.process.spawn_work("watching the move".into(), watch(app.clone()));
    }
}

/// Waits until the local queue is gone, records the jobs, and deletes their queue.
pub(super) fn conclude(app: &App) {
    if !is_watcher(app) {
        return;
    }

    let app = app.clone();
    app.process.clone().spawn_work("the end of the move".into(), async move {
        while is_moving(&app) {
            sleep(POLL_INTERVAL).await;
        }
        finish(&app).await;
    });
}

async fn finish(app: &App) -> Option<()> {
    let queue = app.expect("opening the moved queue", app.node.jobs(QUEUE).await)?;
    app.expect("listing the moved jobs", list(app, &queue, None).await)?;
    app.expect("deleting the moved queue", queue.delete().await)?;
    Some(())
}

/// Records the jobs that arrive, and discards some. The queue would know a job that moves again by its id, unless that
/// job is gone.
async fn watch(app: App) {
    let mut last = None;
    while is_moving(&app) && app.pause(200).await {
        // Errors are due to faults here, and the next look makes up for them.
        let Ok(queue) = app.node.jobs(QUEUE).await else {
            continue;
        };
        let Ok(mut jobs) = list(&app, &queue, last.as_ref()).await else {
            continue;
        };

        let chosen: Vec<JobId> =
            fastrand::choose_multiple(jobs.iter().map(|job| job.id), DISCARDED_JOBS);
        join_all(chosen.into_iter().map(|job| queue.discard(job))).await;
        last = jobs.pop().or(last);
    }
}

/// Returns and records the waiting jobs that follow `after`.
async fn list(
    app: &App,
    queue: &ReplicatedQueue<u64>,
    after: Option<&QueueJob>,
) -> Result<Vec<QueueJob>, QueueError> {
    let jobs = queue.jobs(JobState::Waiting, after, usize::MAX).await?;
    if !jobs.is_empty() {
        app.world.has_moved_jobs.store(true, Relaxed);
        app.record(Event::Moved(jobs.iter().map(|job| (job.number, job.id)).collect()));
    }
    Ok(jobs)
}

/// The last machine watches, because no fault of a move ends its process.
fn is_watcher(app: &App) -> bool {
    app.plan().mover.is_some() && app.process.id.machine == app.plan().machines.len() - 1
}

fn is_moving(app: &App) -> bool {
    app.world.machines.iter().any(|machine| machine.has_local_queue())
}
