//! Answers the page's questions about the jobs of replicated queues. Only the page reads this JSON.

use dchan_core::{Namespace, internal::environment};
use dchan_jobs::internal::{Client, FoundJob, JobView, MAX_COUNTED, Selection, start_of};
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
        let answering = async {
            let params = Params::parse(query)?;
            match self {
                Self::List => list(client, params).await,
                Self::Find => find(client, params).await,
                Self::Content => content(client, params).await,
            }
        };
        answering
            .await
            .map_or_else(Problem::into_answer, |body| json(StatusCode::OK, &body))
    }
}

async fn list(client: &Client, mut params: Params) -> Result<Value, Problem> {
    let selection = Selection {
        queue: params.require("queue", Namespace::new)?,
        group: params.take("group", str::parse)?,
        state: params.require("state", job_json::parse_state)?,
        after: params.take("after", str::parse)?,
    };
    params.finish()?;
    let counted_up_to = selection.group.as_ref().map(|_| MAX_COUNTED);
    let no_queue = || Problem::new(StatusCode::NOT_FOUND, "there is no such replicated queue");
    let list = client.browse(selection).await?.ok_or_else(no_queue)?;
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
    let describe_found = |FoundJob { queue, status, view }| {
        let ended = || json!({"id": id.to_string(), "state": status.to_string()});
        let mut job = view.as_ref().map_or_else(ended, describe);
        job["channel"] = queue.as_str().into();
        job
    };
    let jobs = client.find(queue, id).await?.into_iter().map(describe_found);
    Ok(json!({"jobs": Vec::from_iter(jobs)}))
}

async fn content(client: &Client, mut params: Params) -> Result<Value, Problem> {
    let queue = params.require("queue", Namespace::new)?;
    let id = params.require("id", job_id)?;
    params.finish()?;
    let no_job = || Problem::new(StatusCode::NOT_FOUND, "the queue has no such job");
    if !client.is_in_use().await? {
        return Err(no_job());
    }
    let (headers, message) = client.read(&queue, id).await?.ok_or_else(no_job)?;
    // Decoding a large job would hold up the application's tasks.
    let decoding = environment::spawn_reading(move || start_of::<CONTENT_CHARS>(&message));
    let text = decoding.await.map_err(Problem::unavailable)?;
    Ok(json!({"headers": Vec::from_iter(headers.iter()), "text": text}))
}

fn describe(view: &JobView) -> Value {
    let mut job = job_json::describe(&view.job);
    job["max_attempts"] = view.max_attempts.into();
    job["runtime"] = view.runtime.map(|time| time.as_secs_f64()).into();
    job["failed_ago"] = view.failed_ago.map(|time| time.as_secs_f64()).into();
    job["excerpt"] = view.excerpt.as_deref().into();
    job
}
