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
    let bind = async {
        let listener = TcpListener::bind(at.as_str()).await?;
        let local = listener.local_addr()?.into();
        let (retry, log) = Default::default();
        Ok(Box::new(GrpcListener { listener, local, tls, retry, log }) as Box<dyn Listener>)
    };
    bind.await.map_err(|error| TransportError::io("listen at", at, error))
}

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
            if let Some((socket, from)) = self.check_accepted(accepted).await? {
                let peer = Addr::from(from);
                return Ok(Incoming::new(
                    peer.clone(),
                    accept_connection(socket, peer, self.tls.clone()),
                ));
            }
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
        let Some(pause) = self.retry.after(&error) else {
            return Err(TransportError::io("accept at", &self.local, error));
        };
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
    let nodelay = socket.set_nodelay(true);
    nodelay.map_err(|error| TransportError::io("accept from", &peer, error))?;

    let ReadySocket { socket, identity, refusal } = match tls {
        Some(tls) => secure::accept_tls(socket, &peer, &tls).await?,
        None => secure::plain_text(socket),
    };

    let called = accept_call(socket, &peer).await;
    let (connection, call) = called.map_err(|error| refusal.explain(error))?;
    Ok(establish(connection, call, peer, identity))
}

#[cfg(test)]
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

    #[cfg(target_os = "linux")]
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
