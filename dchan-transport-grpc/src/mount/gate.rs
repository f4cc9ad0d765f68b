//! Lets requests through to the application while it is served, and counts those in progress.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

use axum::{Router, body::Body, response::IntoResponse};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, Version, header::CONNECTION};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Status, codegen::Service};

use crate::call::is_grpc;

const CLOSED: &str = "this instance is starting or stopping";

/// It is closed at first.
#[derive(Debug, Default)]
pub(super) struct Gate {
    application: Mutex<Option<Router>>,
    /// Each request in progress holds a receiver.
    requests: watch::Sender<()>,
}

impl Gate {
    pub(super) fn open(&self, application: Router) {
        // Otherwise, axum would build the service of a handler anew for each request.
        *self.application.lock() = Some(application.with_state(()));
    }

    pub(super) fn close(&self) {
        *self.application.lock() = None;
    }

    pub(super) fn in_progress(&self) -> usize {
        self.requests.receiver_count()
    }

    /// Waits until no request is in progress.
    pub(super) async fn idle(&self) {
        self.requests.closed().await;
    }

    /// Returns the application's response, or a refusal if the gate is closed.
    pub(super) async fn pass(&self, request: Request<Body>) -> Result<Response<Body>, Infallible> {
        let Some((mut application, counted)) = self.admit() else {
            return Ok(refusal(&request));
        };

        // A router is always ready.
        let response = application.call(request).await?;
        Ok(response.map(|body| Body::new(CountedBody { body, _counted: counted })))
    }

    /// Counts a request under the lock, so that none is added after `close` has returned.
    fn admit(&self) -> Option<(Router, watch::Receiver<()>)> {
        let application = self.application.lock();
        Some((application.clone()?, self.requests.subscribe()))
    }
}

/// Tells a client to try another instance.
fn refusal(request: &Request<Body>) -> Response<Body> {
    if is_grpc(request.headers()) {
        return Status::unavailable(CLOSED).into_http();
    }

    let mut response = (StatusCode::SERVICE_UNAVAILABLE, CLOSED).into_response();
    // The client's next request should not come here again. HTTP/2 has no such header.
    if request.version() < Version::HTTP_2 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// A request is in progress until the server drops the body of its response, which may be a long stream.
struct CountedBody {
    body: Body,
    _counted: watch::Receiver<()>,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
