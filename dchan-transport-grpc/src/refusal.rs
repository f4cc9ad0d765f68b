//! Captures the reason why a peer refuses a connection.
//!
//! h2 reduces a socket error to a short text. A wrapper around the socket therefore records the original reason while
//! HTTP/2 reads from it. The wrapper also limits how much HTTP/2 reads without yielding.

use std::{
    io,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

use dchan_core::{ErrorKind, TransportError};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::error;

/// The number of bytes to read before yielding. HTTP/2 would otherwise read until its window is full, which is more
/// than the CPU caches hold.
const READ_BUDGET: usize = 256 * 1024;
/// The possible first bytes from a peer that speaks TLS: the record types of an alert and of a handshake.
const TLS_RECORD_TYPES: [u8; 2] = [21, 22];

/// Why the peer refused the connection, if that is known. Clones share the reason.
#[derive(Clone, Debug, Default)]
pub(crate) struct RefusalReason(Arc<OnceLock<String>>);

impl RefusalReason {
    /// Replaces an error of HTTP/2 by the reason for the refusal, if there is one.
    pub(crate) fn explain(&self, error: TransportError) -> TransportError {
        match self.0.get() {
            Some(why) => TransportError::new(ErrorKind::Refused, error.operation, &error.peer)
                .because(why.clone()),
            None => error,
        }
    }

    /// Records the reason, unless there is one already: later errors follow from the first.
    fn record(&self, reason: String) {
        let _already_known = self.0.set(reason);
    }
}

/// Whether this node uses TLS on a socket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encryption {
    Tls,
    PlainText,
}

/// A socket that notes why the peer refuses the connection.
pub(crate) struct RefusalDetector<S> {
    socket: S,
    encryption: Encryption,
    /// Whether any read has succeeded.
    has_read: bool,
    /// The number of bytes read since a read last returned `Pending`.
    read_since_yield: usize,
    reason: RefusalReason,
}

impl<S: AsyncRead + AsyncWrite + Unpin> RefusalDetector<S> {
    pub(crate) fn new(socket: S, encryption: Encryption) -> Self {
        Self {
            socket,
            encryption,
            has_read: false,
            read_since_yield: 0,
            reason: RefusalReason::default(),
        }
    }

    /// Returns a handle that shows the reason as soon as the socket has read it.
    pub(crate) fn reason(&self) -> RefusalReason {
        self.reason.clone()
    }

    /// Checks the first byte that the peer has sent, if any. A node without a certificate would take a TLS record for
    /// malformed HTTP/2, which would not tell the operator what is wrong.
    fn on_first_read(&mut self, first_byte: Option<&u8>) {
        self.has_read = true;

        let peer_speaks_tls = first_byte.is_some_and(|byte| TLS_RECORD_TYPES.contains(byte));
        if peer_speaks_tls && self.encryption == Encryption::PlainText {
            self.reason
                .record("the peer speaks TLS, and this node has no certificate".to_owned());
        }
    }

    /// Returns the result of a write. If the write failed because the peer closed the connection, first reads what the
    /// peer sent before closing.
    ///
    /// A refusing peer sends its reason and then closes the connection. The next write fails, and HTTP/2 would then
    /// stop reading without seeing the reason.
    fn check_written<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};

        let Poll::Ready(Err(error)) = &written else {
            return written;
        };

        let is_closed = matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset);
        if is_closed && !self.has_read {
            // This read is only for the reason that it records. It is pending if the runtime has not noticed yet that
            // the socket is readable. That does not last, because the socket is closed.
            let mut discarded = [0; 1024];
            ready!(Pin::new(self).poll_read(cx, &mut ReadBuf::new(&mut discarded)))?;
        }
        written
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for RefusalDetector<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read_since_yield >= READ_BUDGET {
            // The socket may have more, so this asks to be polled again.
            self.read_since_yield = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let filled_before = buffer.filled().len();
        let Poll::Ready(result) = Pin::new(&mut self.socket).poll_read(cx, buffer) else {
            self.read_since_yield = 0;
            return Poll::Pending;
        };
        self.read_since_yield += buffer.filled().len() - filled_before;

        match &result {
            Ok(()) if self.has_read => {}
            Ok(()) => self.on_first_read(buffer.filled().get(filled_before)),
            Err(error) => {
                if let Some(reason) = error::tls_refusal(error) {
                    self.reason.record(reason);
                }
            }
        }
        Poll::Ready(result)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for RefusalDetector<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.check_written(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = match bytes {
            // A plain write is cheaper in the kernel than a vectored one.
            [only] => Pin::new(&mut self.socket).poll_write(cx, only),
            _ => Pin::new(&mut self.socket).poll_write_vectored(cx, bytes),
        };
        self.check_written(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.socket).poll_flush(cx);
        self.check_written(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
