//! Pushes, inspects and cancels the jobs of replicated queues.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use dchan_core::{JobId, Namespace};
use dchan_jobs::{
    JobEnd, JobStatus, OpenJobs, OpenQueueError, Priority, PushError, PushOutcome, ReplicatedPush,
    ReplicatedQueue,
    internal::{
        Client, ClientError, LocalQueues, Replicated, delay_until, inherit_pause, push_warnings,
    },
};
use hyper::{HeaderMap, Method, StatusCode};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use super::{Backend, IDEMPOTENCY_KEY, JsonBody, Params, Problem, json};
use crate::{
    http::answers::Answer,
    parse::{backoff, delay, duration, job_id, positive, rate, timestamp},
};

/// How long an idempotency key stays taken after its job is over, unless the request has `remember`.
const REMEMBER_KEYS: Duration = Duration::from_secs(24 * 3600);
/// The context of the hash that derives a job's id from an idempotency key. All nodes and releases must agree on it.
const KEY_CONTEXT: &str = "dchan 2026-12-27 job id of an idempotency key";
/// How long a queue is assumed to exist after a check. It may be deleted at any time.
const KNOWN_QUEUE_TTL: Duration = Duration::from_secs(1);

/// How long a probe waits for the leader, and how long its answer is used again.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);

/// The queues of the node, held for the time of one request.
pub(super) struct Queues {
    pub(super) replicated: Arc<Replicated>,
    /// No request pushes to these. A new replicated queue inherits their pause, and an opened one their jobs.
    local: Arc<dyn LocalQueues>,
}

impl Queues {
    /// Returns `None` if the node has stopped.
    fn of(backend: &Backend) -> Option<Self> {
        Some(Self {
            replicated: backend.replicated.upgrade()?,
            local: backend.local_queues.upgrade()?,
        })
    }
}

/// A cache of the queues that were checked recently. A push to any other name may create its queue.
#[derive(Debug, Default)]
pub(crate) struct KnownQueues(Mutex<Option<(Instant, BTreeSet<Namespace>)>>);

impl KnownQueues {
    fn with<T>(&self, access: impl FnOnce(&mut BTreeSet<Namespace>) -> T) -> T {
        let mut known = self.0.lock();
        known.take_if(|(since, _)| since.elapsed() >= KNOWN_QUEUE_TTL);
        access(&mut known.get_or_insert_with(|| (Instant::now(), BTreeSet::new())).1)
    }
}

/// The last answer about this node's replica, and its time. Probes need no token, so they share one question.
#[derive(Debug, Default)]
pub(crate) struct ReplicaProbe(tokio::sync::Mutex<Option<(Instant, Option<String>)>>);

pub(super) async fn why_replica_lags(backend: &Backend) -> Option<String> {
    let Some(queues) = Queues::of(backend) else {
        return Some("the node has stopped".into());
    };
    if queues.replicated.is_reading() {
        return Some("it is reading its directory".into());
    }
    let mut last = backend.replica_probe.0.lock().await;
    if let Some((_, reason)) = last.as_ref().filter(|(at, _)| at.elapsed() < PROBE_TIMEOUT) {
        return reason.clone();
    }
    let reason =
        match tokio::time::timeout(PROBE_TIMEOUT, queues.replicated.client().why_replica_lags())
            .await
        {
            Ok(answer) => answer.unwrap_or_else(|error| Some(error.to_string())),
            Err(_) => Some("no leader of the replicated queues has answered".into()),
        };
    *last = Some((Instant::now(), reason.clone()));
    reason
}

pub(super) async fn push(
    backend: &Backend,
    name: Namespace,
    mut params: Params,
    headers: &HeaderMap,
    job: JsonBody,
) -> Result<Answer, Problem> {
    let keyed = id_of_key(&name, headers)?;
    let queues = queues(backend)?;
    let queue = ReplicatedQueue::new(name.clone(), backend.node.clone(), queues.replicated.clone());
    let (push, warnings) = with_options(with_id(queue.push(job), &mut params, keyed)?, params)?;
    if !backend.known_queues.with(|names| names.contains(&name)) {
        inherit_pause(queues.replicated.client(), &*queues.local, &name).await?;
        backend.known_queues.with(|names| names.insert(name));
    }
    Ok(pushed(push.await?, &warnings))
}

pub(super) fn pushed(outcome: PushOutcome, warnings: &[&str]) -> Answer {
    let is_added = matches!(outcome, PushOutcome::Added(_));
    let mut body = json!({"id": outcome.id().to_string(), "added": is_added});
    if !warnings.is_empty() {
        body["warning"] = warnings.join("; ").into();
    }
    json(if is_added { StatusCode::CREATED } else { StatusCode::OK }, &body)
}

fn id_of_key(queue: &Namespace, headers: &HeaderMap) -> Result<Option<JobId>, Problem> {
    let mut keys = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(key) = keys.next() else {
        return Ok(None);
    };
    if key.is_empty() || keys.next().is_some() {
        return Err(Problem::invalid("expected one `Idempotency-Key` that is not empty"));
    }
    // No key has a newline.
    let material = [key.as_bytes(), b"\n", queue.as_str().as_bytes()].concat();
    let mut id = [0; 16];
    id.copy_from_slice(&blake3::derive_key(KEY_CONTEXT, &material)[..16]);
    Ok(Some(JobId(u128::from_be_bytes(id))))
}

