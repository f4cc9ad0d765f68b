//! The sockets that carry the calls.

use std::io;

use dchan_core::{Addr, SocketRetry, TransportError};
use futures::TryFutureExt;
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};

/// Listens, and tells where.
pub(super) async fn listen(at: &Addr) -> Result<(TcpListener, Addr), TransportError> {
    let bind = async {
        let listener = TcpListener::bind(at.as_str()).await?;
        let local = listener.local_addr()?.into();
        Ok((listener, local))
    };
    bind.await.map_err(|error| TransportError::io("listen at", at, error))
}

/// Connects a socket.
pub(super) async fn connect(to: &Addr) -> Result<TcpStream, TransportError> {
    let failed = |error| TransportError::io("dial", to, error);
    let socket = to.reach(|at| TcpStream::connect(at).map_err(failed)).await;
    socket
        .and_then(|socket| prompt(socket).map_err(failed))
        .map_err(TransportError::before_it_stood)
}

/// Waits for the next socket, and tells where it comes from.
pub(super) async fn accept(
    listener: &TcpListener,
    local: &Addr,
) -> Result<(TcpStream, Addr), TransportError> {
    let mut retry = SocketRetry::default();
    loop {
        match listener.accept().await {
            Ok((socket, from)) => {
                // If it fails, then the peer has gone again, and there is nobody to accept.
                if let Ok(socket) = prompt(socket) {
                    return Ok((socket, from.into()));
                }
            }
            Err(error) => match retry.after(&error) {
                Some(pause) => sleep(pause).await,
                None => return Err(TransportError::io("accept at", local, error)),
            },
        }
    }
}

/// Small frames go at once.
fn prompt(socket: TcpStream) -> io::Result<TcpStream> {
    socket.set_nodelay(true)?;
    Ok(socket)
}
