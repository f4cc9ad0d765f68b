//! Publishes events to topics.

use dchan_core::Namespace;
use dchan_jobs::{Published, Topic};
use hyper::{HeaderMap, StatusCode};
use serde_json::json;

use super::{
    Backend, JsonBody, Params, Problem, json,
    queues::{ChosenId, any_text, id_of_key, parse_priority, queues, take_id},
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
    let topic = Topic::new(backend.node.clone(), queues(backend)?, name.as_str());
    let topic = topic.map_err(Problem::invalid)?;

    let after = params.take("after", delay)?.unwrap_or_default();
    let mut publish = topic.publish(event).after(after).headers(params.headers()?);
    if let Some(time) = params.take("expires-after", duration)? {
        publish = publish.expires_after(time);
    }
    if let Some(ChosenId { id, remember }) = take_id(&mut params, key_id)? {
        publish = publish.id(id);
        if let Some(time) = remember {
            publish = publish.remember(time);
        }
    }
    if let Some(priority) = params.take("priority", parse_priority)? {
        publish = publish.priority(priority);
    }
    if let Some(group) = params.take("group", any_text)? {
        publish = publish.group(group);
    }
    params.finish()?;

    Ok(answer(&publish.await?))
}

/// Returns the response to a publish. Its status tells whether any job was added.
fn answer(published: &Published) -> Answer {
    let mut body = json!({
        "id": published.id().to_string(),
        "queues": published.queues(),
        "known": published.known(),
        "missed": published.missed(),
    });

    if published.queues() == 0 && published.missed() == 0 {
        body["warning"] = "no queue subscribes to this topic, so the event is dropped".into();
    }

    let is_added = published.queues() > published.known();
    let status = if is_added { StatusCode::CREATED } else { StatusCode::OK };
    json(status, &body)
}