fn with_id(
    push: ReplicatedPush<JsonBody>,
    params: &mut Params,
    keyed: Option<JobId>,
) -> Result<ReplicatedPush<JsonBody>, Problem> {
    match (params.take("id", job_id)?, keyed, params.take("remember", delay)?) {
        (Some(_), Some(_), _) => {
            Err(Problem::invalid("expected `id` or `Idempotency-Key`, not both"))
        }
        (Some(id), None, time) => Ok(push.id(id).remember(time.unwrap_or_default())),
        (None, Some(id), time) => Ok(push.id(id).remember(time.unwrap_or(REMEMBER_KEYS))),
        (None, None, Some(_)) => {
            Err(Problem::invalid("`remember` needs `id` or `Idempotency-Key`"))
        }
        (None, None, None) => Ok(push),
    }
}

/// Also returns what is doubtful about the options.
fn with_options(
    push: ReplicatedPush<JsonBody>,
    mut params: Params,
) -> Result<(ReplicatedPush<JsonBody>, Vec<&'static str>), Problem> {
    let text = |text: &str| Ok::<_, Infallible>(text.to_owned());
    let push = push.headers(params.headers()?);
    let after = params.take("after", delay)?;
    let expiry = params.take("expires-after", duration)?;
    let unique = params.take("unique", text)?;
    let at = params
        .take("at", |text| timestamp(text).map_err(|why| format!("{why}. Write + as %2B")))?;
    if at.is_some() && after.is_some() {
        return Err(Problem::invalid("expected `at` or `after`, not both"));
    }
    let due_in = after.or(at.map(delay_until)).unwrap_or_default();
    let warnings = push_warnings(unique.as_deref(), due_in, expiry).collect();
    let push = at.into_iter().fold(push, ReplicatedPush::at);
    let push = params
        .take("attempts", positive)?
        .into_iter()
        .fold(push, ReplicatedPush::attempts);
    let push = params
        .take("retry-after", backoff)?
        .into_iter()
        .fold(push, ReplicatedPush::retry_after);
    let push = after.into_iter().fold(push, ReplicatedPush::after);
    let push = expiry.into_iter().fold(push, ReplicatedPush::expires_after);
    let push = params
        .take("priority", priority)?
        .into_iter()
        .fold(push, ReplicatedPush::priority);
    let push = params.take("group", text)?.into_iter().fold(push, ReplicatedPush::group);
    let push = unique.into_iter().fold(push, ReplicatedPush::unique);
    let push = if params.flag("replace")? { push.replace() } else { push };
    params.finish().map(|()| (push, warnings))
}

fn priority(text: &str) -> Result<Priority, &'static str> {
    Priority::ALL
        .into_iter()
        .find(|it| it.to_string() == text)
        .ok_or("expected high, normal or low")
}

/// Changes the limits of a queue that are given, and returns all of them in words.
pub(super) async fn limit(
    backend: &Backend,
    name: &Namespace,
    mut params: Params,
) -> Result<Answer, Problem> {
    let queues = queues(backend)?;
    let open = OpenJobs::<()>::new(
        backend.node.clone(),
        queues.replicated.clone(),
        queues.local.clone(),
        name.as_str(),
    );
    let open = if params.flag("clear")? {
        open.clear_limits()
    } else {
        open
    };
    let open = params.take("at-once", positive)?.into_iter().fold(open, OpenJobs::at_once);
    let open = params
        .take("at-once-per-group", positive)?
        .into_iter()
        .fold(open, OpenJobs::at_once_per_group);
    let open = params
        .take("rate", rate)?
        .into_iter()
        .fold(open, |it, (jobs, per)| it.rate(jobs, per));
    let open = params
        .take("rate-per-group", rate)?
        .into_iter()
        .fold(open, |it, (jobs, per)| it.rate_per_group(jobs, per));
    params.finish()?;
    open.await.map_err(|error| match error {
        OpenQueueError::Limit(_) => Problem::invalid(error),
        OpenQueueError::NoQuorum(_) => Problem::unavailable(error),
        _ => Problem::refused(error),
    })?;
    let limits = queues.replicated.client().status(name).await?.map(|status| status.limits);
    Ok(json(StatusCode::OK, &json!({"limits": limits.unwrap_or_default()})))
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
    let client = queues.replicated.client();
    let status = match client.is_in_use().await? {
        false => JobStatus::Unknown,
        true if method == Method::DELETE => client.cancel(queue, id).await?,
        true => client.job_status(queue, id).await?,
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

pub(super) async fn check_exists(client: &Client, queue: &Namespace) -> Result<(), Problem> {
    if !client.is_in_use().await? || client.status(queue).await?.is_none() {
        return Err(Problem::new(StatusCode::NOT_FOUND, "there is no such replicated queue"));
    }
    Ok(())
}

pub(super) fn queues(backend: &Backend) -> Result<Queues, Problem> {
    Queues::of(backend).ok_or_else(|| Problem::unavailable("the node has stopped"))
}

impl From<PushError<JsonBody>> for Problem {
    fn from(error: PushError<JsonBody>) -> Self {
        match error {
            PushError::Unconfirmed { .. } => Self::unconfirmed(error),
            PushError::NoQuorum { .. }
            | PushError::NoKeeper { .. }
            | PushError::Disk { .. }
            | PushError::Full { .. } => Self::unavailable(error),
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
            ClientError::Unable(_) | ClientError::TooLarge { .. } | ClientError::Refused(_) => {
                Self::refused(error)
            }
        }
    }
}
