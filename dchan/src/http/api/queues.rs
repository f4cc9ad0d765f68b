//! Pushes, inspects and cancels the jobs of queues, and sets their limits. It also answers the probe of this
//! node's replica.
//!
//! The kind of `Problem` tells the client whether it may repeat a request: after `unavailable` (503) it has had no
//! effect, and after `unconfirmed` (504) it may have had one.

use std::{convert::Infallible, sync::Arc, time::Duration};

use dchan_core::{JobId, Namespace};
use dchan_jobs::{
    JobEnd, JobState, JobStatus, OpenJobs, OpenQueueError, Priority, PushError, PushOutcome,
    QueueStatus, ReplicatedPush, ReplicatedQueue,
    internal::{Client, ClientError, Replicated, check_id, check_key},
};
use hyper::{HeaderMap, Method, StatusCode};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::{Backend, IDEMPOTENCY_KEY, JsonBody, Params, Problem, json};
use crate::{
    http::answers::Answer,
    parse::{backoff, delay, duration, job_id, positive, rate, timestamp},
};

/// How long an idempotency key stays taken after its job is over, unless the request has `remember`.
const REMEMBER_KEYS: Duration = Duration::from_hours(24);
/// The context of the hash that derives a job's id from an idempotency key. All nodes and releases must agree on it.
const KEY_CONTEXT: &str = "dchan 2026-12-27 job id of an idempotency key";

/// How long a probe waits for the leader, and how long its answer is used again.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);

/// The last result of [`why_replica_lags`], and its time. Anyone may send a probe, which is a request for
/// `/ready/replica`, without a token. So all probes share one request to the leader.
#[derive(Debug, Default)]
pub(crate) struct ReplicaProbe(tokio::sync::Mutex<Option<(Instant, Option<String>)>>);

/// Returns why this node's replica has not caught up, or `None` if it has or if the node needs no replica.
pub(super) async fn why_replica_lags(backend: &Backend) -> Option<String> {
    let Some(queues) = backend.replicated.upgrade() else {
        return Some("the node has stopped".into());
    };
    if queues.is_reading() {
        return Some("it is reading its directory".into());
    }

    // The lock is held while the leader is asked, so that concurrent probes wait for the same answer.
    let mut last = backend.replica_probe.0.lock().await;
    if let Some((answered, reason)) = &*last
        && answered.elapsed() < PROBE_TIMEOUT
    {
        return reason.clone();
    }

    let client = queues.client();
    let reason = match timeout(PROBE_TIMEOUT, client.why_replica_lags()).await {
        Ok(Ok(reason)) => reason,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("no leader of the replicated queues has answered".into()),
    };
    *last = Some((Instant::now(), reason.clone()));
    reason
}

/// Counts the jobs of a queue. Only a leader answers, so an autoscaler never takes an outage for an empty queue.
pub(super) async fn counts(
    backend: &Backend,
    name: &Namespace,
    params: Params,
) -> Result<Answer, Problem> {
    params.finish()?;

    let queues = queues(backend)?;
    let status = check_exists(queues.client(), name).await?;
    let jobs = status.jobs;
    let body = json!({
        "name": name.as_str(),
        "waiting": jobs.waiting,
        "delayed": jobs.delayed,
        "running": jobs.running,
        "sought": status.sought,
        "failed": jobs.failed,
        "due": jobs.waiting.saturating_add(jobs.running),
        "paused": status.is_paused,
        "at_most": status.at_most,
    });
    Ok(json(StatusCode::OK, &body))
}

/// Pushes a job, which creates its queue if necessary.
pub(super) async fn push(
    backend: &Backend,
    name: Namespace,
    mut params: Params,
    headers: &HeaderMap,
    job: JsonBody,
) -> Result<Answer, Problem> {
    let mut key_id = id_of_key(&name, headers)?;
    let queues = queues(backend)?;

    let queue = ReplicatedQueue::new(name, backend.node.clone(), queues);
    let mut push = queue.push(job);
    if let Some(batch) = params.take("batch", set_id)? {
        push = push.batch(batch);
    }
    if let Some(batch) = params.take("after-batch", set_id)? {
        push = push.after_batch(batch);
        // A follow-up takes no id. It needs none to be safe to repeat, because a batch has only one.
        key_id = None;
    }
    if params.flag("even-if-incomplete")? {
        push = push.even_if_incomplete();
    }
    if let Some(ChosenId { id, remember }) = take_id(&mut params, key_id)? {
        push = push.id(id);
        if let Some(time) = remember {
            push = push.remember(time);
        }
    }

    let outcome = with_options(push, params)?.await?;
    Ok(push_answer(outcome))
}

