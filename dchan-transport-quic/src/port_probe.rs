//! Detects a closed UDP port from ICMP "port unreachable" messages, so that a dial fails quickly.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use tokio::{
    net::UdpSocket,
    time::{Instant, timeout},
};

/// How long to wait for an answer before the port is probed again.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The shorter probe interval that is used at first. Linux reports a closed port once a second to each host, in
/// response to whichever datagram arrives first. The probes compete with the datagrams of broken connections, which
/// arrive several times a second.
const FAST_PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// How long the port is probed at the [`FAST_PROBE_INTERVAL`].
const FAST_PROBE_DURATION: Duration = Duration::from_millis(1500);

/// Returns an error once the remote host reports that the UDP port is closed, or if this machine cannot send to the
/// address. Otherwise the future stays pending.
///
/// quinn does not see these ICMP messages and ignores send errors, so it would keep dialling until its timeout. This
/// function therefore sends empty datagrams, which QUIC ignores, from a separate socket. It sends them repeatedly,
/// because they can be lost and the port can close later.
///
/// The first probe is sent in the first poll. Poll this future before the handshake begins. Otherwise the handshake's
/// first packet uses up the host's one report of this second, and its retransmission uses up the report of the next.
pub(crate) async fn port_unreachable(at: SocketAddr) -> io::Error {
    match probe(at).await {
        Err(error) if is_port_unreachable(error.kind()) => io::ErrorKind::ConnectionRefused.into(),
        Err(error) if is_without_route(error.kind()) => error,
        // Neither an answer nor any other error shows that the port is closed, so the handshake decides.
        _ => std::future::pending().await,
    }
}

/// Sends empty datagrams to the address until the socket reports an error, or a datagram comes back.
async fn probe(at: SocketAddr) -> io::Result<()> {
    let any_ip: IpAddr = match at {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };

    // The first probe goes through a socket of the standard library, because a new socket of tokio would wait for the
    // reactor before it sends.
    let std_socket = std::net::UdpSocket::bind((any_ip, 0))?;
    std_socket.set_nonblocking(true)?;
    // The operating system reports ICMP messages as errors of a socket that is connected.
    std_socket.connect(at)?;
    std_socket.send(&[])?;

    let socket = UdpSocket::from_std(std_socket)?;
    let began = Instant::now();
    loop {
        let interval = if began.elapsed() < FAST_PROBE_DURATION {
            FAST_PROBE_INTERVAL
        } else {
            PROBE_INTERVAL
        };
        if let Ok(received) = timeout(interval, socket.recv(&mut [0])).await {
            return received.map(|_len| ());
        }

        socket.send(&[]).await?;
    }
}

/// Returns whether this error means that the remote UDP port is closed. Windows reports that as a connection reset,
/// although UDP has no connections.
fn is_port_unreachable(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
}

/// Returns whether this error means that this machine cannot send to the address, for example because it has no IPv6.
fn is_without_route(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::AddrNotAvailable | io::ErrorKind::NetworkUnreachable)
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use super::*;

    #[tokio::test]
    async fn the_first_poll_sends_a_probe() {
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        silent.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let probing = pin!(port_unreachable(silent.local_addr().unwrap()));
        assert!(probing.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(silent.recv(&mut [0]).unwrap(), 0);
    }

    #[test]
    fn a_closed_port_is_known_on_each_system() {
        assert!(is_port_unreachable(io::ErrorKind::ConnectionRefused));
        assert!(is_port_unreachable(io::ErrorKind::ConnectionReset), "on Windows");
        assert!(!is_port_unreachable(io::ErrorKind::HostUnreachable));
    }

    #[test]
    fn an_address_without_a_route_ends_the_probe() {
        assert!(is_without_route(io::ErrorKind::AddrNotAvailable));
        assert!(is_without_route(io::ErrorKind::NetworkUnreachable));
        assert!(!is_without_route(io::ErrorKind::HostUnreachable));
    }
}
