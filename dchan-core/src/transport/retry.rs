//! The backoff with which a transport goes on after an error of its listening socket.

use std::{io, time::Duration};

use crate::backoff::ExponentialBackoff;

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(1), longest: Duration::from_millis(50) };

/// EBADF, EINVAL and ENOTSOCK: the socket is closed, or was never listening.
const DEAD_SOCKET_ERRNOS: [i32; 3] = if cfg!(windows) {
    [10009, 10022, 10038]
} else if cfg!(any(target_os = "linux", target_os = "android")) {
    [9, 22, 88]
} else {
    [9, 22, 38]
};

/// Exponential backoff for socket errors, for transports that accept connections or receive datagrams.
///
/// accept(2) also reports errors of individual connections (EHOSTUNREACH, EPROTO and others) and resource exhaustion
/// (EMFILE, ENOBUFS). The socket still works after such errors, but the caller should wait before retrying, because an
/// exhausted resource would cause the same error again immediately.
///
/// ```
/// # async fn accept(listener: tokio::net::TcpListener) -> std::io::Result<tokio::net::TcpStream> {
/// let mut retry = dchan_core::SocketRetry::default();
/// loop {
///     match listener.accept().await {
///         Ok((socket, _)) => return Ok(socket),
///         Err(error) => match retry.after(&error) {
///             Some(pause) => tokio::time::sleep(pause).await,
///             None => return Err(error),
///         },
///     }
/// }
/// # }
/// ```
#[derive(Debug, Default)]
pub struct SocketRetry {
    /// The number of consecutive errors.
    errors: u32,
}

impl SocketRetry {
    /// Returns how long to wait after this error, or `None` if the socket or its runtime is no longer usable.
    ///
    /// The delay starts at 1 ms and doubles with each consecutive error, up to 50 ms.
    pub fn after(&mut self, error: &io::Error) -> Option<Duration> {
        // An error without an OS error code comes from the runtime, which has shut down.
        let code = error.raw_os_error()?;
        if DEAD_SOCKET_ERRNOS.contains(&code) {
            return None;
        }

        self.errors = self.errors.saturating_add(1);
        Some(BACKOFF.after(self.errors))
    }

    /// Returns whether there have been enough consecutive errors that they should be logged.
    pub fn is_stuck(&self) -> bool {
        BACKOFF.after(self.errors) == BACKOFF.longest
    }

    /// Resets the backoff after a successful operation.
    pub fn on_success(&mut self) {
        self.errors = 0;
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_dead_socket_is_given_up() {
        let (mut ended, mut retry) = (Vec::new(), SocketRetry::default());
        for code in 1..134 {
            match retry.after(&io::Error::from_raw_os_error(code)) {
                Some(pause) => assert!(pause >= BACKOFF.first, "{code}"),
                None => ended.push(code),
            }
        }
        assert_eq!(ended, DEAD_SOCKET_ERRNOS);
        assert!(retry.is_stuck());
        retry.on_success();
        assert_eq!(retry.after(&io::Error::from_raw_os_error(113)), Some(BACKOFF.first));
        assert_eq!(retry.after(&io::Error::other("the runtime is shutting down")), None);
    }
}
