//! Routes HTTP requests and builds their responses.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Body, Frame, Incoming},
    header::{ALLOW, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE},
};
use tokio::time::timeout;
use tower::BoxError;

use super::{
    api::Api,
    connections::Exchange,
    guard::{Access, Refusal},
    page::{self, Route},
    site::Site,
};

/// How long a client may take to send a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;
pub(super) type RequestBody = UnsyncBoxBody<Bytes, BoxError>;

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
        if let Some(refusal) = page::refuse_method(&request) {
            return refusal;
        }
        if let Some(route) = Route::of(&path) {
            return self.dashboard(route, request, access, exchange).await;
        }
        match &*path {
            "/live" | "/ready" => self.probe(&path),
            "/ready/replica" => self.probe_replica().await,
            "/metrics" => self.metrics().map_or_else(starting, |text| ok(METRICS, text)),
            _ => text(StatusCode::NOT_FOUND, "expected /live, /ready, /metrics or /"),
        }
    }

    async fn dashboard(
        &self,
        route: Route,
        request: Request<Incoming>,
        access: &Access,
        exchange: &Exchange,
    ) -> Answer {
        let headers = request.headers();
        if access.lacks_password(headers) {
            return ask_for_password();
        }
        let checked = if route == Route::Page {
            access.check_host(headers)
        } else {
            access.check_origin(headers)
        };
        if let Err(refusal) = checked {
            return forbidden(refusal);
        }
        match route {
            Route::Page => page::page(true),
            _ if !exchange.admit() => overloaded(),
            Route::Events => event_stream(self.events.subscribe()),
            Route::Act => page::act(self.overview(), request.map(erase_body)).await,
            #[cfg(feature = "queue")]
            Route::Browse(question) => match self.overview() {
                Some(overview) => question.answer(overview.client(), request.uri().query()).await,
                None => starting(),
            },
        }
    }

    /// The health of the node, with a status for the probe at this path.
    fn probe(&self, path: &str) -> Answer {
        let (live, ready, health) = self.health();
        let is_fine = if path == "/live" { live } else { ready };
        text(
            if is_fine {
                StatusCode::OK
            } else {
                StatusCode::SERVICE_UNAVAILABLE
            },
            health,
        )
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
}

pub(super) fn erase_body<B>(body: B) -> RequestBody
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    body.map_err(Into::into).boxed_unsync()
}

/// Reads a body of at most `limit` bytes. An error has the status and the reason for the response.
pub(super) async fn read_body(
    mut body: RequestBody,
    limit: usize,
) -> Result<Bytes, (StatusCode, String)> {
    let too_large =
        || (StatusCode::PAYLOAD_TOO_LARGE, format!("the body has more than {limit} bytes"));
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }

    // A piece may keep a whole buffer of the connection alive, so each one is copied.
    let reading = async {
        let mut whole = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
            let Some(data) = frame.data_ref() else {
                continue;
            };
            if whole.len() + data.len() > limit {
                return Err(too_large());
            }
            whole.extend_from_slice(data);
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

pub(super) fn text(status: StatusCode, text: impl Into<Bytes>) -> Answer {
    whole(status, TEXT, text)
}

pub(super) fn forbidden(refusal: Refusal) -> Answer {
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

pub(super) fn starting() -> Answer {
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
