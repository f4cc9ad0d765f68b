//! Routes HTTP requests and builds their responses.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http_body_util::{
    BodyExt, Full, LengthLimitError, Limited, StreamBody, combinators::UnsyncBoxBody,
};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Body, Frame, Incoming},
    header::{ALLOW, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE},
};
use tokio::time::timeout;

use super::{
    api::Api,
    connections::Exchange,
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

pub(super) const WRONG_METHOD: &str = "expected another method";
pub(super) const OVERLOADED: &str =
    "this node has too many open requests: see `--http-connections`";
const TEXT: &str = "text/plain; charset=utf-8";
/// The version of the format is required.
const METRICS: &str = "text/plain; version=0.0.4";

impl Site {
    /// Answers a request on a connection with this `access`.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        access: &Access,
        exchange: &Exchange,
    ) -> Answer {
        let proxy = self.api.auth.filter(|it| it.is_behind_proxy).map(|it| Access::Proxy(it.token));
        let mut answer = self.route(request, proxy.as_ref().unwrap_or(access), exchange).await;
        page::forbid_other_uses(answer.headers_mut());
        answer
    }

    async fn route(
        &self,
        request: Request<Incoming>,
        access: &Access,
        exchange: &Exchange,
    ) -> Answer {
        let path = request.uri().path().to_owned();
        if Api::serves(&path) {
            return self.api.answer(request, access, exchange).await;
        }
        let allowed =
            if path == "/act" { &[Method::POST][..] } else { &[Method::GET, Method::HEAD] };
        if !allowed.contains(request.method()) {
            return allowing(allowed, text(StatusCode::METHOD_NOT_ALLOWED, WRONG_METHOD));
        }
        let headers = request.headers();
        match &*path {
            "/live" | "/ready" => self.probe(&path),
            "/ready/replica" => self.probe_replica().await,
            "/metrics" => self.metrics().map_or_else(starting, |text| ok(METRICS, text)),
            "/" | "/events" | "/act" if access.lacks_password(headers) => ask_for_password(),
            "/" => access.check_host(headers).map_or_else(forbidden, |()| page::page()),
            "/events" => access.check_origin(headers).map_or_else(forbidden, |()| {
                if exchange.admit() { self.stream() } else { overloaded() }
            }),
            "/act" => match access.check_origin(headers) {
                Ok(()) if exchange.admit() => self.act(request).await,
                Ok(()) => overloaded(),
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

    /// Like `/ready`, but also waits for this node's replica of the queues.
    async fn probe_replica(&self) -> Answer {
        let (_, ready, health) = self.health();
        if !ready {
            return text(StatusCode::SERVICE_UNAVAILABLE, health);
        }
        match self.api.why_replica_lags().await {
            Some(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}")),
            None => text(StatusCode::OK, health),
        }
    }

    /// One snapshot after the other, without an end.
    fn stream(&self) -> Answer {
        event_stream(self.events.subscribe())
    }

    /// Changes a queue.
    async fn act(&self, request: Request<Incoming>) -> Answer {
        if !is_json(request.headers()) {
            return text(StatusCode::UNSUPPORTED_MEDIA_TYPE, "expected application/json");
        }
        let body = match read_body(request.into_body(), MAX_BODY_SIZE).await {
            Ok(body) => body,
            Err((status, reason)) => return text(status, reason),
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

/// Reads a body of at most `limit` bytes. An error has the status and the reason for the response.
pub(super) async fn read_body(body: Incoming, limit: usize) -> Result<Bytes, (StatusCode, String)> {
    let too_large =
        || (StatusCode::PAYLOAD_TOO_LARGE, format!("the body has more than {limit} bytes"));
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    let mut body = Limited::new(body, limit);
    // A piece may keep a whole buffer of the connection alive, so each one is copied.
    let reading = async {
        let mut whole = Vec::new();
        while let Some(frame) = body.frame().await {
            match frame {
                Ok(frame) => whole.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
                Err(error) if error.is::<LengthLimitError>() => return Err(too_large()),
                Err(error) => return Err((StatusCode::BAD_REQUEST, error.to_string())),
            }
        }
        Ok(whole.into())
    };
    let endless = |_| Err((StatusCode::REQUEST_TIMEOUT, "the request has no end".into()));
    timeout(BODY_TIMEOUT, reading).await.unwrap_or_else(endless)
}

pub(super) fn ok(kind: &'static str, body: Bytes) -> Answer {
    whole(StatusCode::OK, kind, body)
}

pub(super) fn whole(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Answer {
    answer(status, kind, Full::new(body.into()).boxed_unsync())
}

/// Returns a response with server-sent events, which are encoded already.
pub(super) fn event_stream(events: impl Stream<Item = Bytes> + Send + 'static) -> Answer {
    let frames = events.map(|event| Ok(Frame::data(event)));
    let mut answer =
        answer(StatusCode::OK, "text/event-stream", StreamBody::new(frames).boxed_unsync());
    // nginx would hold the events back until its buffer is full.
    answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    answer
}

fn ask_for_password() -> Answer {
    let mut answer =
        text(StatusCode::UNAUTHORIZED, "expected the token as the password, with any user name");
    answer
        .headers_mut()
        .insert(WWW_AUTHENTICATE, HeaderValue::from_static(r#"Basic realm="dchan""#));
    answer
}

fn text(status: StatusCode, text: impl Into<Bytes>) -> Answer {
    whole(status, TEXT, text)
}

fn forbidden(refusal: Refusal) -> Answer {
    text(StatusCode::FORBIDDEN, refusal)
}

fn overloaded() -> Answer {
    retry_later(text(StatusCode::SERVICE_UNAVAILABLE, OVERLOADED))
}

/// Tells the client to repeat its request in a second.
pub(super) fn retry_later(mut answer: Answer) -> Answer {
    answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    answer
}

fn starting() -> Answer {
    text(StatusCode::SERVICE_UNAVAILABLE, "the node is starting")
}

/// Adds the methods that a path has to a response.
pub(super) fn allowing(allowed: &[Method], mut answer: Answer) -> Answer {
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
