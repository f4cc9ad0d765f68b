use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper::{body::Incoming, client::conn::http2::SendRequest};
use tonic::body::Body;

/// A hyper client connection on which tonic can send calls.
///
/// tonic's own `Channel` establishes its connection itself. Use this type for a connection that needs other settings or
/// another kind of socket.
#[derive(Clone, Debug)]
pub struct HyperChannel(pub SendRequest<Body>);

impl tower::Service<http::Request<Body>> for HyperChannel {
    type Response = http::Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}
