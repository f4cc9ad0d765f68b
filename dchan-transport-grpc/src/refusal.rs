//! Captures the reason why a peer refuses a connection.
//!
//! h2 reduces a socket error to a short text. A wrapper around the socket therefore records the original reason while
//! HTTP/2 reads from it.

use std::{
    io, mem,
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

/// Why the peer refused the connection, if that is known.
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
}

/// A socket that notes why the peer refuses the connection.
pub(crate) struct RefusalDetector<S> {
    socket: S,
    /// The connection has no TLS.
    is_plain: bool,
    has_read: bool,
    /// The number of bytes read since the last yield.
    read: usize,
    reason: RefusalReason,
}

impl<S: AsyncRead + AsyncWrite + Unpin> RefusalDetector<S> {
    pub(crate) fn new(socket: S, is_plain: bool) -> Self {
        Self { socket, is_plain, has_read: false, read: 0, reason: RefusalReason::default() }
    }

    /// The reason, which is known once the socket has read it.
    pub(crate) fn reason(&self) -> RefusalReason {
        self.reason.clone()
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
            // The runtime may not have noticed yet that the socket is readable. It will, because the socket is closed.
            ready!(Pin::new(self).poll_read(cx, &mut ReadBuf::new(&mut [0; 1024])))?;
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
        let before = buffer.filled().len();
        if self.read >= READ_BUDGET {
            self.read = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let Poll::Ready(read) = Pin::new(&mut self.socket).poll_read(cx, buffer) else {
            self.read = 0;
            return Poll::Pending;
        };
        self.read += buffer.filled().len() - before;
        let reason = match &read {
            Err(error) => error::tls_refusal(error),
            Ok(()) if !mem::replace(&mut self.has_read, true) && self.is_plain => {
                let is_tls =
                    buffer.filled().get(before).is_some_and(|byte| TLS_RECORD_TYPES.contains(byte));
                is_tls.then(|| "the peer speaks TLS, and this node has no certificate".to_owned())
            }
            Ok(()) => None,
        };
        if let Some(reason) = reason {
            // Later errors follow from the first one.
            let _known = self.reason.0.set(reason);
        }
        Poll::Ready(read)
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
