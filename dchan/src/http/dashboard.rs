//! The dashboard as a tower service, for the HTTP server of an application.

use std::{
    convert::Infallible,
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use dchan_core::{Node, NotReady};
use futures::future::BoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::{
    Request, Response, StatusCode,
    body::{Body, Frame, SizeHint},
};
use tower::{BoxError, Service};

#[cfg(feature = "queue")]
use super::selection;
use super::{
    answers::{Answer, RequestBody, erase_body, forbidden, text},
    guard::check_proxied_origin,
    page::{self, Route},
    snapshots::Snapshots,
};
use crate::overview::Overview;

/// The web dashboard as a tower [`Service`]. Created by [`Node::dashboard`](crate::Node::dashboard).
///
/// It shows the problems, queues, jobs, schedules and nodes of the whole cluster. It only reads, unless you call
/// [`with_actions`](Self::with_actions). The HTTP API, the probes and the metrics are no part of it, and
/// [`Builder::http_only`](crate::Builder::http_only) does not restrict it.
///
/// **It has no login of its own**, and shows the content of jobs. Mount it behind the application's authentication:
///
/// ```
/// use axum::{Router, extract::Request, http::StatusCode, middleware::map_request};
///
/// # fn is_admin(_: &Request) -> bool { false }
/// async fn admins_only(request: Request) -> Result<Request, StatusCode> {
///     if is_admin(&request) { Ok(request) } else { Err(StatusCode::FORBIDDEN) }
/// }
///
/// fn admin(node: &dchan::Node) -> Router {
///     Router::new()
///         .nest_service("/admin/jobs", node.dashboard().with_actions())
///         .layer(map_request(admins_only))
/// }
/// ```
///
/// The router must remove the prefix from the path, as `nest_service` does. Proxies may change the prefix and the host
/// name, and may buffer responses. No response is endless, so an open page does not prevent a graceful shutdown, and it
/// gets no more data once its login has expired.
///
/// Requests from the pages of other origins are refused. Without HTTPS, that relies on the browser's CORS preflight, so
/// keep the dashboard outside of any layer that allows other origins.
///
/// Clones are cheap, and their viewers share one snapshot of the cluster each second. A dashboard does not keep its node
/// running, and answers with the status 503 once that has stopped.
#[derive(Clone)]
pub struct Dashboard {
    shared: Arc<Shared>,
    has_actions: bool,
}

/// The body of a response from a [`Dashboard`].
#[derive(Debug)]
pub struct DashboardBody(UnsyncBoxBody<Bytes, Infallible>);

struct Shared {
    node: Node,
    /// Serves actions and lookups of jobs. It is apart from `snapshots`, so that they do not wait for its lock.
    overview: Overview,
    snapshots: Snapshots,
}

impl Dashboard {
    pub(crate) fn new(node: &Node) -> Self {
        let snapshots = Snapshots::new(node);
        let shared =
            Shared { node: node.that_lets_stop(), overview: Overview::new(node), snapshots };
        Self { shared: Arc::new(shared), has_actions: false }
    }

    /// Lets viewers retry, cancel and discard jobs, pause queues and schedules, and run a schedule now. Earlier clones
    /// still only read.
    #[must_use]
    pub fn with_actions(self) -> Self {
        Self { has_actions: true, ..self }
    }

    /// Answers a request. This function is not generic, so its future is compiled here and not in the application.
    fn answer(
        self,
        request: Request<RequestBody>,
    ) -> BoxFuture<'static, Result<Response<DashboardBody>, Infallible>> {
        Box::pin(async move {
            let mut answer = self.route(request).await;
            page::add_security_headers(answer.headers_mut());
            Ok(answer.map(DashboardBody))
        })
    }

    async fn route(&self, request: Request<RequestBody>) -> Answer {
        let Some(route) = Route::of(request.uri().path()) else {
            return text(
                StatusCode::NOT_FOUND,
                "the dashboard has no such path: its router must remove the prefix",
            );
        };
        if let Some(refusal) = page::refuse_method(&request) {
            return refusal;
        }
        // Other sites may link to the page, but may not use the routes behind it.
        if route != Route::Page
            && let Err(refusal) = check_proxied_origin(request.headers())
        {
            return forbidden(refusal);
        }

        let Shared { node, overview, snapshots } = &*self.shared;
        if node.health().reasons.contains(&NotReady::Stopped) {
            return text(StatusCode::SERVICE_UNAVAILABLE, "the node has stopped");
        }

        if !self.has_actions && !route.only_reads() {
            return forbidden("this dashboard only reads: see `Dashboard::with_actions`");
        }

        match route {
            Route::Page => page::page(request.uri().query(), self.has_actions),
            Route::Snapshot => snapshots.recent().await,
            Route::Events => snapshots.next_event().await,
            Route::Act => page::act(Some(overview), request).await,
            #[cfg(feature = "queue")]
            Route::Change => selection::change(overview.client(), request.into_parts().0).await,
            #[cfg(feature = "queue")]
            Route::Browse(question) => {
                // The request is not `Sync`, so it cannot be borrowed across an `await`.
                let uri = request.uri().clone();
                question.answer(overview, uri.query()).await
            }
        }
    }
}

impl<B> Service<Request<B>> for Dashboard
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<DashboardBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.clone().answer(request.map(erase_body))
    }
}

impl fmt::Debug for Dashboard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dashboard")
            .field("has_actions", &self.has_actions)
            .finish_non_exhaustive()
    }
}

impl Body for DashboardBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Pin::new(&mut self.0).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
