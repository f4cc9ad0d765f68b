use std::error::Error;

use dchan_core::{Addr, ErrorKind, TransportError, tls::explain};
use quinn::{ConnectionError, StoppedError, TransportErrorCode, VarInt, WriteError};

/// The application error code of a connection that was closed after both directions had ended and were read.
pub(crate) const CODE_DONE: VarInt = VarInt::from_u32(0);
/// The application error code of a connection that was closed before that.
pub(crate) const CODE_ABORTED: VarInt = VarInt::from_u32(1);

/// The beginning of the rustls message for a certificate that is not valid yet. quinn keeps only the text of these
/// errors.
const NOT_VALID_YET: &str = "certificate not valid yet";

/// The error of a connection that was lost or not established.
pub(crate) fn connection_error(
    operation: &'static str,
    peer: &Addr,
    error: ConnectionError,
) -> TransportError {
    let kind = match &error {
        // The clock of this machine may not be set yet: a dialler tries again.
        ConnectionError::TransportError(error)
            if operation == "dial" && error.reason.contains(NOT_VALID_YET) =>
        {
            ErrorKind::Unreachable
        }
        ConnectionError::TransportError(error) if is_crypto(error.code) => ErrorKind::Refused,
        ConnectionError::ConnectionClosed(close) if is_crypto(close.error_code) => {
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
        ConnectionError::ConnectionClosed(close) if is_crypto(close.error_code) => {
            let alert = u64::from(close.error_code) as u8;
            failure.because(format!("{} ({error})", explain(alert)))
        }
        _ => failure.because(error),
    }
}

/// Whether the code stands for a TLS alert, about a certificate or the protocol.
fn is_crypto(code: TransportErrorCode) -> bool {
    (0x100..0x200).contains(&u64::from(code))
}

/// The error of a stream that could not be written to.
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

/// Checks the result of waiting for the acknowledgement of a finished stream. A peer that closed the connection with
/// [`CODE_DONE`] has read everything.
pub(crate) fn check_acknowledged(
    operation: &'static str,
    peer: &Addr,
    result: Result<Option<VarInt>, StoppedError>,
) -> Result<(), TransportError> {
    match result {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err(broken(operation, peer, "the peer stopped reading")),
        Err(StoppedError::ConnectionLost(ConnectionError::ApplicationClosed(close)))
            if close.error_code == CODE_DONE =>
        {
            Ok(())
        }
        Err(StoppedError::ConnectionLost(lost)) => Err(broken(operation, peer, lost)),
        Err(error) => Err(broken(operation, peer, error)),
    }
}

/// The error of a sink, which reports every lost connection as broken, whichever side is at fault.
fn broken(
    operation: &'static str,
    peer: &Addr,
    cause: impl Into<Box<dyn Error + Send + Sync>>,
) -> TransportError {
    TransportError::new(ErrorKind::Broken, operation, peer).because(cause)
}
