//! The listening side of a new connection, which is the gRPC server.

use std::{io, net::SocketAddr};

use async_trait::async_trait;
use dchan_core::{
    Addr, Connection, Incoming, Listener, LogLimit, SocketRetry, TransportError, tls::Tls,
};
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};

use crate::{
    call::accept_call,
    establish::establish,
    secure::{self, ReadySocket},
};

/// Listens at a TCP address. Does not check whether that is allowed without TLS.
pub(crate) async fn listen(
    at: &Addr,
    tls: Option<Tls>,
) -> Result<Box<dyn Listener>, TransportError> {
    let failed = |error| TransportError::io("listen at", at, error);
    let listener = TcpListener::bind(at.as_str()).await.map_err(failed)?;
    let local = Addr::from(listener.local_addr().map_err(failed)?);

    Ok(Box::new(GrpcListener {
        listener,
        local,
        tls,
        retry: SocketRetry::default(),
        log: LogLimit::default(),
    }))
}

/// Accepts TCP connections. Their handshakes run in the futures that it returns, so a slow peer delays no other.
#[derive(Debug)]
struct GrpcListener {
    listener: TcpListener,
    local: Addr,
    tls: Option<Tls>,
    retry: SocketRetry,
    log: LogLimit,
}

#[async_trait]
impl Listener for GrpcListener {
    fn local_addr(&self) -> Addr {
        self.local.clone()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        loop {
            let accepted = self.listener.accept().await;
            let Some((socket, from)) = self.check_accepted(accepted).await? else {
                continue;
            };

            let peer = Addr::from(from);
            let ready = accept_connection(socket, peer.clone(), self.tls.clone());
            return Ok(Incoming::new(peer, ready));
        }
    }
}

impl GrpcListener {
    /// Returns the accepted connection. After a transient error, sleeps briefly and returns `None`.
    async fn check_accepted<T>(
        &mut self,
        accepted: io::Result<(T, SocketAddr)>,
    ) -> Result<Option<(T, SocketAddr)>, TransportError> {
        let error = match accepted {
            Ok(accepted) => {
                self.retry.on_success();
                return Ok(Some(accepted));
            }
            Err(error) => error,
        };

        // `accept` also fails if a waiting connection has broken, or if the machine is short of memory or file
        // descriptors. Only an error that shows the listening socket to be unusable ends the listener.
        let Some(pause) = self.retry.after(&error) else {
            return Err(TransportError::io("accept at", &self.local, error));
        };

        // The warning comes only after many errors in a row. It is rate-limited, and counts the lines left out.
        if self.retry.is_stuck()
            && let Some(held) = self.log.pass("accept")
        {
            let suppressed = held.lines();
            tracing::warn!(at = %self.local, %error, suppressed, "cannot accept connections");
        }
        sleep(pause).await;
        Ok(None)
    }
}

/// Does the listener's part of the TLS handshake, if there is a certificate, and waits for the peer's call. Dropping
/// the future closes the socket.
async fn accept_connection(
    socket: TcpStream,
    peer: Addr,
    tls: Option<Tls>,
) -> Result<Connection, TransportError> {
    socket
        .set_nodelay(true)
        .map_err(|error| TransportError::io("accept from", &peer, error))?;

    let ReadySocket { socket, identity, refusal } = match tls {
        Some(tls) => secure::accept_tls(socket, &peer, &tls).await?,
        None => secure::plain_text(socket),
    };

    let (connection, call) =
        accept_call(socket, &peer).await.map_err(|error| refusal.explain(error))?;
    Ok(establish(connection, call, peer, identity))
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use dchan_core::Transport;
    use tokio::time::Instant;

    use super::*;
    use crate::GrpcTransport;

    fn listener() -> GrpcListener {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let local = listener.local_addr().unwrap().into();
        let listener = TcpListener::from_std(listener).unwrap();
        GrpcListener {
            listener,
            local,
            tls: None,
            retry: SocketRetry::default(),
            log: LogLimit::default(),
        }
    }

    #[tokio::test]
    async fn an_error_of_one_connection_does_not_end_the_listener() {
        let mut listener = listener();
        // EPROTO, ENOBUFS, ETIMEDOUT, EHOSTUNREACH, and an unknown one.
        for code in [71, 105, 110, 113, 4000] {
            let (began, failed) = (Instant::now(), io::Error::from_raw_os_error(code));
            let checked = listener.check_accepted::<()>(Err(failed)).await;
            assert!(matches!(checked, Ok(None)), "{code}: {checked:?}");
            assert!(began.elapsed().as_micros() >= 1000, "{code}: without a pause");
        }
        let (transport, at) = (GrpcTransport::new(), listener.local_addr());
        let accepting = async { listener.accept().await.unwrap().ready.await };
        let (dialled, accepted) = tokio::join!(transport.dial(&at), accepting);
        let _connections = (dialled.unwrap(), accepted.unwrap());
        let closed = io::Error::from_raw_os_error(9);
        assert!(listener.check_accepted::<()>(Err(closed)).await.is_err(), "EBADF ends it");
    }
}
