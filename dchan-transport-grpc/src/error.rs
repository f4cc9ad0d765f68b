//! Converts the errors of gRPC, HTTP/2 and TLS into transport errors.

use std::{error::Error as _, io};

use dchan_core::{Addr, ErrorKind, TransportError, tls::explain};
use http::StatusCode;
use rustls::CertificateError;
use tonic::{Code, Status};

/// Returns the error of a connection whose call ended with `status`.
pub(crate) fn status_error(operation: &'static str, peer: &Addr, status: Status) -> TransportError {
    let kind = match status.code() {
        // tonic uses these codes for messages that are undecodable or too long.
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::Protocol,
        // An error without a source means that tonic could not parse a message. With a source, the connection failed.
        Code::Internal if status.source().is_none() => ErrorKind::Protocol,
        Code::DeadlineExceeded => ErrorKind::TimedOut,
        Code::Unimplemented | Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Refused,
        Code::ResourceExhausted => ErrorKind::Exhausted,
        _ => ErrorKind::Broken,
    };
    TransportError::new(kind, operation, peer).because(status)
}

/// The reason of an error: the server does not know the transport's method. Contains the server's answer.
#[derive(Debug, thiserror::Error)]
#[error(
    "the server has no dchan service ({0}): check the address, and that the server of a mounted node has its GrpcService"
)]
pub(crate) struct NoService(pub(crate) String);

/// Returns the error kind for an HTTP response that is not gRPC. It is `Refused`, unless the status is one that a proxy
/// returns for a server that is down, slow or overloaded.
pub(crate) fn http_status_kind(status: StatusCode) -> ErrorKind {
    match status {
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE => ErrorKind::Unreachable,
        StatusCode::GATEWAY_TIMEOUT => ErrorKind::TimedOut,
        StatusCode::TOO_MANY_REQUESTS => ErrorKind::Exhausted,
        _ => ErrorKind::Refused,
    }
}

/// Returns the error of a connection whose HTTP/2 failed.
pub(crate) fn http_error(
    operation: &'static str,
    peer: &Addr,
    error: &h2::Error,
) -> TransportError {
    let kind = match error.get_io() {
        // A socket error is classified in the same way as outside of HTTP/2.
        Some(io) => TransportError::io(operation, peer, io.kind().into()).kind,
        None => ErrorKind::Broken,
    };
    TransportError::new(kind, operation, peer).because(error.to_string())
}

/// Converts a failed TLS handshake into a transport error. If one side rejected the other, the kind is `Refused`, which
/// a starting node treats as a configuration error. The exception is a dial that finds a certificate that is not valid
/// yet. Its kind is `Unreachable`, because this machine's clock may not have been set yet.
pub(crate) fn tls_error(operation: &'static str, peer: &Addr, error: io::Error) -> TransportError {
    let Some(why) = tls_refusal(&error) else {
        return TransportError::io(operation, peer, error);
    };

    let is_not_valid_yet = matches!(
        rustls_error(&error),
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }))
    );
    let kind = if is_not_valid_yet && operation == "dial" {
        ErrorKind::Unreachable
    } else {
        ErrorKind::Refused
    };
    TransportError::new(kind, operation, peer).because(why)
}

/// Returns the rustls error that a socket's error wraps, if there is one.
fn rustls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns why one side refused the other in the TLS handshake, or `None` for any other error.
pub(crate) fn tls_refusal(error: &io::Error) -> Option<String> {
    let reason = match rustls_error(error)? {
        rustls::Error::AlertReceived(alert) => {
            format!("{} ({error})", explain(u8::from(*alert)))
        }
        rustls::Error::InvalidMessage(_) => {
            format!("the peer does not speak TLS, as this node does ({error})")
        }
        other => other.to_string(),
    };
    Some(reason)
}
