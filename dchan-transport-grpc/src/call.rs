//! Starts and accepts the gRPC call that carries a connection: `Link` in `proto/dchan.proto`.

use std::future::poll_fn;

use dchan_core::{Addr, ErrorKind, FrameBatch, TransportError};
use h2::{
    RecvStream, SendStream,
    server::{self, SendResponse},
};
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode,
    header::{CONTENT_TYPE, TE},
};
use tonic::{Code, Status};

use crate::{
    codec, connection::Http2Connection, error, h2_future::H2Future, http2, rope::Rope,
    secure::Socket,
};

/// The HTTP path of the method `Link`. It is the same for all wire versions, so that nodes can tell each other theirs.
pub(crate) const LINK_PATH: &str = "/dchan.v1.Transport/Link";
const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Both directions of a call.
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
    let response = connection.run_until(response).await.map_err(broken)?;
    let incoming = check_response(response, to)?;

    // Once the request handle is dropped, the connection closes with its last stream.
    drop(requests);
    Ok((connection, Call { outgoing, incoming, trailers: None }))
}

/// Returns the server's direction of a call, if its response says that it has accepted the call.
fn check_response(response: Response<RecvStream>, to: &Addr) -> Result<RecvStream, TransportError> {
    let (head, incoming) = response.into_parts();
    let no_service = |answer: String| {
        TransportError::new(ErrorKind::Refused, "dial", to).because(error::NoService(answer))
    };

    // A gRPC status belongs in the trailers. In the headers, it means that the server has ended the call at once.
    if let Some(status) = Status::from_header_map(&head.headers) {
        return Err(match status.code() {
            Code::Unimplemented => no_service(status.to_string()),
            _ => error::status_error("dial", to, status),
        });
    }
    if head.status == StatusCode::NOT_FOUND {
        return Err(no_service(format!("HTTP status {}", head.status)));
    }
    if head.status != StatusCode::OK || !is_grpc(&head.headers) {
        let reason = format!(
            "expected an answer of gRPC, and there was HTTP status {}: if a proxy is there, its log has the cause",
            head.status
        );
        let kind = error::http_status_kind(head.status);
        return Err(TransportError::new(kind, "dial", to).because(reason));
    }

    Ok(incoming)
}

/// A valid call that the listener has not answered yet.
pub(crate) struct Offer {
    incoming: RecvStream,
    respond: SendResponse<Rope>,
}

impl Offer {
    /// Returns `None`, and rejects the request, if it is not a call of [`LINK_PATH`].
    pub(crate) fn new(
        request: Request<RecvStream>,
        mut respond: SendResponse<Rope>,
    ) -> Option<Self> {
        let Some(rejection) = rejection(&request) else {
            return Some(Self { incoming: request.into_body(), respond });
        };

        // This fails only if the client has given the request up.
        let _sent = respond.send_response(rejection, true);
        None
    }

    /// Tells the client that its call is accepted.
    pub(crate) fn accept(
        mut self,
        connection: &Http2Connection,
        peer: &Addr,
    ) -> Result<Call, TransportError> {
        let answered = connection.poll_after(|| {
            let mut outgoing = self.respond.send_response(response(StatusCode::OK), false)?;
            outgoing.send_data(first_message(), false)?;
            Ok(outgoing)
        });
        let outgoing = answered.map_err(|error| error::http_error("accept from", peer, &error))?;

        Ok(Call { outgoing, incoming: self.incoming, trailers: Some(ok_trailers()) })
    }
}

/// Waits for the first call on a connection. Other requests are rejected. Dropping the future closes the socket.
pub(crate) async fn await_call(
    socket: Socket,
    peer: &Addr,
) -> Result<(server::Connection<Socket, Rope>, Offer), TransportError> {
    let broken = |error| error::http_error("accept from", peer, &error);
    let mut connection = http2::server().handshake(socket).await.map_err(broken)?;

    while let Some(call) = connection.accept().await {
        let (request, respond) = call.map_err(broken)?;
        if let Some(offer) = Offer::new(request, respond) {
            return Ok((connection, offer));
        }
    }
    Err(TransportError::new(ErrorKind::Broken, "accept from", peer))
}

/// Returns the message without frames that follows the headers of a response. It makes a proxy pass on headers that it
/// would otherwise hold back, as nginx 1.22 does with TLS.
pub(crate) fn first_message() -> Rope {
    codec::encode(&mut FrameBatch::new())
}

/// Returns the trailers with which a server ends its direction. Status 0 is OK.
pub(crate) fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}

/// Returns the error response for a request that is not a call of [`LINK_PATH`], or `None` for a valid call.
pub(crate) fn rejection<B>(request: &Request<B>) -> Option<Response<()>> {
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
pub(crate) fn response(status: StatusCode) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Returns whether the content type is that of gRPC. It may have a suffix, as in `application/grpc+proto`.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let Some(content_type) = headers.get(CONTENT_TYPE) else {
        return false;
    };
    content_type.as_bytes().starts_with(GRPC_CONTENT_TYPE.as_bytes())
}
