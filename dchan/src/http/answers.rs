//! Routes HTTP requests and builds their responses.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use http_body_util::{BodyExt, Full, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Frame, Incoming},
    header::{ALLOW, CONTENT_TYPE, HeaderValue},
};
use tokio::time::timeout;

use super::{
    guard::{Access, Refusal, is_json},
    page,
    site::Site,
};
use crate::overview::{ActError, Action};

/// The maximum size of a request body in bytes. The body names a queue, a job and a failure reason.
const MAX_BODY_SIZE: usize = 128 << 10;
/// How long a client may take to send it.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;

const TEXT: &str = "text/plain; charset=utf-8";
/// The version of the format is required.
const METRICS: &str = "text/plain; version=0.0.4";

impl Site {
    /// Answers a request on a connection with this `access`.
    pub(super) async fn answer(&self, request: Request<Incoming>, access: &Access) -> Answer {
        let mut answer = self.route(request, access).await;
        page::forbid_other_uses(answer.headers_mut());
        answer
    }

    async fn route(&self, request: Request<Incoming>, access: &Access) -> Answer {
        let path = request.uri().path().to_owned();
        let allowed =
            if path == "/act" { &[Method::POST][..] } else { &[Method::GET, Method::HEAD] };
        if !allowed.contains(request.method()) {
            return method_not_allowed(allowed);
        }
        let headers = request.headers();
        match &*path {
            "/live" | "/ready" => self.probe(&path),
            "/metrics" => self.metrics().map_or_else(starting, |text| ok(METRICS, text)),
            "/" => access.check_host(headers).map_or_else(forbidden, |()| page::page()),
            "/events" => access.check_origin(headers).map_or_else(forbidden, |()| self.stream()),
            "/act" => match access.check_origin(headers) {
                Ok(()) => self.act(request).await,
                Err(refusal) => forbidden(refusal),
            },
            _ => text(StatusCode::NOT_FOUND, "expected /live, /ready, /metrics or /"),
        }
    }

    /// The health of the node, with a status for the probe at this path.
    fn probe(&self, path: &str) -> Answer {
        let (live, ready, health) = self.health();
        let is_fine = if path == "/live" { live } else { ready };
        text(if is_fine { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, health)
    }

    /// One snapshot after the other, without an end.
    fn stream(&self) -> Answer {
        let frames = self.events.subscribe().map(|event| Ok(Frame::data(event)));
        answer(StatusCode::OK, "text/event-stream", StreamBody::new(frames).boxed_unsync())
    }

    /// Changes a queue.
    async fn act(&self, request: Request<Incoming>) -> Answer {
        if !is_json(request.headers()) {
            return text(StatusCode::UNSUPPORTED_MEDIA_TYPE, "expected application/json");
        }
        let body = Limited::new(request.into_body(), MAX_BODY_SIZE).collect();
        let body = match timeout(BODY_TIMEOUT, body).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(error)) => return text(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
            Err(_) => return text(StatusCode::REQUEST_TIMEOUT, "the request has no end"),
        };
        let action: Action = match serde_json::from_slice(&body) {
            Ok(action) => action,
            Err(error) => return text(StatusCode::BAD_REQUEST, error.to_string()),
        };
        let Some(overview) = self.overview() else { return starting() };
        match overview.act(&action).await {
            Ok(done) => text(StatusCode::OK, done),
            Err(error @ ActError::NotFound(_)) => text(StatusCode::NOT_FOUND, error.to_string()),
            Err(error) => text(StatusCode::BAD_GATEWAY, error.to_string()),
        }
    }
}

pub(super) fn ok(kind: &'static str, body: Bytes) -> Answer {
    answer(StatusCode::OK, kind, Full::new(body).boxed_unsync())
}

fn text(status: StatusCode, text: impl Into<Bytes>) -> Answer {
    answer(status, TEXT, Full::new(text.into()).boxed_unsync())
}

fn forbidden(refusal: Refusal) -> Answer {
    text(StatusCode::FORBIDDEN, refusal)
}

fn starting() -> Answer {
    text(StatusCode::SERVICE_UNAVAILABLE, "the node is starting")
}

fn method_not_allowed(allowed: &[Method]) -> Answer {
    let mut answer = text(StatusCode::METHOD_NOT_ALLOWED, "expected another method");
    let allowed = allowed.iter().filter_map(|method| HeaderValue::from_str(method.as_str()).ok());
    allowed.for_each(|method| _ = answer.headers_mut().append(ALLOW, method));
    answer
}

fn answer(
    status: StatusCode,
    kind: &'static str,
    body: UnsyncBoxBody<Bytes, Infallible>,
) -> Answer {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    let headers: &mut HeaderMap = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}
