//! Searches, counts and changes the jobs that the page has selected.
//!
//! Each request takes one short *step* of a scan, and answers with the bookmark `next`, which the page sends back as
//! `from`. The server keeps nothing in between, so a scan ends with its tab, and any node can take the next step.
//!
//! No condition is ever ignored: an unknown parameter is refused.

use std::time::Duration;

use dchan_core::Namespace;
use dchan_jobs::internal::{Change, Client, ClientError, Condition, NearMiss, Scan, Selection};
use hyper::{StatusCode, http::request::Parts};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    answers::Answer,
    api::{Params, Problem, json},
    guard::is_json,
    job_json::{describe_view, describe_views, parse_state},
};
use crate::{
    overview::Overview,
    parse::{age, job_id},
};

/// After this time, a step of a change takes no further page. It takes several, as each step costs the founders a session.
const CHANGE_STEP_TIME: Duration = Duration::from_millis(500);

/// Lists the next matches up to the number `list`. Without that parameter, it only counts them. With
/// `near-miss=true`, it looks for a job that nearly matches instead.
pub(super) async fn search(overview: &Overview, mut params: Params) -> Result<Value, Problem> {
    let selection = take_selection(&mut params)?;
    if params.take("near-miss", str::parse)? == Some(true) {
        params.finish()?;
        return near_miss(overview.client(), &selection).await;
    }

    let mut scan = Scan::new(overview.client(), selection);
    if let Some(job) = params.take("after", str::parse)? {
        scan = scan.after(job);
    }
    if let Some(bookmark) = params.take("from", str::parse)? {
        scan = scan.resume_at(bookmark);
    }
    let most = params.take("list", str::parse)?;
    params.finish()?;

    let mut jobs = Vec::new();
    match most {
        Some(most) => {
            scan = scan.at_most(most);
            jobs = scan.list_next().await?;
        }
        None => scan.count_next().await?,
    }

    let mut step = describe_step(&scan);
    step["jobs"] = describe_views(overview.node(), &jobs).await.into();
    Ok(step)
}

async fn near_miss(client: &Client, selection: &Selection) -> Result<Value, Problem> {
    let found = NearMiss::find(client, selection).await.map_err(Problem::unavailable)?;
    let job = found.map(|job| {
        json!({
            "id": job.id.to_string(),
            "state": Condition::State(job.state).to_string(),
            "difference": job.difference,
        })
    });
    Ok(json!({"job": job}))
}

/// Lists the next jobs that have a short id.
pub(super) async fn look_up(client: &Client, mut params: Params) -> Result<Value, Problem> {
    let queue = params.require("queue", Namespace::new)?;
    let id = params.require("id", str::parse)?;
    let mut scan = Scan::new(client, Selection::new(queue).and(Condition::Id(id)));
    if let Some(bookmark) = params.take("from", str::parse)? {
        scan = scan.resume_at(bookmark);
    }
    params.finish()?;

    let jobs = scan.list_next().await?;
    let mut step = describe_step(&scan);
    step["jobs"] = jobs.iter().map(describe_view).collect();
    Ok(step)
}

/// Changes the next matches. The first step needs the `start` of a count as `from`, and its result as `most`. No job is
/// changed that the count has not had.
pub(super) async fn change(client: &Client, request: Parts) -> Answer {
    match try_change(client, request).await {
        Ok(step) => json(StatusCode::OK, &step),
        Err(problem) => problem.into_answer(),
    }
}

async fn try_change(client: &Client, request: Parts) -> Result<Value, Problem> {
    // The form of another site cannot send this type.
    if !is_json(&request.headers) {
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "expected application/json"));
    }

    let mut params = Params::parse(request.uri.query())?;
    let selection = take_selection(&mut params)?;
    let change = params.require("change", parse_change)?;
    let from = params.require("from", str::parse)?;
    let most = params.require("most", str::parse)?;
    params.finish()?;

    let mut scan = Scan::new(client, selection).resume_at(from).at_most(most);
    let began = Instant::now();
    while !scan.is_over() && began.elapsed() < CHANGE_STEP_TIME {
        if let Err(error) = scan.change_next(change).await {
            return Ok(json!({
                "changed": scan.progress().changed,
                "error": error.to_string(),
                "unconfirmed": matches!(error, ClientError::Unconfirmed(_)),
            }));
        }
    }
    Ok(describe_step(&scan))
}

fn take_selection(params: &mut Params) -> Result<Selection, Problem> {
    let queue = params.require("queue", Namespace::new)?;
    let conditions = [
        params.take("state", parse_state)?.map(Condition::State),
        params.take("contains", str::parse)?.map(Condition::Contains),
        params.take("reason", str::parse)?.map(Condition::Reason),
        params.take("group", str::parse)?.map(Condition::Group),
        params.take("batch", job_id)?.map(Condition::Batch),
        params.take("older-than", age)?.map(Condition::OlderThan),
        params.take("newer-than", age)?.map(Condition::NewerThan),
        params.take("failed-for", age)?.map(Condition::FailedFor),
        params.take("retrying", parse_retrying)?,
        params.take("allows", parse_change)?.map(Condition::Allows),
    ];

    let selection = Selection { queue, conditions: conditions.into_iter().flatten().collect() };
    selection.check().map_err(Problem::invalid)?;
    Ok(selection)
}

fn parse_retrying(text: &str) -> Result<Condition, &'static str> {
    match text {
        "true" => Ok(Condition::Retrying),
        "false" => Ok(Condition::Scheduled),
        _ => Err("expected true for retries, or false for the other delayed jobs"),
    }
}

fn parse_change(text: &str) -> Result<Change, &'static str> {
    match text {
        "retry" => Ok(Change::Retry),
        "run-now" => Ok(Change::RunNow),
        "discard" => Ok(Change::Discard),
        "cancel" => Ok(Change::Cancel),
        _ => Err("expected retry, run-now, discard or cancel"),
    }
}

/// The page adds up the numbers of its steps, apart from `total`.
fn describe_step(scan: &Scan<'_>) -> Value {
    let progress = scan.progress();
    let start = scan.bookmark().map(|bookmark| bookmark.rewound());
    let next = scan.bookmark().filter(|_| !scan.has_seen_all());

    let mut follow_ups = Vec::new();
    for job in &progress.follow_ups {
        follow_ups.push(json!({
            "channel": job.queue.as_str(),
            "id": job.id.to_string(),
            "even_if_incomplete": job.even_if_incomplete,
        }));
    }

    json!({
        "scanned": progress.scanned,
        "total": progress.total,
        "matched": progress.matched,
        "changed": progress.changed,
        "follow_ups": follow_ups,
        "start": start.map(|bookmark| bookmark.to_string()),
        "next": next.map(|bookmark| bookmark.to_string()),
    })
}
