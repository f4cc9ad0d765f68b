//! Changes the jobs or the settings of a queue, and creates or deletes one. Each function returns the text to print.

use dchan::{Namespace, Node, OpenQueueError, QueueChange, QueueError, QueueStatus, internal};
use dchan_core::internal::counted;
use dchan_jobs::internal::{Change, Condition, Selection};
use tracing::warn;

use super::{STOPPED_EARLY, action, count_jobs, no_such_queue, status_of};
use crate::{
    args::{JobsArgs, LimitArgs},
    errors::{change_failure, queue_failure, refusal},
    escape::Escaped,
    exit::{Exit, Failure},
    log::TARGET,
    stop::Stop,
};

/// Changes the jobs of a selection. It obeys `stop` by itself.
pub(super) async fn many(
    node: &Node,
    args: &JobsArgs,
    selection: Selection,
    change: Change,
    stop: &Stop,
) -> Result<String, Failure> {
    let finding = status_of(node, &selection.queue);
    let queue = stop.interrupt(finding, "stopped before it has changed a job").await??;
    let client = internal::queue_client(node);

    if !args.needs_scan() {
        if change == Change::Cancel
            && let Some(group) = &args.group
        {
            action::cancel_group(client, &queue.name, group, stop).await?;
            return Ok(String::new());
        }

        // A scan would wait for the jobs that a new leader seeks, whereas a plain discard spares them and goes on.
        let affected = selection.clone().and(Condition::Allows(change));
        if queue.sought > 0
            && affected.needs_running_jobs_known()
            && let Some(discard) = args.queue_change()
        {
            return stop.interrupt(apply(node, &queue, discard), STOPPED_EARLY).await?;
        }
    }

    action::run(client, selection, change, stop).await?;
    Ok(String::new())
}

/// Makes a change that needs no scan. Fails if it is for one job, and does not find it.
pub(super) async fn apply(
    node: &Node,
    queue: &QueueStatus,
    change: QueueChange,
) -> Result<String, Failure> {
    let running = queue.jobs.running as u64;
    if matches!(change, QueueChange::DiscardAll(None)) && running > 0 {
        warn!(target: TARGET, "the discard spares {}", counted(running, "running job"));
    }

    let answer = internal::queue_client(node).change(&queue.name, change.clone()).await;
    let changed = match answer.map_err(QueueError::from) {
        Ok(Some(changed)) => changed,
        Ok(None) => return Err(no_such_queue(&queue.name)),
        // A queue that is being restored refuses a change before it has made any part of it.
        Err(error) if queue.restore.is_some() => return Err(change_failure(error)),
        Err(error) => return Err(queue_failure(error)),
    };

    match change {
        QueueChange::Retry(Some(_)) if changed == 0 => {
            Err(refusal("no such job, or the job is running or waits for a batch"))
        }
        QueueChange::Discard(Some(_)) if changed == 0 => {
            Err(refusal("no such job, or the job is running"))
        }
        QueueChange::Retry(_) => Ok(format!("{} requeued\n", count_jobs(changed))),
        QueueChange::Pause => Ok("paused\n".into()),
        QueueChange::Resume => Ok("resumed\n".into()),
        _ => Ok(format!("{} discarded\n", count_jobs(changed))),
    }
}

/// Sets the given limits, and describes all that the queue has afterwards.
pub(super) async fn set_limits(
    node: &Node,
    queue: &Namespace,
    limits: &LimitArgs,
) -> Result<String, Failure> {
    // Limits are settings that a queue gets when it is opened. No job is pushed, so the type of the jobs does not matter.
    let mut opening = node.jobs::<()>(queue.as_str());
    if limits.clear_limits {
        opening = opening.clear_limits();
    }
    if let Some(jobs) = limits.at_once {
        opening = opening.at_once(jobs);
    }
    if let Some(jobs) = limits.at_once_per_group {
        opening = opening.at_once_per_group(jobs);
    }
    if let Some((jobs, period)) = limits.rate {
        opening = opening.rate(jobs, period);
    }
    if let Some((jobs, period)) = limits.rate_per_group {
        opening = opening.rate_per_group(jobs, period);
    }
    if let Some(bound) = limits.at_most {
        opening = opening.at_most(bound.0);
    }
    if let Some(attempts) = limits.attempts {
        opening = opening.attempts(attempts);
    }
    opening.await.map_err(|error| match error {
        OpenQueueError::Limit(_) => Failure::new(Exit::Usage, error),
        error => Failure::new(Exit::Broken, error),
    })?;

    let status = status_of(node, queue).await?;
    let mut text = match status.limits.as_str() {
        "" => "no limits\n".into(),
        described => format!("limits: {}\n", Escaped(described)),
    };
    if limits.attempts.is_some() {
        text += &format!("attempts: {}\n", status.attempts);
    }
    Ok(text)
}

/// Creates a queue, unless it exists.
pub(super) async fn create(node: &Node, queue: &Namespace) -> Result<String, Failure> {
    // No job is pushed, so the type of the jobs does not matter.
    match node.jobs::<()>(queue.as_str()).await {
        Ok(_) => Ok("the queue exists\n".into()),
        Err(error) => Err(Failure::new(Exit::Broken, error)),
    }
}

/// Deletes a queue, and names the follow-ups that wait for its jobs.
pub(super) async fn delete(node: &Node, queue: &Namespace) -> Result<String, Failure> {
    let client = internal::queue_client(node);

    // A failed search does not prevent the deletion.
    let follow_ups = action::follow_ups_of_queue(client, queue).await.unwrap_or_else(|error| {
        warn!(target: TARGET, "it is unknown whether a follow-up waits for these jobs: {error}");
        Vec::new()
    });

    let discarded = client.delete(queue).await.map_err(|error| queue_failure(error.into()))?;
    action::warn_of_follow_ups(&follow_ups);
    Ok(format!("queue deleted, {} discarded\n", count_jobs(discarded)))
}
