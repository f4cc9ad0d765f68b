//! Answers the page's questions about the jobs of replicated queues. Only the page reads this JSON.

use dchan_core::{JobId, Namespace, internal::environment};
use dchan_jobs::internal::{Client, FoundJob, JobView, Listing, MAX_COUNTED, start_of};
use hyper::StatusCode;
use serde_json::{Value, json};

use super::{
    answers::Answer,
    api::{Params, Problem, json},
    job_json,
};
use crate::parse::job_id;

/// How much of a job's content the page shows.
const CONTENT_CHARS: usize = 100_000;

/// What the page asks for.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Question {
    /// One page of the jobs in a state.
    List,
    /// The jobs with an id.
    Find,
    /// The headers and the content of a job, which the page asks for only once.
    Content,
}

impl Question {
    pub(super) async fn answer(self, client: &Client, query: Option<&str>) -> Answer {
        match self.try_answer(client, query).await {
            Ok(body) => json(StatusCode::OK, &body),
            Err(problem) => problem.into_answer(),
        }
    }

    async fn try_answer(self, client: &Client, query: Option<&str>) -> Result<Value, Problem> {
        let params = Params::parse(query)?;
        match self {
            Self::List => list(client, params).await,
            Self::Find => find(client, params).await,
            Self::Content => content(client, params).await,
        }
    }
}

async fn list(client: &Client, mut params: Params) -> Result<Value, Problem> {
    let listing = Listing {
        queue: params.require("queue", Namespace::new)?,
        group: params.take("group", str::parse)?,
        state: params.require("state", job_json::parse_state)?,
        after: params.take("after", str::parse)?,
    };
    params.finish()?;

    // The jobs of a group are counted only up to a limit, which the page needs to know.
    let counted_up_to = listing.group.as_ref().map(|_| MAX_COUNTED);
    let Some(list) = client.browse(listing).await? else {
        return Err(Problem::new(StatusCode::NOT_FOUND, "there is no such replicated queue"));
    };

    Ok(json!({
        "jobs": Vec::from_iter(list.jobs.iter().map(describe)),
        "counts": list.counts,
        "counted_up_to": counted_up_to,
        "next": list.next.map(|number| number.to_string()),
    }))
}

async fn find(client: &Client, mut params: Params) -> Result<Value, Problem> {
    let queue = params.take("queue", Namespace::new)?;
    let id = params.require("id", job_id)?;
    params.finish()?;

    let found = client.find(queue, id).await?;
    let jobs: Vec<_> = found.iter().map(|job| describe_found(id, job)).collect();
    Ok(json!({"jobs": jobs}))
}

async fn content(client: &Client, mut params: Params) -> Result<Value, Problem> {
    let queue = params.require("queue", Namespace::new)?;
    let id = params.require("id", job_id)?;
    params.finish()?;

    let no_job = || Problem::new(StatusCode::NOT_FOUND, "the queue has no such job");
    // A cluster that has never had a queue has no leader to ask.
    if !client.is_in_use().await? {
        return Err(no_job());
    }
    let (headers, message) = client.read(&queue, id).await?.ok_or_else(no_job)?;

    // Decoding a large job would hold up the application's tasks.
    let decoding = environment::spawn_reading(move || start_of::<CONTENT_CHARS>(&message));
    let text = decoding.await.map_err(Problem::unavailable)?;
    Ok(json!({"headers": Vec::from_iter(headers.iter()), "text": text}))
}

fn describe_found(id: JobId, found: &FoundJob) -> Value {
    let mut job = match &found.view {
        Some(view) => describe(view),
        // The job has ended, and only its outcome is remembered.
        None => json!({"id": id.to_string(), "state": found.status.to_string()}),
    };
    job["channel"] = found.queue.as_str().into();
    job
}

/// Describes a job as the API does, and adds the fields that only the page shows.
fn describe(view: &JobView) -> Value {
    let mut job = job_json::describe(&view.job);
    job["max_attempts"] = view.max_attempts.into();
    job["runtime"] = view.runtime.map(|time| time.as_secs_f64()).into();
    job["failed_ago"] = view.failed_ago.map(|time| time.as_secs_f64()).into();
    job["excerpt"] = view.excerpt.as_deref().into();
    job
}
