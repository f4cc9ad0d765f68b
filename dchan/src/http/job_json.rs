//! Listed jobs and batches as JSON. Fields are never renamed or removed, as programs read them.

use dchan_core::{JobId, Node};
use dchan_jobs::{
    BatchCounts, JobState, QueueJob,
    internal::{JobView, WorkerSearch},
};
use serde_json::{Value, json};

pub(super) fn describe(job: &QueueJob) -> Value {
    json!({
        "id": job.id.to_string(),
        "state": name_of(job.state),
        "attempts": job.attempts,
        "pushed_at": jiff::Timestamp::try_from(job.pushed_at).ok().map(|time| time.to_string()),
        "due_in": job.due_in.as_secs_f64(),
        "expires_in": job.expires_in.map(|time| time.as_secs_f64()),
        "priority": job.priority.to_string(),
        "group": job.group,
        "unique": job.unique,
        "reason": job.reason,
        "topic": job.topic,
        "batch": job.batch.map(|id| id.to_string()),
        "after_batch": job.after_batch.map(|id| id.to_string()),
    })
}

/// Describes jobs of one queue for the page, the running ones with the addresses of their workers.
pub(super) async fn describe_views(node: &Node, views: &[JobView]) -> Vec<Value> {
    let loans: Vec<_> = views.iter().filter_map(JobView::loan).collect();
    let workers = WorkerSearch::new(node).find(&loans).await;

    let mut jobs = Vec::new();
    for view in views {
        let mut job = describe_view(view);
        job["worker"] = workers.get(&view.job.id).map(|worker| worker.addr.as_str()).into();
        jobs.push(job);
    }
    jobs
}

/// Describes a job as the API does, and adds the fields that only the page shows.
pub(super) fn describe_view(view: &JobView) -> Value {
    let mut job = describe(&view.job);
    job["number"] = view.job.number.to_string().into();
    job["cause"] = json!(view.job.cause);
    job["max_attempts"] = view.max_attempts.into();
    job["runtime"] = view.runtime.map(|time| time.as_secs_f64()).into();
    job["failed_ago"] = view.failed_ago.map(|time| time.as_secs_f64()).into();
    job["excerpt"] = view.excerpt.as_deref().into();
    job
}

/// Describes a batch, for the API and the command line.
pub fn describe_batch(id: JobId, counts: &BatchCounts) -> Value {
    json!({
        "id": id.to_string(),
        "total": counts.total,
        "done": counts.done,
        "failed": counts.failed,
        "removed": counts.removed,
        "unfinished": counts.unfinished(),
        "closed": counts.is_closed,
        "ended": counts.has_ended,
    })
}

pub(super) fn parse_state(text: &str) -> Result<JobState, &'static str> {
    JobState::ALL
        .into_iter()
        .find(|state| name_of(*state) == text)
        .ok_or("expected waiting, delayed, running or failed")
}

/// Returns the name of a state in JSON and in queries, which is the name of its variant in lower case.
fn name_of(state: JobState) -> String {
    format!("{state:?}").to_lowercase()
}
