//! The state that both directions of a connection share, and how the connection is closed.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use dchan_core::Addr;

use crate::{
    close_bypass::close_connection,
    driver::Driver,
    error::{CODE_ABORTED, CODE_DONE},
    socket::Socket,
};

/// A QUIC connection that its sending side, `QuicSink`, and its receiving side, `QuicStream`, share. Once both are
/// dropped, it is closed.
pub(crate) struct QuicConnection {
    pub(crate) quinn: quinn::Connection,
    /// The future that does this connection's I/O. The sink polls it to transmit small batches at once.
    pub(crate) driver: Driver,
    pub(crate) peer: Addr,
    send_closed: AtomicBool,
    receive_closed: AtomicBool,
    /// Keeps the socket open for as long as the connection uses it.
    #[cfg_attr(not(test), expect(dead_code, reason = "it is held, not read"))]
    pub(crate) socket: Arc<Socket>,
}

impl QuicConnection {
    pub(crate) fn new(
        quinn: quinn::Connection,
        driver: Driver,
        peer: Addr,
        socket: Arc<Socket>,
    ) -> Arc<Self> {
        Arc::new(Self {
            quinn,
            driver,
            peer,
            send_closed: AtomicBool::new(false),
            receive_closed: AtomicBool::new(false),
            socket,
        })
    }

    /// Records that the peer has acknowledged all data from this side, including the end of each stream. Dropping the
    /// connection aborts it unless both this and [`mark_receive_closed`](Self::mark_receive_closed) have been called.
    pub(crate) fn mark_send_closed(&self) {
        self.send_closed.store(true, Relaxed);
    }

    /// Records that this side has read all data from the peer, including the end of each stream.
    pub(crate) fn mark_receive_closed(&self) {
        self.receive_closed.store(true, Relaxed);
    }
}

impl Drop for QuicConnection {
    /// Closes the connection, with a code that tells the peer whether both directions had ended.
    fn drop(&mut self) {
        let is_done = *self.send_closed.get_mut() && *self.receive_closed.get_mut();
        if is_done {
            close_connection(&self.quinn, CODE_DONE, b"done");
        } else {
            close_connection(&self.quinn, CODE_ABORTED, b"aborted");
        }
    }
}

impl fmt::Debug for QuicConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicConnection")
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}
