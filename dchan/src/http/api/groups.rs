//! Counts, lists, retries and cancels the jobs of one group.

use dchan_core::Namespace;
use hyper::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use serde_json::json;

use super::{
    Backend, Params, Problem, json,
    queues::{check_exists, queues},
    route::GroupRoute,
};
use crate::{
    http::{answers::Answer, job_json},
    parse::positive,
};

const DEFAULT_PAGE_SIZE: u32 = 100;
const MAX_PAGE_SIZE: u32 = 1000;

/// Answers a request about the jobs of `group`, which is still percent-encoded.
pub(super) async fn answer(
    backend: &Backend,
    queue: &Namespace,
    group: &str,
    route: GroupRoute,
    mut params: Params,
    method: &Method,
) -> Result<Answer, Problem> {
    let group = percent_decode_str(group)
        .decode_utf8()
        .map_err(|_| Problem::invalid("the group is not UTF-8"))?;

    let queues = queues(backend)?;
    let client = queues.client();
    check_exists(client, queue).await?;

    let body = match route {
        GroupRoute::Jobs => {
            let state = params.require("state", job_json::parse_state)?;
            let cursor = params.take("cursor", |text| {
                text.parse().map_err(|_| "expected `next` of the previous page")
            })?;
            let count = params.take("count", page_size)?.unwrap_or(DEFAULT_PAGE_SIZE) as usize;
            params.finish()?;

            let jobs = client.jobs_of(queue, Some(&group), state, cursor, count).await?;
            // Only a full page may have another page after it.
            let next = jobs.get(count - 1).map(|last| last.number.to_string());
            json!({"jobs": Vec::from_iter(jobs.iter().map(job_json::describe)), "next": next})
        }
        GroupRoute::Retry => {
            params.finish()?;
            let retried = client.retry_group(queue, &group).await?;
            json!({"jobs": retried})
        }
        GroupRoute::Whole if method == Method::DELETE => {
            params.finish()?;
            let cancelled = client.cancel_group(queue, &group).await?;
            json!({"jobs": cancelled})
        }
        GroupRoute::Whole => {
            params.finish()?;
            json!(client.group_counts(queue, &group).await?)
        }
    };
    Ok(json(StatusCode::OK, &body))
}

fn page_size(text: &str) -> Result<u32, String> {
    match positive(text) {
        Ok(count) if count <= MAX_PAGE_SIZE => Ok(count),
        _ => Err(format!("expected a number from 1 to {MAX_PAGE_SIZE}")),
    }
}
