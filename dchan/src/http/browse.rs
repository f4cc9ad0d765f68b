//! Answers the page's questions about the jobs of queues. Only the page reads this JSON.

use dchan_core::{JobId, Namespace, Node, internal::environment};
use dchan_jobs::internal::{Client, FoundJob, Listing, MAX_COUNTED, start_of};
use futures::future::join_all;
use hyper::StatusCode;
use serde_json::{Value, json};

use super::{
    answers::Answer,
    api::{Params, Problem, json},
    job_json::{self, describe_views},
    selection,
};
use crate::{overview::Overview, parse::job_id};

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
    /// One step of a search for a selection.
    Search,
    /// One step of a search for a short id.
    ShortId,
}

impl Question {
    pub(super) async fn answer(self, overview: &Overview, query: Option<&str>) -> Answer {
        match self.try_answer(overview, query).await {
            Ok(body) => json(StatusCode::OK, &body),
            Err(problem) => problem.into_answer(),
        }
    }

    async fn try_answer(self, overview: &Overview, query: Option<&str>) -> Result<Value, Problem> {
        let params = Params::parse(query)?;
        match self {
            Self::List => list(overview, params).await,
            Self::Find => find(overview, params).await,
            Self::Content => content(overview.client(), params).await,
            Self::Search => selection::search(overview, params).await,
            Self::ShortId => selection::look_up(overview.client(), params).await,
        }
    }
}

async fn list(overview: &Overview, mut params: Params) -> Result<Value, Problem> {
    let listing = Listing {
        queue: params.require("queue", Namespace::new)?,
        group: params.take("group", str::parse)?,
        state: params.require("state", job_json::parse_state)?,
        after: params.take("after", str::parse)?,
    };
    params.finish()?;

    // The jobs of a group are counted only up to a limit, which the page needs to know.
    let counted_up_to = listing.group.as_ref().map(|_| MAX_COUNTED);
    let Some(list) = overview.client().browse(listing).await? else {
        return Err(Problem::new(StatusCode::NOT_FOUND, "there is no such queue"));
    };

    let jobs = describe_views(overview.node(), &list.jobs).await;
    Ok(json!({
        "jobs": jobs,
        "counts": list.counts,
        "counted_up_to": counted_up_to,
        "next": list.next.map(|number| number.to_string()),
    }))
}

async fn find(overview: &Overview, mut params: Params) -> Result<Value, Problem> {
    let queue = params.take("queue", Namespace::new)?;
    let id = params.require("id", job_id)?;
    params.finish()?;

    let found = overview.client().find(queue, id).await?;
    let jobs = join_all(found.iter().map(|job| describe_found(overview.node(), id, job))).await;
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

async fn describe_found(node: &Node, id: JobId, found: &FoundJob) -> Value {
    let mut job = match describe_views(node, found.view.as_slice()).await.pop() {
        Some(job) => job,
        // The job has ended, and only its outcome is remembered.
        None => json!({"id": id.to_string(), "state": found.status.to_string()}),
    };
    job["channel"] = found.queue.as_str().into();
    job
}
