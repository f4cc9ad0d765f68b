//! The codes with which a connection is closed, and the conversion of quinn's errors into transport errors.

use std::{error::Error, ops::Range};

use dchan_core::{Addr, ErrorKind, TransportError, tls::explain};
use quinn::{ConnectionError, StoppedError, TransportErrorCode, VarInt, WriteError};

/// The application error code of a connection that was closed after both directions had ended and were read.
pub(crate) const CODE_DONE: VarInt = VarInt::from_u32(0);
/// The application error code of a connection that was closed while a direction was still open or unread.
pub(crate) const CODE_ABORTED: VarInt = VarInt::from_u32(1);

/// The beginning of the rustls message for a certificate that is not valid yet. quinn keeps only the text of these
/// errors.
const NOT_VALID_YET: &str = "certificate not valid yet";

/// The QUIC error codes that stand for TLS alerts. The low byte is the number of the alert (RFC 9001, section 4.8).
const TLS_ALERT_CODES: Range<u64> = 0x100..0x200;

/// Returns the error of a connection that was lost or not established.
pub(crate) fn connection_error(
    operation: &'static str,
    peer: &Addr,
    error: ConnectionError,
) -> TransportError {
    let kind = match &error {
        // This machine's clock may not be set yet. A starting node gives up after `Refused`, but not after this kind.
        ConnectionError::TransportError(error)
            if operation == "dial" && error.reason.contains(NOT_VALID_YET) =>
        {
            ErrorKind::Unreachable
        }
        ConnectionError::TransportError(error) if is_tls_alert(error.code) => ErrorKind::Refused,
        ConnectionError::ConnectionClosed(close) if is_tls_alert(close.error_code) => {
            ErrorKind::Refused
        }
        ConnectionError::VersionMismatch => ErrorKind::Refused,
        ConnectionError::TransportError(_) => ErrorKind::Protocol,
        ConnectionError::CidsExhausted => ErrorKind::Exhausted,
        _ => ErrorKind::Broken,
    };

    let failure = TransportError::new(kind, operation, peer);
    match &error {
        // The peer sends only the number of a TLS alert, without a reason.
        ConnectionError::ConnectionClosed(close) if is_tls_alert(close.error_code) => {
            let alert = u64::from(close.error_code) as u8;
            failure.because(format!("{} ({error})", explain(alert)))
        }
        _ => failure.because(error),
    }
}

/// Whether the code stands for a TLS alert, about a certificate or the protocol.
fn is_tls_alert(code: TransportErrorCode) -> bool {
    TLS_ALERT_CODES.contains(&u64::from(code))
}

/// Returns the error of a stream that could not be written to.
pub(crate) fn write_error(
    operation: &'static str,
    peer: &Addr,
    error: WriteError,
) -> TransportError {
    match error {
        WriteError::ConnectionLost(lost) => broken(operation, peer, lost),
        error => broken(operation, peer, error),
    }
}

/// Checks the result of waiting for the acknowledgement of a finished stream. quinn yields `None` if the peer has
/// received all of it, and an error code if the peer has stopped reading.
pub(crate) fn check_acknowledged(
    operation: &'static str,
    peer: &Addr,
    result: Result<Option<VarInt>, StoppedError>,
) -> Result<(), TransportError> {
    match result {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err(broken(operation, peer, "the peer stopped reading")),
        // The close can arrive before the last acknowledgement. Its code says that the peer has read everything.
        Err(StoppedError::ConnectionLost(ConnectionError::ApplicationClosed(close)))
            if close.error_code == CODE_DONE =>
        {
            Ok(())
        }
        Err(StoppedError::ConnectionLost(lost)) => Err(broken(operation, peer, lost)),
        Err(error) => Err(broken(operation, peer, error)),
    }
}

/// Returns the error of a sink, which reports every lost connection as broken, whichever side is at fault.
fn broken(
    operation: &'static str,
    peer: &Addr,
    cause: impl Into<Box<dyn Error + Send + Sync>>,
) -> TransportError {
    TransportError::new(ErrorKind::Broken, operation, peer).because(cause)
}
