//! The paths of the API, and their methods.

use hyper::{Method, StatusCode};

use super::Problem;
use crate::http::HttpOnly;

/// The paths are written as in `openapi.json`.
const ROUTES: &[(&str, Route)] = &[
    ("/queues/{name}", Route::Queue),
    ("/queues/{name}/jobs", Route::Jobs),
    ("/queues/{name}/jobs/{id}", Route::Job),
    ("/queues/{name}/limits", Route::Limits),
    ("/queues/{name}/groups/{group}", Route::Group(GroupRoute::Whole)),
    ("/queues/{name}/groups/{group}/jobs", Route::Group(GroupRoute::Jobs)),
    ("/queues/{name}/groups/{group}/retry", Route::Group(GroupRoute::Retry)),
    ("/queues/{name}/schedules", Route::Schedule(ScheduleRoute::List)),
    ("/queues/{name}/schedules/{schedule}/pause", Route::Schedule(ScheduleRoute::Pause)),
    ("/queues/{name}/schedules/{schedule}/resume", Route::Schedule(ScheduleRoute::Resume)),
    ("/queues/{name}/schedules/{schedule}/run", Route::Schedule(ScheduleRoute::Run)),
    ("/topics/{name}", Route::Publish),
    ("/batches/{id}", Route::Batch),
    ("/channels/{name}", Route::Send),
    ("/channels/{name}/broadcast", Route::Broadcast),
    ("/channels/{name}/events", Route::Events),
    ("/calls/{name}", Route::Call),
];

/// What the path of a request means. Its parts are still percent-encoded.
pub(super) struct Target<'a> {
    pub(super) route: Route,
    /// The queue, topic, batch, channel or service.
    pub(super) name: &'a str,
    /// The job, group or schedule. Empty if the route has none.
    pub(super) item: &'a str,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Route {
    Queue,
    Jobs,
    Job,
    Group(GroupRoute),
    Schedule(ScheduleRoute),
    Limits,
    Publish,
    Batch,
    Send,
    Broadcast,
    Events,
    Call,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum GroupRoute {
    /// The group itself: its counts, or the cancellation of its jobs.
    Whole,
    Jobs,
    Retry,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum ScheduleRoute {
    List,
    Pause,
    Resume,
    Run,
}

impl<'a> Target<'a> {
    pub(super) fn of(path: &'a str) -> Result<Self, Problem> {
        let path = path.strip_suffix('/').unwrap_or(path);
        for (pattern, route) in ROUTES {
            if let Some(target) = Self::matching(path, pattern, *route) {
                return Ok(target);
            }
        }

        let advice = "no such path: see /openapi.json, and write a `/` in a name as %2F";
        Err(Problem::new(StatusCode::NOT_FOUND, advice))
    }

    /// Returns the target if the path fits the pattern, in which a part in braces stands for any text.
    fn matching(path: &'a str, pattern: &str, route: Route) -> Option<Self> {
        let mut target = Self { route, name: "", item: "" };
        let mut parts = path.split('/');
        for expected in pattern.split('/') {
            let part = parts.next()?;
            // A batch is named by its id.
            if expected == "{name}" || (route == Route::Batch && expected == "{id}") {
                target.name = part;
            } else if expected.starts_with('{') {
                target.item = part;
            } else if part != expected {
                return None;
            }
        }

        let has_more_parts = parts.next().is_some();
        if has_more_parts { None } else { Some(target) }
    }
}

impl Route {
    /// Returns the restriction that leaves a request open. A route that is not listed here is closed under each.
    pub(super) fn purpose(self, method: &Method) -> Option<HttpOnly> {
        let reads = method == Method::GET || method == Method::HEAD;
        match self {
            Self::Jobs | Self::Publish if method == Method::POST => Some(HttpOnly::Push),
            // `Events` is not among these, because a listener takes messages from its channel.
            Self::Queue
            | Self::Job
            | Self::Batch
            | Self::Group(GroupRoute::Whole | GroupRoute::Jobs)
            | Self::Schedule(ScheduleRoute::List)
                if reads =>
            {
                Some(HttpOnly::Read)
            }
            _ => None,
        }
    }

    pub(super) fn methods(self) -> &'static [Method] {
        match self {
            Self::Job | Self::Group(GroupRoute::Whole) => {
                &[Method::GET, Method::HEAD, Method::DELETE]
            }
            Self::Events
            | Self::Queue
            | Self::Batch
            | Self::Schedule(ScheduleRoute::List)
            | Self::Group(GroupRoute::Jobs) => &[Method::GET, Method::HEAD],
            Self::Jobs
            | Self::Publish
            | Self::Send
            | Self::Broadcast
            | Self::Call
            | Self::Limits
            | Self::Schedule(_)
            | Self::Group(GroupRoute::Retry) => &[Method::POST],
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;
    use crate::http::api::DESCRIPTION;

    /// `tests/http/api.rs` compares the methods and the parameters of each.
    #[test]
    fn openapi_json_has_exactly_the_paths_that_exist() {
        let description: Value = serde_json::from_str(DESCRIPTION).unwrap();
        let described = description["paths"].as_object().unwrap().keys().map(String::as_str);
        let existing = ROUTES.iter().map(|(path, _)| *path);
        assert_eq!(BTreeSet::from_iter(described), BTreeSet::from_iter(existing));
    }
}
