//! Finds out whether the application's server accepts connections, which neither tonic nor axum tells a service.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use dchan_core::Addr;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

/// How long a server may take to accept a connection, or to begin with that.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// The pause between two probes of a server that is starting.
const START_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for a server that may be starting, and returns whether it accepts connections.
pub(super) async fn starts(at: &Addr) -> io::Result<bool> {
    let waiting = async {
        while !knock(at).await? {
            sleep(START_INTERVAL).await;
        }
        Ok(true)
    };
    timeout(PATIENCE, waiting).await.unwrap_or(Ok(false))
}

/// Returns whether the server has stopped accepting connections. Other errors, such as a lack of file descriptors, do
/// not show that.
pub(super) async fn has_stopped(at: &Addr) -> bool {
    // One probe also times out if this process was paused.
    for _ in 0..2 {
        let is_unanswered = matches!(timeout(PATIENCE, knock(at)).await, Ok(Ok(false)) | Err(_));
        if !is_unanswered {
            return false;
        }
    }
    true
}

/// Connects and hangs up, as a TCP health check does. Returns `false` if the port is closed, and waits for as long as
/// the port is open but nobody accepts.
async fn knock(at: &Addr) -> io::Result<bool> {
    let mut socket = match TcpStream::connect(dialable(at).as_str()).await {
        Ok(socket) => socket,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Ok(false),
        Err(error) => return Err(error),
    };

    // Any reaction will do: a byte, the end of the stream or a reset.
    if socket.shutdown().await.is_ok() {
        let _reaction = socket.read_u8().await;
    }
    Ok(true)
}

/// Replaces an address such as `0.0.0.0` by loopback, because not all systems can connect to it.
fn dialable(at: &Addr) -> Addr {
    match at.as_str().parse() {
        Ok(SocketAddr::V4(any)) if any.ip().is_unspecified() => {
            SocketAddr::from((Ipv4Addr::LOCALHOST, any.port())).into()
        }
        Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => {
            SocketAddr::from((Ipv6Addr::LOCALHOST, any.port())).into()
        }
        _ => at.clone(),
    }
}
