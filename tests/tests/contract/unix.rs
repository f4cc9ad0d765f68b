//! A transport over Unix sockets keeps the contract.

use async_trait::async_trait;
use dchan_conformance::{transport::ByteStreamFixture, transport_suite};
use dchan_core::{
    Addr, Connection, Listener, SocketDir, SocketListener, Transport, TransportError,
};
use tokio::net::UnixStream;

#[derive(Debug)]
pub(super) struct Unix(pub(super) SocketDir);

#[async_trait]
impl Transport for Unix {
    fn name(&self) -> &'static str {
        "unix"
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let failed = |error| TransportError::io("listen at", at, error);
        let (listener, local) = self.0.bind(at).await.map_err(failed)?;

        Ok(SocketListener::boxed(local.clone(), move |cx| {
            listener.poll_accept(cx).map_ok(|(socket, _)| connection(socket, &local).into())
        }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        let failed = |error| TransportError::io("dial", to, error).before_it_stood();
        let socket = self.0.connect(to).await.map_err(failed)?;
        Ok(connection(socket, to))
    }
}

fn connection(socket: UnixStream, peer: &Addr) -> Connection {
    let (read, write) = socket.into_split();
    Connection::from_byte_stream(read, write, peer.clone())
}

transport_suite!(ByteStreamFixture::new(
    "node",
    |dir| Unix(SocketDir::new(dir)),
    |unix, to| unix.0.connect(to)
));
