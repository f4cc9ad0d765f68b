//! The fixture for a transport over a stream of bytes that is not TCP.

use std::{fmt, io, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use dchan_core::{Addr, FrameBatch, FrameSink, FrameStream, Received, Transport, TransportError};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinSet,
    time::timeout,
};

use super::{Breakable, Held, TransportFixture, ip};

/// What the format of [`Connection::from_byte_stream`](dchan_core::Connection::from_byte_stream) forbids: a frame that is
/// one byte too long, the longest that can be announced, and an unknown flag.
pub const MALFORMED_FRAMES: &[&[u8]] = &[
    &[0, 2, 0x20, 1, 0, 0, 0, 0, 0, 0, 0, 16, 0],
    &[0xff; 13],
    &[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 16, 2],
];

/// The port at which nothing listens.
const DEAD_PORT: u16 = 1;
/// A dial that takes this long shows that the listener's backlog is full.
const FULL_BACKLOG_TIMEOUT: Duration = Duration::from_millis(100);
/// More than any system's backlog.
const MAX_BACKLOG: usize = 1 << 17;

/// The fixture for a transport without IP that uses
/// [`Connection::from_byte_stream`](dchan_core::Connection::from_byte_stream).
///
/// The transport must choose a free port for port 0, and never port 1. Its listeners need a bounded backlog, beyond which
/// a dial waits.
pub struct ByteStreamFixture<T, C> {
    transport: Arc<T>,
    listen_at: Addr,
    connect: C,
    _dir: TempDir,
}

impl<T, C> ByteStreamFixture<T, C> {
    /// Creates the fixture for listeners on `host`. `create` gets an empty directory that lasts as long as the fixture, and
    /// `connect` opens a bare stream to a listener, on which the suite sends [`MALFORMED_FRAMES`].
    ///
    /// # Panics
    ///
    /// Panics if `host` is not valid in an [`Addr`], or if no temporary directory can be created.
    pub fn new<F>(host: &str, create: impl FnOnce(PathBuf) -> T, connect: C) -> Self
    where
        C: Fn(&T, &Addr) -> F,
    {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let listen_at = format!("{host}:0").parse().expect("a valid host");
        Self { transport: Arc::new(create(dir.path().into())), listen_at, connect, _dir: dir }
    }
}

#[async_trait]
impl<T, C, F, S> TransportFixture for ByteStreamFixture<T, C>
where
    T: Transport,
    C: Fn(&T, &Addr) -> F + Sync,
    F: Future<Output = io::Result<S>> + Send,
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    fn transport(&self) -> Arc<dyn Transport> {
        self.transport.clone()
    }

    fn listen_at(&self) -> Addr {
        self.listen_at.clone()
    }

    async fn dead(&self) -> Held {
        Held::new(self.listen_at.with_port(DEAD_PORT), ())
    }

    async fn black_hole(&self) -> Held {
        let listener = self.transport.listen(&self.listen_at).await.expect("a free port");
        let addr = listener.local_addr();

        // A connection that is dropped keeps its place in the backlog, and needs no descriptor.
        for _ in 0..MAX_BACKLOG {
            match timeout(FULL_BACKLOG_TIMEOUT, self.transport.dial(&addr)).await {
                Ok(dialled) => drop(dialled.expect("a dial waits while the backlog is full")),
                Err(_hangs) => return Held::new(addr, Mutex::new(listener)),
            }
        }
        panic!("the backlog of the listener has no bound");
    }

    async fn breakable(&self, to: &Addr) -> Breakable {
        let mut listener = self.transport.listen(&self.listen_at).await.expect("a free port");
        let addr = listener.local_addr();
        let transport = self.transport.clone();
        let to = to.clone();

        let proxy = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok(incoming) = listener.accept().await {
                let transport = transport.clone();
                let to = to.clone();
                connections.spawn(async move {
                    let near = incoming.ready.await?;
                    let far = transport.dial(&to).await?;
                    tokio::try_join!(forward(near.stream, far.sink), forward(far.stream, near.sink))
                });
            }
        });
        Breakable { addr, cut: Box::new(move || proxy.abort()) }
    }

    async fn garble(&self, to: &Addr, nth: usize) -> bool {
        let Some(bytes) = MALFORMED_FRAMES.get(nth) else {
            return false;
        };
        let stream = (self.connect)(&self.transport, to).await.expect("the listener is there");
        ip::send_and_stay(stream, bytes.to_vec());
        true
    }
}

impl<T: fmt::Debug, C> fmt::Debug for ByteStreamFixture<T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ByteStreamFixture")
            .field("transport", &self.transport)
            .finish_non_exhaustive()
    }
}

/// Passes the frames of one direction on, and then its end.
async fn forward(
    mut from: Box<dyn FrameStream>,
    mut to: Box<dyn FrameSink>,
) -> Result<(), TransportError> {
    let mut batch = FrameBatch::new();
    while from.recv(&mut batch).await? == Received::Frames {
        while !batch.is_empty() {
            to.send(&mut batch).await?;
        }
    }
    to.close().await
}
