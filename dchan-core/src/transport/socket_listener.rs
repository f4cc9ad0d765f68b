//! The [`Listener`] for any socket that can be polled for connections.

use std::{
    fmt,
    future::poll_fn,
    io,
    task::{Context, Poll},
};

use async_trait::async_trait;
use tokio::time::sleep;

use super::{Incoming, Listener, SocketRetry, TransportError};
use crate::Addr;

type PollAccept = dyn FnMut(&mut Context<'_>) -> Poll<io::Result<Incoming>> + Send;

/// A [`Listener`] for a socket with a method like `poll_accept` of tokio's listeners.
///
/// It is cancel safe, and goes on after the errors that [`SocketRetry`] retries.
pub struct SocketListener {
    local: Addr,
    poll_accept: Box<PollAccept>,
}

impl SocketListener {
    /// Creates the listener at the address `local`. `poll_accept` owns the socket, and returns only its errors. Steps
    /// that can fail or wait for one peer, such as a TLS handshake, belong in the future of the [`Incoming`].
    pub fn boxed(
        local: Addr,
        poll_accept: impl FnMut(&mut Context<'_>) -> Poll<io::Result<Incoming>> + Send + 'static,
    ) -> Box<dyn Listener> {
        Box::new(Self { local, poll_accept: Box::new(poll_accept) })
    }
}

#[async_trait]
impl Listener for SocketListener {
    fn local_addr(&self) -> Addr {
        self.local.clone()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        let mut retry = SocketRetry::default();
        loop {
            let error = match poll_fn(&mut self.poll_accept).await {
                Ok(incoming) => return Ok(incoming),
                Err(error) => error,
            };
            match retry.after(&error) {
                Some(pause) => sleep(pause).await,
                None => return Err(TransportError::io("accept at", &self.local, error)),
            }
        }
    }
}

impl fmt::Debug for SocketListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketListener")
            .field("local", &self.local)
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_error_of_the_socket_itself_ends_the_listener() {
        const EMFILE: i32 = 24;
        const EBADF: i32 = 9;
        let peer: Addr = "peer:1".parse().unwrap();
        let mut results = [
            Err(io::Error::from_raw_os_error(EMFILE)),
            Ok(Incoming::new(peer.clone(), pending())),
            Err(io::Error::from_raw_os_error(EBADF)),
        ]
        .into_iter();

        let local = "local:1".parse().unwrap();
        let mut listener = SocketListener::boxed(local, move |_| results.next().unwrap().into());
        assert_eq!(listener.accept().await.unwrap().peer, peer);
        listener.accept().await.unwrap_err();
    }
}
