//! Accepts TCP connections, and goes on after errors that leave the listening socket usable.

use std::{io, net::SocketAddr};

use dchan_core::{LogLimit, SocketRetry};
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};

/// A listening socket that fails only for good.
#[derive(Debug)]
pub(crate) struct Acceptor {
    listener: TcpListener,
    pub(crate) local: SocketAddr,
    retry: SocketRetry,
    log: LogLimit,
}

impl Acceptor {
    pub(crate) fn new(listener: TcpListener) -> io::Result<Self> {
        let local = listener.local_addr()?;
        Ok(Self { listener, local, retry: SocketRetry::default(), log: LogLimit::default() })
    }

    /// Waits for the next connection. This is cancel safe.
    pub(crate) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            let accepted = self.listener.accept().await;
            if let Some(accepted) = self.check_accepted(accepted).await? {
                return Ok(accepted);
            }
        }
    }

    /// Returns the accepted connection. After a transient error, sleeps briefly and returns `None`.
    async fn check_accepted<T>(
        &mut self,
        accepted: io::Result<(T, SocketAddr)>,
    ) -> io::Result<Option<(T, SocketAddr)>> {
        let error = match accepted {
            Ok(accepted) => {
                self.retry.on_success();
                return Ok(Some(accepted));
            }
            Err(error) => error,
        };

        // On macOS, a connection that was reset in the backlog is accepted without an address. mio closes it, and
        // reports this error, which `SocketRetry` would take for the end of the runtime.
        if error.kind() == io::ErrorKind::InvalidInput && error.raw_os_error().is_none() {
            return Ok(None);
        }

        // `accept` also fails if a waiting connection has broken, or if the machine is short of memory or file
        // descriptors. Only an error that shows the listening socket to be unusable ends the listener.
        let Some(pause) = self.retry.after(&error) else {
            return Err(error);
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

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use tokio::time::Instant;

    use super::*;

    async fn listener() -> Acceptor {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Acceptor::new(listener).unwrap()
    }

    #[tokio::test]
    async fn a_connection_that_was_reset_before_accept_does_not_end_the_listener() {
        let mut listener = listener().await;

        let without_address = io::Error::from(io::ErrorKind::InvalidInput);
        let checked = listener.check_accepted::<()>(Err(without_address)).await;
        assert!(matches!(checked, Ok(None)), "{checked:?}");

        let of_the_runtime = io::Error::other("the runtime is shutting down");
        assert!(listener.check_accepted::<()>(Err(of_the_runtime)).await.is_err());
    }

    #[tokio::test]
    async fn an_error_of_one_connection_does_not_end_the_listener() {
        let mut listener = listener().await;
        // EPROTO, ENOBUFS, ETIMEDOUT, EHOSTUNREACH, and an unknown one.
        for code in [71, 105, 110, 113, 4000] {
            let (began, failed) = (Instant::now(), io::Error::from_raw_os_error(code));
            let checked = listener.check_accepted::<()>(Err(failed)).await;
            assert!(matches!(checked, Ok(None)), "{code}: {checked:?}");
            assert!(began.elapsed().as_micros() >= 1000, "{code}: without a pause");
        }
        let _dialled = TcpStream::connect(listener.local).await.unwrap();
        listener.accept().await.unwrap();
        let closed = io::Error::from_raw_os_error(9);
        assert!(listener.check_accepted::<()>(Err(closed)).await.is_err(), "EBADF ends it");
    }
}
