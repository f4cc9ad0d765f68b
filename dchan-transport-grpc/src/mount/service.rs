//! The service that the application adds to its server.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{BoxError, extract::ConnectInfo};
use bytes::Bytes;
use dchan_core::Addr;
use futures::future::BoxFuture;
use http::{Request, Response};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::{mpsc, oneshot};
use tonic::{
    Status,
    body::Body,
    codegen::Service,
    server::NamedService,
    transport::server::{TcpConnectInfo, TlsConnectInfo},
};

use super::ClientInfo;
use crate::call::{LINK_PATH, rejection};

/// The gRPC service through which other nodes reach a [mounted](crate::GrpcTransport::mounted) node.
///
/// Pass it to a [`MountedServer`](super::MountedServer), to tonic's `Server::add_service`, or to axum's
/// `Router::route_service` with [`PATH`](Self::PATH). While the node does not run, it answers with the status `UNAVAILABLE`.
#[derive(Clone, Debug)]
pub struct GrpcService {
    pub(super) slot: Arc<ListenerSlot>,
}

/// The queue of the node's listener. It is `None` before the node has started, and closed after it has stopped.
pub(super) type ListenerSlot = Mutex<Option<mpsc::Sender<MountedCall>>>;

/// A call on its way to the listener. The client has not been checked yet.
pub(super) struct MountedCall {
    /// `None` if the server does not tell the client's address.
    pub(super) peer: Option<Addr>,
    pub(super) chain: Option<Arc<Vec<CertificateDer<'static>>>>,
    pub(super) body: Body,
    pub(super) respond: oneshot::Sender<Response<Body>>,
}

impl GrpcService {
    /// The HTTP path of the service's only method.
    pub const PATH: &str = LINK_PATH;

    /// The value for tonic's `Server::initial_connection_window_size`, in bytes.
    ///
    /// HTTP/2 closes a connection on which too many small messages are unread, and derives that limit from this window.
    /// This value is 32 times the default window of a stream, and lets messages of 16 bytes fill that. Keep the ratio if
    /// you raise the window of streams. With the default connection window, which `axum::serve` cannot change, a node
    /// that falls about 2,500 small messages behind loses the connection, and has to connect again.
    pub const CONNECTION_WINDOW: u32 = 32 << 20;

    /// Queues a call for the node, and returns where its response will arrive.
    fn offer(&self, request: Request<Body>) -> oneshot::Receiver<Response<Body>> {
        let (head, body) = request.into_parts();
        let from_axum = head.extensions.get::<ConnectInfo<ClientInfo>>().map(|info| &info.0.0);
        let tls = head.extensions.get::<TlsConnectInfo<TcpConnectInfo>>().or(from_axum);
        let tcp = tls.map(TlsConnectInfo::get_ref).or_else(|| head.extensions.get());

        let (respond, response) = oneshot::channel();
        let call = MountedCall {
            peer: tcp.and_then(TcpConnectInfo::remote_addr).map(Addr::from),
            chain: tls.and_then(TlsConnectInfo::peer_certs),
            body,
            respond,
        };

        if let Some(listener) = &*self.slot.lock() {
            // If the node has stopped or is far behind, the call is dropped, and so gets no response from it.
            let _refused = listener.try_send(call);
        }
        response
    }
}

impl NamedService for GrpcService {
    const NAME: &str = "dchan.v1.Transport";
}

impl<B> Service<Request<B>> for GrpcService
where
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        if let Some(rejection) = rejection(&request) {
            return Box::pin(async { Ok(rejection.map(|()| Body::empty())) });
        }

        let response = self.offer(request.map(Body::new));
        Box::pin(async {
            // Other nodes take this status for silence, and try again.
            let unavailable = |_| {
                Status::unavailable(
                    "the server runs, but its dchan node has not started, has stopped or is busy",
                )
                .into_http()
            };
            Ok(response.await.unwrap_or_else(unavailable))
        })
    }
}
