//! The options of `dchan jobs` that only a replicated queue has: showing, cancelling or waiting for a job, limits and
//! subscriptions.
//!
//! The functions reach the queue through `internal::unopened`, a handle that does not create it as opening would.

use anyhow::anyhow;
use dchan::{
    JobEnd, JobId, JobStatus, Namespace, Node, OpenQueueError, QueueError, QueueStatus, internal,
};
use dchan_jobs::internal::ClientError;

use crate::{
    args::{AllOrOne, GivenId, JobsArgs, LimitArgs},
    escape::{Escaped, Quoted},
    exit::{Exit, Failure},
    job_view,
    jobs::complete_id,
    queue_store::QueueStore,
    schedule::change_failure,
    subscriptions,
    wait_report::report_while_waiting,
};

/// The error for an id that the queue does not know.
const UNKNOWN_JOB: &str =
    "no such job, or it has been over for so long that its outcome is forgotten";

/// Does what the arguments ask for, and returns the text to print. Returns `None` if the caller has to handle the
/// arguments, because they have none of these options, or only list a group.
pub(crate) async fn run(node: &Node, args: &JobsArgs) -> Option<Result<String, Failure>> {
    let queue = args.queue.as_ref()?;
    if let Some(pattern) = &args.subscribe {
        return Some(subscriptions::subscribe(node, queue, pattern, args.may_miss).await);
    }

    let needs_replicated_queue = args.group.is_some()
        || args.cancel.is_some()
        || args.run_now.is_some()
        || args.job.is_some()
        || args.wait.is_some()
        || args.unsubscribe.is_some()
        || args.limits.is_set();
    if !needs_replicated_queue {
        return None;
    }

    // The queue must exist. Setting a limit would otherwise create it.
    if let Err(failure) = status_of(node, queue).await {
        return Some(Err(failure));
    }

    if let Some(job) = &args.job {
        return Some(show(node, queue, job, args.json).await);
    }
    if args.group.is_some() {
        return None;
    }
    if let Some(AllOrOne::One(job)) = &args.cancel {
        return Some(cancel(node, queue, job).await);
    }
    if let Some(AllOrOne::One(job)) = &args.run_now {
        return Some(run_now(node, queue, job).await);
    }
    if let Some(job) = args.wait {
        return Some(wait(node, queue, job).await);
    }
    if let Some(pattern) = &args.unsubscribe {
        return Some(subscriptions::unsubscribe(node, queue, pattern).await);
    }
    Some(set_limits(node, queue, &args.limits).await)
}

/// Returns the status of a replicated queue. Fails if there is no such queue.
pub(crate) async fn status_of(node: &Node, queue: &Namespace) -> Result<QueueStatus, Failure> {
    let statuses = replicated_statuses(node).await?;
    if let Some(status) = statuses.into_iter().find(|status| status.name == *queue) {
        return Ok(status);
    }

    let name = Quoted(queue.as_str());
    Err(refusal(&format!(
        "there is no replicated queue {name}: `dchan jobs NAME --replicate` makes one"
    )))
}

/// Returns the status of all replicated queues. It needs no leader if the cluster has never had any.
pub(crate) async fn replicated_statuses(node: &Node) -> Result<Vec<QueueStatus>, Failure> {
    if !internal::has_replicated_queues(node).await.map_err(queue_failure)? {
        return Ok(Vec::new());
    }
    QueueStore::replicated(node).status().await.map_err(queue_failure)
}

async fn show(
    node: &Node,
    queue: &Namespace,
    job: &GivenId,
    as_json: bool,
) -> Result<String, Failure> {
    let job = whole_id(node, queue, job).await?;
    let text = job_view::show(node, queue, job, as_json).await.map_err(queue_failure)?;
    text.ok_or_else(|| refusal(UNKNOWN_JOB))
}

async fn whole_id(node: &Node, queue: &Namespace, job: &GivenId) -> Result<JobId, Failure> {
    match job {
        GivenId::Whole(id) => Ok(*id),
        GivenId::Short(digits) => complete_id(node, queue, digits).await,
    }
}

async fn cancel(node: &Node, queue: &Namespace, job: &GivenId) -> Result<String, Failure> {
    let job = whole_id(node, queue, job).await?;
    match internal::unopened(node, queue).cancel(job).await.map_err(queue_failure)? {
        JobStatus::Cancelled => Ok("cancelled\n".into()),
        JobStatus::Running => Ok("cancelled while running: its worker is told to stop it\n".into()),
        JobStatus::Done => Err(refusal("the job is done already")),
        JobStatus::Expired => Err(refusal("the job has expired already")),
        _ => Err(refusal(UNKNOWN_JOB)),
    }
}

async fn run_now(node: &Node, queue: &Namespace, job: &GivenId) -> Result<String, Failure> {
    let job = whole_id(node, queue, job).await?;
    let was_delayed =
        internal::queue_client(node).run_now(queue, job).await.map_err(client_failure)?;
    if !was_delayed {
        return Err(refusal("no such job, or the job is not delayed, or waits for a batch"));
    }
    Ok("1 job made ready\n".into())
}

/// Waits for the end of a job. Fails unless the job is done.
async fn wait(node: &Node, queue: &Namespace, job: JobId) -> Result<String, Failure> {
    let queue = internal::unopened(node, queue);
    let end =
        report_while_waiting(queue.outcome(job), || "waits for the end of the job".into()).await;

    match end.map_err(queue_failure)? {
        JobEnd::Done => Ok("done\n".into()),
        JobEnd::Failed(reason) => {
            Err(refusal(&format!("the job has failed: {}", Escaped(&reason))))
        }
        JobEnd::Cancelled => Err(refusal("the job was cancelled")),
        JobEnd::Expired => Err(refusal("the job has expired")),
        _ => Err(refusal(UNKNOWN_JOB)),
    }
}

/// Sets the given limits, and describes all that the queue has afterwards.
async fn set_limits(node: &Node, queue: &Namespace, limits: &LimitArgs) -> Result<String, Failure> {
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
    opening.await.map_err(|error| match error {
        OpenQueueError::Limit(_) => Failure::new(Exit::Usage, error),
        error => Failure::new(Exit::Broken, error),
    })?;

    let status = status_of(node, queue).await?;
    if status.limits.is_empty() {
        return Ok("no limits\n".into());
    }
    Ok(format!("limits: {}\n", Escaped(&status.limits)))
}

/// Returns the failure for a request that the queue has answered, but not as the user wanted.
pub(crate) fn refusal(text: &str) -> Failure {
    Failure::new(Exit::Incomplete, anyhow!("{text}"))
}

/// Returns the failure for a queue that could not be asked. The text is escaped, because it may come from another node.
pub(crate) fn queue_failure(error: QueueError) -> Failure {
    Failure::new(Exit::Broken, anyhow!("{}", Escaped(&error.to_string())))
}

/// Returns the failure for a request that the leader has refused, or has not answered.
pub(crate) fn client_failure(error: ClientError) -> Failure {
    change_failure(error.into())
}
