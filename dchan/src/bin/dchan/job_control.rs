//! The options of `dchan jobs` that only a replicated queue has: changing a group, showing, cancelling or waiting for a job,
//! and limits.

use anyhow::anyhow;
use dchan::{
    JobEnd, JobId, JobStatus, Namespace, Node, OpenQueueError, QueueError, QueueStatus, internal,
};

use crate::{
    args::{Cancelled, JobsArgs, LimitArgs},
    escape::{Escaped, Quoted},
    exit::{Exit, Failure},
    job_view,
    jobs::count_jobs,
    queue_store::QueueStore,
    wait_report::report_while_waiting,
};

/// Does what the arguments ask for, and returns the text to print. `None` if they have none of these options.
pub(crate) async fn run(node: &Node, args: &JobsArgs) -> Option<Result<String, Failure>> {
    let queue = args.queue.as_ref()?;
    if args.group.is_none()
        && args.cancel.is_none()
        && args.job.or(args.wait).is_none()
        && !args.limits.is_set()
    {
        return None;
    }
    if let Err(failure) = limits_of(node, queue).await {
        return Some(Err(failure));
    }
    if let Some(job) = args.job {
        let shown = job_view::show(node, queue, job, args.json).await.map_err(broken);
        return Some(shown.and_then(|text| text.ok_or_else(|| refusal(UNKNOWN))));
    }
    if let Some(group) = &args.group {
        let group = internal::unopened(node, queue).group(group);
        let (changed, done) = match (args.cancel, args.retry) {
            (Some(_), _) => (group.cancel().await, "cancelled"),
            (_, Some(_)) => (group.retry_failed().await, "requeued"),
            _ => return None,
        };
        return Some(changed.map(|jobs| format!("{} {done}\n", count_jobs(jobs))).map_err(broken));
    }
    Some(match (args.cancel, args.wait) {
        (Some(Cancelled::One(job)), _) => cancel(node, queue, job).await,
        (_, Some(job)) => wait(node, queue, job).await,
        _ => limit(node, queue, &args.limits).await,
    })
}

/// Returns the limits of a replicated queue in words. Fails if there is no such queue.
async fn limits_of(node: &Node, queue: &Namespace) -> Result<String, Failure> {
    if let Some(status) = replicated_queues(node).await?.into_iter().find(|it| it.name == *queue) {
        return Ok(status.limits);
    }
    let name = Quoted(queue.as_str());
    Err(refusal(&format!(
        "there is no replicated queue {name}: `dchan jobs NAME --replicate` makes one"
    )))
}

/// Returns the status of all replicated queues. It needs no leader if the cluster has never had any.
pub(crate) async fn replicated_queues(node: &Node) -> Result<Vec<QueueStatus>, Failure> {
    if !internal::has_replicated_queues(node).await.map_err(broken)? {
        return Ok(Vec::new());
    }
    QueueStore::replicated(node).status().await.map_err(broken)
}

async fn cancel(node: &Node, queue: &Namespace, job: JobId) -> Result<String, Failure> {
    match internal::unopened(node, queue).cancel(job).await.map_err(broken)? {
        JobStatus::Cancelled => Ok("cancelled\n".into()),
        JobStatus::Running => Ok("cancelled while running: its worker is told to stop it\n".into()),
        JobStatus::Done => Err(refusal("the job is done already")),
        JobStatus::Expired => Err(refusal("the job has expired already")),
        _ => Err(refusal(UNKNOWN)),
    }
}

const UNKNOWN: &str = "no such job, or it has been over for so long that its outcome is forgotten";

async fn wait(node: &Node, queue: &Namespace, job: JobId) -> Result<String, Failure> {
    let waiting = || "waits for the end of the job".into();
    match report_while_waiting(internal::unopened(node, queue).outcome(job), waiting)
        .await
        .map_err(broken)?
    {
        JobEnd::Done => Ok("done\n".into()),
        JobEnd::Failed(reason) => {
            Err(refusal(&format!("the job has failed: {}", Escaped(&reason))))
        }
        JobEnd::Cancelled => Err(refusal("the job was cancelled")),
        JobEnd::Expired => Err(refusal("the job has expired")),
        _ => Err(refusal(UNKNOWN)),
    }
}

async fn limit(node: &Node, queue: &Namespace, limits: &LimitArgs) -> Result<String, Failure> {
    let opening = node.jobs::<()>(queue.as_str());
    let opening = if limits.clear_limits {
        opening.clear_limits()
    } else {
        opening
    };
    let opening = limits.at_once.into_iter().fold(opening, |it, jobs| it.at_once(jobs));
    let opening = limits
        .at_once_per_group
        .into_iter()
        .fold(opening, |it, jobs| it.at_once_per_group(jobs));
    let opening = limits.rate.into_iter().fold(opening, |it, (jobs, per)| it.rate(jobs, per));
    let opening = limits
        .rate_per_group
        .into_iter()
        .fold(opening, |it, (jobs, per)| it.rate_per_group(jobs, per));
    let opening = limits.at_most.into_iter().fold(opening, |it, bound| it.at_most(bound.0));
    opening.await.map_err(|error| match error {
        OpenQueueError::Limit(_) => Failure::new(Exit::Usage, error),
        error => Failure::new(Exit::Broken, error),
    })?;
    Ok(match &*limits_of(node, queue).await? {
        "" => "no limits\n".into(),
        limits => format!("limits: {}\n", Escaped(limits)),
    })
}

fn refusal(text: &str) -> Failure {
    Failure::new(Exit::NotAllTaken, anyhow!("{text}"))
}

pub(crate) fn broken(error: QueueError) -> Failure {
    Failure::new(Exit::Broken, anyhow!("{}", Escaped(&error.to_string())))
}
