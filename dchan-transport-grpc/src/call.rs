//! Starts and accepts the gRPC call that carries a connection: `Link` in `proto/dchan.proto`.

use std::future::poll_fn;

use dchan_core::{Addr, ErrorKind, TransportError};
use h2::{RecvStream, SendStream, server};
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode,
    header::{CONTENT_TYPE, TE},
};
use tonic::Status;

use crate::{
    connection::Http2Connection, error, h2_future::H2Future, http2, rope::Rope, secure::Socket,
};

/// The HTTP path of the method `Link`.
pub(crate) const LINK_PATH: &str = "/dchan.v1.Transport/Link";
const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Both directions of a call that the server has accepted.
pub(crate) struct Call {
    pub(crate) outgoing: SendStream<Rope>,
    pub(crate) incoming: RecvStream,
    /// The trailers with which a server ends its stream. `None` for a client.
    pub(crate) trailers: Option<HeaderMap>,
}

/// Makes the call, and returns when the server has accepted it. Dropping the future closes the socket.
pub(crate) async fn start_call(
    socket: Socket,
    to: &Addr,
) -> Result<(Http2Connection, Call), TransportError> {
    let broken = |error| error::http_error("dial", to, &error);
    let (mut requests, connection) = http2::client().handshake(socket).await.map_err(broken)?;
    let connection = Http2Connection::new(H2Future::Client(connection));

    let request = Request::builder()
        .method(Method::POST)
        .uri(format!("http://{to}{LINK_PATH}"))
        .header(TE, "trailers")
        .header(CONTENT_TYPE, GRPC_CONTENT_TYPE)
        .body(())
        .map_err(|error| TransportError::new(ErrorKind::Address, "dial", to).because(error))?;

    // The connection has no task for its I/O, so each wait on it goes through `run_until`, which does that meanwhile.
    connection
        .run_until(poll_fn(|cx| requests.poll_ready(cx)))
        .await
        .map_err(broken)?;
    // Here and in `send_response`, the flag says whether the headers also end this side's direction.
    let (response, outgoing) = requests.send_request(request, false).map_err(broken)?;
    // Once the request handle is dropped, the connection closes with its last stream.
    drop(requests);

    let response = connection.run_until(response).await.map_err(broken)?;
    let (head, incoming) = response.into_parts();
    // A gRPC status belongs in the trailers. In the headers, it means that the server has ended the call at once.
    if let Some(status) = Status::from_header_map(&head.headers) {
        return Err(error::status_error("dial", to, status));
    }
    if head.status != StatusCode::OK || !is_grpc(&head.headers) {
        let reason =
            format!("expected an answer of gRPC, and there was HTTP status {}", head.status);
        let kind = error::http_status_kind(head.status);
        return Err(TransportError::new(kind, "dial", to).because(reason));
    }

    Ok((connection, Call { outgoing, incoming, trailers: None }))
}

/// Waits for the client's call and accepts it. Other calls are rejected. Dropping the future closes the socket.
pub(crate) async fn accept_call(
    socket: Socket,
    peer: &Addr,
) -> Result<(Http2Connection, Call), TransportError> {
    let broken = |error| error::http_error("accept from", peer, &error);
    let mut connection: server::Connection<_, _> =
        http2::server().handshake(socket).await.map_err(broken)?;

    loop {
        let Some(call) = connection.accept().await else {
            return Err(TransportError::new(ErrorKind::Broken, "accept from", peer));
        };
        let (request, mut respond) = call.map_err(broken)?;
        if let Some(rejection) = rejection(&request) {
            respond.send_response(rejection, true).map_err(broken)?;
            continue;
        }

        // The headers of the response tell the client that its call is accepted.
        let outgoing = respond.send_response(response(StatusCode::OK), false).map_err(broken)?;
        let connection = Http2Connection::new(H2Future::Server(connection));
        // This poll writes those headers to the socket, because the client is waiting for them.
        connection.poll_if_woken();

        // The sink sends the trailers when it is closed. Status 0 is OK.
        let mut trailers = HeaderMap::new();
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
        let call = Call { outgoing, incoming: request.into_body(), trailers: Some(trailers) };
        return Ok((connection, call));
    }
}

/// Returns the error response for a request that is not a call of [`LINK_PATH`], or `None` for a valid call.
fn rejection(request: &Request<RecvStream>) -> Option<Response<()>> {
    if !is_grpc(request.headers()) {
        return Some(response(StatusCode::UNSUPPORTED_MEDIA_TYPE));
    }
    if request.method() == Method::POST && request.uri().path() == LINK_PATH {
        return None;
    }

    // gRPC reports an unknown method with HTTP status 200, and its own status in a header.
    let mut response = response(StatusCode::OK);
    let status = Status::unimplemented(format!("there is only {LINK_PATH}"));
    // This fails only for text that is not allowed in a header.
    let _added = status.add_header(response.headers_mut());
    Some(response)
}

/// Returns the head of a response with the content type of gRPC.
fn response(status: StatusCode) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Returns whether the content type is that of gRPC. It may have a suffix, as in `application/grpc+proto`.
fn is_grpc(headers: &HeaderMap) -> bool {
    let Some(content_type) = headers.get(CONTENT_TYPE) else {
        return false;
    };
    content_type.as_bytes().starts_with(GRPC_CONTENT_TYPE.as_bytes())
}
