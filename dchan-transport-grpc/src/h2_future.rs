//! One future for h2's client and server connections, so that the rest of the crate need not tell them apart.

use std::{
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use crate::{rope::Rope, secure::Socket};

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
    Server(h2::server::Connection<Socket, Rope>),
}

impl Future for H2Future {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match &mut *self {
            Self::Client(connection) => pin!(connection).poll(cx).map(|_error_for_streams| ()),
            // Polling for further calls is what drives the I/O of a server's connection.
            Self::Server(connection) => loop {
                match ready!(connection.poll_accept(cx)) {
                    // A connection carries only one call. Dropping a further call refuses it.
                    Some(Ok(_another)) => {}
                    Some(Err(_)) | None => return Poll::Ready(()),
                }
            },
        }
    }
}

impl Http2Future for H2Future {
    fn close_when_written(&mut self) {
        // A client's connection ends by itself, because `start_call` has dropped its handle for requests.
        if let Self::Server(connection) = self {
            connection.graceful_shutdown();
        }
    }
}
