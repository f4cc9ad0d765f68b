//! Publishes events to topics.

use dchan_core::Namespace;
use dchan_jobs::{Published, Topic, internal::push_warnings};
use hyper::{HeaderMap, StatusCode};
use serde_json::json;

use super::{
    Backend, JsonBody, Params, Problem, json,
    queues::{any_text, id_of_key, key_warnings, parse_priority, queues, take_id},
};
use crate::{
    http::answers::Answer,
    parse::{delay, duration},
};

pub(super) async fn publish(
    backend: &Backend,
    name: Namespace,
    mut params: Params,
    headers: &HeaderMap,
    event: JsonBody,
) -> Result<Answer, Problem> {
    let key_id = id_of_key(&name, headers)?;
    let mut warnings = key_warnings(&params, headers);
    let topic = Topic::new(backend.node.clone(), queues(backend)?, name.as_str());
    let topic = topic.map_err(Problem::invalid)?;

    let after = params.take("after", delay)?.unwrap_or_default();
    let expiry = params.take("expires-after", duration)?;
    let mut publish = topic.publish(event).after(after).headers(params.headers()?);
    if let Some(time) = expiry {
        publish = publish.expires_after(time);
    }
    if let Some((id, remember)) = take_id(&mut params, key_id)? {
        publish = publish.id(id).remember(remember);
    }
    if let Some(priority) = params.take("priority", parse_priority)? {
        publish = publish.priority(priority);
    }
    if let Some(group) = params.take("group", any_text)? {
        publish = publish.group(group);
    }
    params.finish()?;

    let published = publish.await?;
    warnings.extend(push_warnings(None, after, expiry).map(String::from));
    Ok(answer(&published, warnings))
}

/// Returns the response to a publish. Its status tells whether any job was added.
fn answer(published: &Published, mut warnings: Vec<String>) -> Answer {
    let mut body = json!({
        "id": published.id().to_string(),
        "queues": published.queues(),
        "known": published.known(),
        "missed": published.missed(),
    });

    if published.queues() == 0 && published.missed() == 0 {
        warnings.push("no queue subscribes to this topic, so the event is dropped".into());
    }
    if !warnings.is_empty() {
        body["warning"] = warnings.join("; ").into();
    }

    let is_added = published.queues() > published.known();
    let status = if is_added { StatusCode::CREATED } else { StatusCode::OK };
    json(status, &body)
}
