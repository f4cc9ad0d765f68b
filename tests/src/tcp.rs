//! An example transport over plain TCP, to use as a template. It has no encryption, so it suits only trusted networks.

use async_trait::async_trait;
use dchan_core::{Addr, Connection, Incoming, Listener, SocketListener, Transport, TransportError};
use futures::TryFutureExt;
use tokio::net::{TcpListener, TcpStream};

/// Carries frames over plain TCP.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpTransport;

#[async_trait]
impl Transport for TcpTransport {
    fn name(&self) -> &'static str {
        "tcp"
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let failed = |error| TransportError::io("listen at", at, error);
        let listener = TcpListener::bind(at.as_str()).await.map_err(failed)?;
        let local = listener.local_addr().map_err(failed)?;

        Ok(SocketListener::boxed(local.into(), move |cx| {
            listener.poll_accept(cx).map_ok(|(socket, from)| {
                Incoming::new(from.into(), async move { connection(socket, from.into()) })
            })
        }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        let failed = |error| TransportError::io("dial", to, error).before_it_stood();
        let socket = to.reach(|at| TcpStream::connect(at).map_err(failed)).await?;
        connection(socket, to.clone())
    }
}

fn connection(socket: TcpStream, peer: Addr) -> Result<Connection, TransportError> {
    // Nagle's algorithm would delay small frames by 40 ms.
    let failed = |error| TransportError::io("set up", &peer, error).before_it_stood();
    socket.set_nodelay(true).map_err(failed)?;

    let (read, write) = socket.into_split();
    Ok(Connection::from_byte_stream(read, write, peer))
}