/// Returns the response to a push. Its status tells whether a job was added.
pub(super) fn push_answer(outcome: PushOutcome) -> Answer {
    let is_added = matches!(outcome, PushOutcome::Added(_));
    let mut body = json!({"id": outcome.id().to_string(), "added": is_added});
    if matches!(outcome, PushOutcome::Known { state: Some(JobState::Failed), .. }) {
        body["warning"] =
            "the job with this id has failed, so nothing runs until it is retried or discarded"
                .into();
    }

    let status = if is_added { StatusCode::CREATED } else { StatusCode::OK };
    json(status, &body)
}

/// Derives the id of a job from the request's `Idempotency-Key`, if it has one. A repeated request then has the same id
/// on every node, and the queue adds its job only once.
pub(super) fn id_of_key(queue: &Namespace, headers: &HeaderMap) -> Result<Option<JobId>, Problem> {
    let mut keys = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(key) = keys.next() else {
        return Ok(None);
    };
    if key.is_empty() || keys.next().is_some() {
        return Err(Problem::invalid("expected one `Idempotency-Key` that is not empty"));
    }
    check_key("`Idempotency-Key`", &String::from_utf8_lossy(key.as_bytes()))
        .map_err(Problem::invalid)?;

    // A header cannot contain a newline, so different pairs of a key and a queue give different bytes.
    let material = [key.as_bytes(), b"\n", queue.as_str().as_bytes()].concat();
    let mut id = [0; 16];
    id.copy_from_slice(&blake3::derive_key(KEY_CONTEXT, &material)[..16]);
    Ok(Some(JobId(u128::from_be_bytes(id))))
}

/// The id that a request has chosen for its job.
pub(super) struct ChosenId {
    pub(super) id: JobId,
    /// How long the id stays taken after its job is over. `None` leaves that to the queue.
    pub(super) remember: Option<Duration>,
}

/// Takes the parameters `id` and `remember`. `key_id` is the id that was derived from an `Idempotency-Key`.
pub(super) fn take_id(
    params: &mut Params,
    key_id: Option<JobId>,
) -> Result<Option<ChosenId>, Problem> {
    let given_id = params.take("id", set_id)?;
    let remember = params.take("remember", delay)?;

    match (given_id, key_id, remember) {
        (Some(_), Some(_), _) => {
            Err(Problem::invalid("expected `id` or `Idempotency-Key`, not both"))
        }
        (Some(id), None, _) => Ok(Some(ChosenId { id, remember })),
        (None, Some(id), _) => {
            Ok(Some(ChosenId { id, remember: remember.or(Some(REMEMBER_KEYS)) }))
        }
        (None, None, Some(_)) => Err(Problem::invalid(
            "`remember` needs `id` or `Idempotency-Key`, and no `after-batch`",
        )),
        (None, None, None) => Ok(None),
    }
}

/// Applies all remaining parameters of a push, and fails if one is unknown.
fn with_options(
    mut push: ReplicatedPush<JsonBody>,
    mut params: Params,
) -> Result<ReplicatedPush<JsonBody>, Problem> {
    push = push.headers(params.headers()?);

    let after = params.take("after", delay)?;
    // In a query, the `+` of an offset stands for a space unless it is encoded.
    let at = params
        .take("at", |text| timestamp(text).map_err(|why| format!("{why}. Write + as %2B")))?;
    if at.is_some() && after.is_some() {
        return Err(Problem::invalid("expected `at` or `after`, not both"));
    }

    if let Some(time) = at {
        push = push.at(time);
    }
    if let Some(attempts) = params.take("attempts", positive)? {
        push = push.attempts(attempts);
    }
    if let Some(delays) = params.take("retry-after", backoff)? {
        push = push.retry_after(delays);
    }
    if let Some(time) = after {
        push = push.after(time);
    }
    if let Some(time) = params.take("expires-after", duration)? {
        push = push.expires_after(time);
    }
    if let Some(priority) = params.take("priority", parse_priority)? {
        push = push.priority(priority);
    }
    if let Some(group) = params.take("group", any_text)? {
        push = push.group(group);
    }
    if let Some(key) = params.take("unique", set_key)? {
        push = push.unique(key);
    }
    if params.flag("replace")? {
        push = push.replace();
    }
    if params.flag("until-begun")? {
        push = push.until_begun();
    }
    params.finish()?;

    Ok(push)
}

/// Parses an id, and refuses the one that programs write for a value that was never set.
fn set_id(text: &str) -> Result<JobId, String> {
    let id = job_id(text)?;
    check_id("it", id)?;
    Ok(id)
}

/// Like [`set_id`], for a unique key.
fn set_key(text: &str) -> Result<String, String> {
    check_key("it", text)?;
    Ok(text.into())
}

/// The parser of a parameter that may have any value.
pub(super) fn any_text(text: &str) -> Result<String, Infallible> {
    Ok(text.to_owned())
}

