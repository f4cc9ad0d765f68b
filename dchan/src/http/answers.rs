//! Routes HTTP requests and builds their responses.
//!
//! Two values come with each request. `Access` says what is known of the client: whether it is on this machine, uses
//! TLS, or has a certificate of the cluster. The `Exchange` stands for the request until its response ends. Its
//! `try_admit` counts the connection as *busy* for that time, and fails if too many are, or during a shutdown.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Body, Frame, Incoming},
    header::{ALLOW, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE},
};
use tokio::time::timeout;
use tower::BoxError;

#[cfg(feature = "queue")]
use super::selection;
use super::{
    HttpOnly,
    api::Api,
    chunks::into_chunks,
    connections::Exchange,
    guard::{Access, Refusal},
    page::{self, Route},
    site::Site,
};

/// How long a client may take to send a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// A response of the server or of the dashboard.
pub(super) type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;
pub(super) type RequestBody = UnsyncBoxBody<Bytes, BoxError>;

pub(super) const WRONG_METHOD: &str = "expected another method";
pub(super) const EVENT_STREAM: &str = "text/event-stream";
const TEXT: &str = "text/plain; charset=utf-8";
/// The content type of the metrics. Prometheus requires the version of the format in it.
const METRICS: &str = "text/plain; version=0.0.4";

impl Site {
    /// Answers a request on a connection with this `access`.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        access: &Access,
        exchange: &Exchange,
    ) -> Answer {
        // Behind a proxy, the connection says nothing about the client, so only the token counts.
        let access = match self.api.auth {
            Some(auth) if auth.is_behind_proxy => &Access::Proxy(auth.token),
            _ => access,
        };

        let mut answer = self.route(request, access, exchange).await;
        page::add_security_headers(answer.headers_mut());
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

        // The probes and the metrics are open to everyone, and do not count against the limit of busy connections.
        match &*path {
            "/live" | "/ready" => self.probe(&path),
            "/ready/replica" => self.probe_replica().await,
            "/metrics" => ok(METRICS, self.metrics()),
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
        if let Some(only) = self.api.only {
            let is_open = only == HttpOnly::Read && route.only_reads();
            if !is_open {
                return forbidden(only.refusal());
            }
        }

        let is_viewer = matches!(access, Access::Viewer(_));
        if is_viewer && !route.only_reads() {
            return forbidden("a viewer's certificate only reads");
        }

        // The host comes first, so that no browser asks for the token in the name of another site.
        let headers = request.headers();
        if let Err(refusal) = access.check_host(headers) {
            return forbidden(refusal);
        }
        if access.lacks_password(headers) {
            return ask_for_password();
        }
        // Other sites may link to the page, but may not use the routes behind it.
        if route != Route::Page
            && let Err(refusal) = access.check_origin(headers)
        {
            return forbidden(refusal);
        }

        // The page itself is served even if the server is overloaded.
        let admission = (route != Route::Page).then(|| exchange.try_admit());
        if let Some(Err(refusal)) = admission {
            return retry_later(text(StatusCode::SERVICE_UNAVAILABLE, refusal));
        }

        match route {
            Route::Page => page::page(request.uri().query(), self.api.only.is_none() && !is_viewer),
            Route::Snapshot => match self.snapshots() {
                Some(snapshots) => snapshots.recent().await,
                None => starting(),
            },
            Route::Events => event_stream(self.events.subscribe()),
            Route::Act => page::act(self.overview(), request.map(erase_body)).await,
            #[cfg(feature = "queue")]
            Route::Change => match self.overview() {
                Some(overview) => {
                    selection::change(overview.client(), request.into_parts().0).await
                }
                None => starting(),
            },
            #[cfg(feature = "queue")]
            Route::Browse(question) => match self.overview() {
                Some(overview) => question.answer(overview, request.uri().query()).await,
                None => starting(),
            },
        }
    }

    /// The health of the node, with a status for the probe at this path.
    fn probe(&self, path: &str) -> Answer {
        let health = self.health();
        let passes = if path == "/live" {
            health.is_live
        } else {
            health.is_ready
        };
        let status = if passes {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        text(status, health.description)
    }

    /// Like `/ready`, but also waits for this node's replica of the queues.
    async fn probe_replica(&self) -> Answer {
        let health = self.health();
        if !health.is_ready {
            return text(StatusCode::SERVICE_UNAVAILABLE, health.description);
        }

        match self.api.why_replica_lags().await {
            Some(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}")),
            None => text(StatusCode::OK, health.description),
        }
    }
}

/// Boxes the body of a request, so that the code that reads it is not generic.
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

    // A frame may keep a whole buffer of the connection alive, so each frame is copied.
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
    match timeout(BODY_TIMEOUT, reading).await {
        Ok(read) => read,
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "the request has no end".into())),
    }
}

pub(super) fn ok(content_type: &'static str, body: Bytes) -> Answer {
    whole(StatusCode::OK, content_type, body)
}

/// Returns a response whose body is complete, as opposed to a stream.
pub(super) fn whole(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Answer {
    answer(status, content_type, Full::new(body.into()).boxed_unsync())
}

/// Returns a response with server-sent events, which are encoded already. An event may come in several pieces.
pub(super) fn event_stream(events: impl Stream<Item = Bytes> + Send + 'static) -> Answer {
    let frames = into_chunks(events).map(|chunk| Ok(Frame::data(chunk)));
    let mut answer = answer(StatusCode::OK, EVENT_STREAM, StreamBody::new(frames).boxed_unsync());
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

/// Tells the client to repeat its request in a second.
pub(super) fn retry_later(mut answer: Answer) -> Answer {
    answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    answer
}

pub(super) fn starting() -> Answer {
    text(StatusCode::SERVICE_UNAVAILABLE, "the node is starting")
}

/// Lists the methods that a path allows in the `Allow` header of a response.
pub(super) fn allowing(allowed: &[Method], mut answer: Answer) -> Answer {
    for method in allowed {
        if let Ok(name) = HeaderValue::from_str(method.as_str()) {
            answer.headers_mut().append(ALLOW, name);
        }
    }
    answer
}

fn answer(
    status: StatusCode,
    content_type: &'static str,
    body: UnsyncBoxBody<Bytes, Infallible>,
) -> Answer {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    answer
}
