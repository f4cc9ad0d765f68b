//! One future for h2's client and server connections, so that the rest of the crate need not tell them apart.

use std::{
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use h2::{RecvStream, server::SendResponse};
use http::Request;

use crate::{http2, rope::Rope, secure::Socket};

/// A future that drives the I/O of an HTTP/2 connection until it ends. Errors are reported through its streams.
///
/// [`H2Future`] is the only implementation outside of tests.
pub(crate) trait Http2Future: Future<Output = ()> + Send + Unpin + 'static {
    /// Makes the future end as soon as everything is written: no further stream will be opened.
    fn close_when_written(&mut self);
}

/// An HTTP/2 connection of the dialler or of the listener.
pub(crate) enum H2Future {
    Client(h2::client::Connection<Socket, Rope>),
    Server(ServerConnection),
}

/// A listener's connection whose first call has been accepted.
pub(crate) struct ServerConnection {
    connection: h2::server::Connection<Socket, Rope>,
    calls: Box<dyn Calls>,
    /// The number of calls for which the connection's window is set.
    window_for: usize,
}

/// The calls of a listener's connection. There are several if the peer is a proxy that pools its connections.
pub(crate) trait Calls: Send {
    /// Takes a call that has come after the first one.
    fn offer(&self, request: Request<RecvStream>, respond: SendResponse<Rope>);

    /// Returns the number of calls that are in use.
    fn count(&self) -> usize;
}

impl ServerConnection {
    pub(crate) fn new(
        connection: h2::server::Connection<Socket, Rope>,
        calls: impl Calls + 'static,
    ) -> Self {
        Self { connection, calls: Box::new(calls), window_for: 1 }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // The count is zero while the last bytes are written.
        let count = self.calls.count().max(1);
        if count != self.window_for {
            self.window_for = count;
            self.connection.set_target_window_size(http2::listener_window(count));
        }

        // Polling for further calls is what drives the I/O of a server's connection.
        while let Some(Ok((request, respond))) = ready!(self.connection.poll_accept(cx)) {
            self.calls.offer(request, respond);
        }
        Poll::Ready(())
    }
}

impl Future for H2Future {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match &mut *self {
            Self::Client(connection) => pin!(connection).poll(cx).map(|_error_for_streams| ()),
            Self::Server(server) => server.poll(cx),
        }
    }
}

impl Http2Future for H2Future {
    fn close_when_written(&mut self) {
        // A client's connection ends by itself, because `start_call` has dropped its handle for requests.
        if let Self::Server(server) = self {
            server.connection.graceful_shutdown();
        }
    }
}
