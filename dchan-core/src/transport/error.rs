//! The errors of transports, and what they reveal about the peer.

use std::{error::Error, io, iter};

use crate::Addr;

/// ENFILE, EMFILE and ENOBUFS, for which the standard library has no kinds.
const EXHAUSTION_ERRNOS: [i32; 3] = if cfg!(windows) {
    [10024, 10024, 10055]
} else if cfg!(any(target_os = "linux", target_os = "android")) {
    [23, 24, 105]
} else {
    [23, 24, 55]
};

/// EAFNOSUPPORT, for which the standard library has no kind: this machine has no IPv6, or no IPv4.
pub(super) const FAMILY_NOT_SUPPORTED: i32 = if cfg!(windows) {
    10047
} else if cfg!(any(target_os = "linux", target_os = "android")) {
    97
} else {
    47
};

/// The category of a transport error. The core decides whether to retry from this value alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The transport cannot use this address. Retrying does not help.
    Address,
    /// The address to listen on is in use.
    InUse,
    /// No node answers at the address.
    Unreachable,
    /// The operation timed out.
    TimedOut,
    /// An established connection has failed.
    Broken,
    /// The peer or this node refused the connection, for example because of a certificate or because TLS is missing.
    Refused,
    /// The peer sent bytes that are not valid frames.
    Protocol,
    /// This machine has run out of sockets, memory or ports, or has no local address to connect from.
    Exhausted,
}

impl ErrorKind {
    /// Returns whether a retry can succeed without a change of configuration.
    pub fn is_transient(self) -> bool {
        !matches!(self, Self::Address | Self::Refused)
    }

    /// Returns the label value for this kind in metrics.
    pub fn word(self) -> &'static str {
        match self {
            Self::Address => "address",
            Self::InUse => "in_use",
            Self::Unreachable => "unreachable",
            Self::TimedOut => "timed_out",
            Self::Broken => "broken",
            Self::Refused => "refused",
            Self::Protocol => "protocol",
            Self::Exhausted => "exhausted",
        }
    }
}

impl std::fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Address => "unusable address",
            Self::InUse => "address in use",
            Self::Unreachable => "unreachable",
            Self::TimedOut => "timed out",
            Self::Broken => "connection broken",
            Self::Refused => "refused",
            Self::Protocol => "protocol error",
            Self::Exhausted => "out of resources",
        })
    }
}

/// A transport error, consisting of its kind, the failed operation, the peer and the cause.
#[derive(Debug, thiserror::Error)]
#[error("{operation} {peer}: {kind}")]
#[non_exhaustive]
pub struct TransportError {
    /// The kind of failure.
    pub kind: ErrorKind,
    /// The operation that failed: "listen at", "dial", "send to" or "receive from".
    pub operation: &'static str,
    /// The address of the peer, or the listen address.
    pub peer: Addr,
    /// The underlying error.
    #[source]
    pub source: Option<Box<dyn Error + Send + Sync>>,
}

impl TransportError {
    /// Creates an error without a cause.
    pub fn new(kind: ErrorKind, operation: &'static str, peer: &Addr) -> Self {
        Self { kind, operation, peer: peer.clone(), source: None }
    }

    /// Creates an error from an I/O error, and derives its kind.
    ///
    /// The kind also depends on `operation`, which must be "dial" for errors from
    /// [`Transport::dial`](crate::Transport::dial).
    pub fn io(operation: &'static str, peer: &Addr, source: io::Error) -> Self {
        use io::ErrorKind as Io;
        let kind = match source.kind() {
            Io::AddrInUse => ErrorKind::InUse,
            // No port is left, or the address is an IPv6 one and this machine has none.
            Io::AddrNotAvailable if operation == "dial" => ErrorKind::Exhausted,
            Io::AddrNotAvailable | Io::InvalidInput => ErrorKind::Address,
            Io::ConnectionRefused | Io::HostUnreachable | Io::NetworkUnreachable | Io::NotFound => {
                ErrorKind::Unreachable
            }
            Io::TimedOut => ErrorKind::TimedOut,
            Io::InvalidData => ErrorKind::Protocol,
            Io::OutOfMemory | Io::QuotaExceeded => ErrorKind::Exhausted,
            _ if source.raw_os_error().is_some_and(|code| EXHAUSTION_ERRNOS.contains(&code)) => {
                ErrorKind::Exhausted
            }
            _ => ErrorKind::Broken,
        };
        Self::new(kind, operation, peer).because(source)
    }

    /// Turns [`Broken`](ErrorKind::Broken) into [`Unreachable`](ErrorKind::Unreachable). Use this for errors of
    /// [`Transport::dial`](crate::Transport::dial), where no connection was established yet.
    #[must_use]
    pub fn before_it_stood(mut self) -> Self {
        if self.kind == ErrorKind::Broken {
            self.kind = ErrorKind::Unreachable;
        }
        self
    }

    /// Returns whether the connection was refused at every address of the host that this machine has a route to.
    ///
    /// This means that no process listens on the port, or that a firewall rejects the connection. Such an error has the
    /// kind [`Unreachable`](ErrorKind::Unreachable).
    ///
    /// The method looks for an [`io::Error`] of the kind [`ConnectionRefused`](io::ErrorKind::ConnectionRefused) in the
    /// chain of causes. Transports that use [`io`](Self::io) and [`Addr::reach`] provide one.
    pub fn is_port_closed(&self) -> bool {
        self.io_cause()
            .is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Returns whether a dial got no response at all, neither from the peer's host nor from a node, proxy or other
    /// program on it.
    pub(crate) fn is_unanswered(&self) -> bool {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};

        if matches!(self.kind, ErrorKind::TimedOut | ErrorKind::Exhausted) {
            return true;
        }
        self.io_cause().is_some_and(|error| {
            matches!(error.kind(), HostUnreachable | NetworkUnreachable | TimedOut)
        })
    }

    /// Returns whether this machine cannot send to the address, for example because it has no IPv6 or no free port.
    /// Such an error reveals nothing about the peer.
    pub(super) fn is_without_route(&self) -> bool {
        use io::ErrorKind::{AddrNotAvailable, NetworkUnreachable};
        self.io_cause().is_some_and(|error| {
            matches!(error.kind(), AddrNotAvailable | NetworkUnreachable)
                || error.raw_os_error() == Some(FAMILY_NOT_SUPPORTED)
        })
    }

    /// Returns the first [`io::Error`] among the causes.
    fn io_cause(&self) -> Option<&io::Error> {
        iter::successors(self.source(), |&error| error.source())
            .find_map(|error| error.downcast_ref())
    }

    /// Sets the underlying error.
    #[must_use]
    pub fn because(mut self, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_is_missing_here_may_be_dialled_again() {
        let at = "localhost:1".parse().unwrap();
        let kind = |operation| {
            TransportError::io(operation, &at, io::ErrorKind::AddrNotAvailable.into()).kind
        };
        assert!(kind("dial").is_transient());
        assert_eq!(kind("listen at"), ErrorKind::Address);
    }
}