pub(super) fn parse_priority(text: &str) -> Result<Priority, &'static str> {
    Priority::ALL
        .into_iter()
        .find(|priority| priority.to_string() == text)
        .ok_or("expected high, normal or low")
}

/// Changes those limits of a queue that the request names, and answers with all its limits in words.
pub(super) async fn set_limits(
    backend: &Backend,
    name: &Namespace,
    mut params: Params,
) -> Result<Answer, Problem> {
    let queues = queues(backend)?;

    // Limits are set by opening the queue with them. No job is pushed, so the type of the jobs does not matter.
    let mut open = OpenJobs::<()>::new(backend.node.clone(), queues.clone(), name.as_str());
    if params.flag("clear")? {
        open = open.clear_limits();
    }
    if let Some(jobs) = params.take("at-once", positive)? {
        open = open.at_once(jobs);
    }
    if let Some(jobs) = params.take("at-once-per-group", positive)? {
        open = open.at_once_per_group(jobs);
    }
    if let Some((jobs, per)) = params.take("rate", rate)? {
        open = open.rate(jobs, per);
    }
    if let Some((jobs, per)) = params.take("rate-per-group", rate)? {
        open = open.rate_per_group(jobs, per);
    }
    params.finish()?;

    open.await.map_err(|error| match error {
        OpenQueueError::Limit(_) => Problem::invalid(error),
        OpenQueueError::NoQuorum(_) => Problem::unavailable(error),
        _ => Problem::refused(error),
    })?;

    let status = queues.client().status(name).await?;
    let limits = status.map(|status| status.limits).unwrap_or_default();
    Ok(json(StatusCode::OK, &json!({"limits": limits})))
}

/// Returns the state of a job, after cancelling it if the method is `DELETE`.
pub(super) async fn job(
    backend: &Backend,
    queue: &Namespace,
    id: &str,
    params: Params,
    method: &Method,
) -> Result<Answer, Problem> {
    params.finish()?;
    let id = job_id(id).map_err(|why| Problem::invalid(format!("the id of the job: {why}")))?;

    let queues = queues(backend)?;
    let client = queues.client();
    let status = if !client.is_in_use().await? {
        // A cluster that has never had a queue has no leader to ask.
        JobStatus::Unknown
    } else if method == Method::DELETE {
        client.cancel(queue, id).await?
    } else {
        client.job_status(queue, id).await?
    };

    let state = match status {
        JobStatus::Waiting => "waiting",
        JobStatus::Delayed => "delayed",
        JobStatus::Running => "running",
        JobStatus::Failed => "failed",
        JobStatus::Done => "done",
        JobStatus::Cancelled => "cancelled",
        JobStatus::Expired => "expired",
        _unknown => {
            let detail =
                "no such job, or it has been over for so long that its outcome is forgotten";
            return Err(Problem::new(StatusCode::NOT_FOUND, detail));
        }
    };

    let mut job = json!({"id": id.to_string(), "state": state});
    if status == JobStatus::Failed
        && let Some(JobEnd::Failed(reason)) = client.end_of(queue, id).await?
    {
        job["reason"] = reason.into();
    }
    Ok(json(StatusCode::OK, &job))
}

/// Returns the state of a queue, or fails with the status 404 if there is none.
pub(super) async fn check_exists(
    client: &Client,
    queue: &Namespace,
) -> Result<QueueStatus, Problem> {
    if client.is_in_use().await?
        && let Some(status) = client.status(queue).await?
    {
        return Ok(status);
    }
    Err(Problem::new(StatusCode::NOT_FOUND, "there is no such queue"))
}

/// Returns the queues of the node, or fails with the status 503 if the node has stopped.
pub(super) fn queues(backend: &Backend) -> Result<Arc<Replicated>, Problem> {
    backend
        .replicated
        .upgrade()
        .ok_or_else(|| Problem::unavailable("the node has stopped"))
}

impl From<PushError<JsonBody>> for Problem {
    fn from(error: PushError<JsonBody>) -> Self {
        match error {
            PushError::Unconfirmed { .. } => Self::unconfirmed(error),
            PushError::NoQuorum { .. } | PushError::Disk { .. } | PushError::Full { .. } => {
                Self::unavailable(error)
            }
            PushError::TooLarge { .. } => Self::new(StatusCode::PAYLOAD_TOO_LARGE, error),
            _ => Self::refused(error),
        }
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Unconfirmed(_) => Self::unconfirmed(error),
            ClientError::NoQuorum(_) | ClientError::Full(_) | ClientError::AtBound(_) => {
                Self::unavailable(error)
            }
            ClientError::Unable(_)
            | ClientError::TooLarge { .. }
            | ClientError::Refused(_)
            | ClientError::MixedDelays
            | ClientError::Skipped => Self::refused(error),
        }
    }
}
