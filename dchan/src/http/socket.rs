//! Cuts off clients that stop reading.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

/// How long a write may wait for the client to read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for the stream of a call. That outlasts the 60 s after which its server gives up by default, so that the
/// server's limit is the one that counts.
const LONG_WRITE_TIMEOUT: Duration = Duration::from_secs(75);

/// How long the writes of one connection may wait. Clones share the setting.
#[derive(Clone, Default)]
pub(super) struct WriteTimeout {
    is_long: Arc<AtomicBool>,
}

impl WriteTimeout {
    pub(super) fn set_long(&self, is_long: bool) {
        self.is_long.store(is_long, Relaxed);
    }

    fn duration(&self) -> Duration {
        if self.is_long.load(Relaxed) {
            LONG_WRITE_TIMEOUT
        } else {
            WRITE_TIMEOUT
        }
    }
}

/// A socket whose writes fail if the client does not read within a [`WriteTimeout`].
pub(super) struct TimedWrites<S> {
    socket: S,
    timeout: WriteTimeout,
    /// When the blocked write fails. It has no meaning unless `is_blocked` is set.
    deadline: Pin<Box<Sleep>>,
    /// Whether a write is waiting for the client.
    is_blocked: bool,
}

impl<S> TimedWrites<S> {
    pub(super) fn new(socket: S, timeout: WriteTimeout) -> Self {
        Self { socket, timeout, deadline: Box::pin(sleep(WRITE_TIMEOUT)), is_blocked: false }
    }

    /// Returns the result of a write, or an error if it has been blocked for too long.
    fn timed<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.is_blocked = false;
            return written;
        }

        // The time counts from the first poll that could not write.
        if !self.is_blocked {
            self.is_blocked = true;
            self.deadline.as_mut().reset(Instant::now() + self.timeout.duration());
        }
        ready!(self.deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimedWrites<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimedWrites<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.timed(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.timed(cx, written)
    }

    /// Without this, hyper copies each message into a buffer of the connection, which never shrinks.
    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.socket).poll_flush(cx);
        self.timed(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut_down = Pin::new(&mut self.socket).poll_shutdown(cx);
        self.timed(cx, shut_down)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_slowly_is_served_and_one_that_does_not_is_cut_off() {
        let (mut client, server) = duplex(1);
        let timeout = WriteTimeout::default();
        let mut server = TimedWrites::new(server, timeout.clone());
        let writing = tokio::spawn(async move { (server.write_all(&[7; 10]).await, server) });
        for _ in 0..10 {
            sleep(WRITE_TIMEOUT * 2 / 3).await;
            assert_eq!(client.read_u8().await.unwrap(), 7);
        }
        let (written, mut server) = writing.await.unwrap();
        written.unwrap();
        let start = Instant::now();
        let error = server.write_all(&[7; 10]).await.unwrap_err();
        assert_eq!((error.kind(), start.elapsed()), (io::ErrorKind::TimedOut, WRITE_TIMEOUT));

        client.read_u8().await.unwrap();
        timeout.set_long(true);
        let start = Instant::now();
        server.write_all(&[7; 10]).await.unwrap_err();
        assert_eq!(start.elapsed(), LONG_WRITE_TIMEOUT);
    }
}
