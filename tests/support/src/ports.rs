//! Ports for nodes whose address must be known before they start.

use std::{
    net::{SocketAddr, UdpSocket},
    ops::Range,
    sync::{LazyLock, Mutex},
};

/// Addresses that nobody uses, and nobody is given before their node listens there or while it is down: they
/// are below the ports that systems choose from, and no two calls in this process return the same.
pub fn free_addresses<const N: usize>() -> Vec<String> {
    const PORTS: Range<u16> = 10_000..32_000;
    // Another process of tests begins elsewhere.
    static NEXT: LazyLock<Mutex<u16>> = LazyLock::new(|| Mutex::new(fastrand::u16(PORTS)));
    let mut next = NEXT.lock().expect("no earlier call has panicked");
    let turns = std::iter::from_fn(|| {
        *next = if *next + 1 < PORTS.end { *next + 1 } else { PORTS.start };
        Some(format!("127.0.0.1:{next}"))
    });
    turns
        .take(PORTS.len())
        .filter(|at| is_free(at.parse().expect("an address")))
        .take(N)
        .collect()
}

/// Returns whether either transport can listen at this address. The probe itself does not listen: a child that another
/// test has just forked would keep the port occupied until it executes its program.
fn is_free(at: SocketAddr) -> bool {
    let probe = tokio::net::TcpSocket::new_v4().expect("a socket");
    // On Windows, this option would let it share a port that is in use.
    probe.set_reuseaddr(cfg!(unix)).expect("a socket has this option");
    probe.bind(at).is_ok() && UdpSocket::bind(at).is_ok()
}
