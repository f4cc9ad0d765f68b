use std::{any::Any, fmt, sync::Arc};

use async_trait::async_trait;
use dchan_core::{Addr, Transport};

/// Tells the suite how to create a transport and how to inject faults.
///
/// The suite creates a new fixture for each test. [`TcpFixture`](super::TcpFixture) serves for transports over TCP, and
/// [`ByteStreamFixture`](super::ByteStreamFixture) for other streams of bytes.
/// [`ip`](super::ip) and [`udp`](super::udp) have building blocks for others.
#[async_trait]
pub trait TransportFixture: Sync {
    /// Returns the transport. The suite calls this once per test, and uses the result for both sides.
    fn transport(&self) -> Arc<dyn Transport>;

    /// Returns the address to listen on, with port 0.
    fn listen_at(&self) -> Addr;

    /// Returns an address on which nothing listens. For a transport without IP, use an unused name.
    async fn dead(&self) -> Held;

    /// Returns an address at which a dial hangs. For a transport without IP, use a listening socket that never accepts
    /// and whose backlog is full.
    async fn black_hole(&self) -> Held;

    /// Returns the address of a proxy to the listener at `to`, whose connections the suite can break. A test may
    /// request several. For a transport without IP, use a task that copies bytes in both directions until it is
    /// aborted.
    async fn breakable(&self, to: &Addr) -> Breakable;

    /// Connects to the listener at `to`, sends the `nth` kind of malformed bytes, and closes the sending direction.
    /// Returns `false` if there is no `nth` kind. Provide one kind for each thing that your format forbids.
    ///
    /// The suite accepts the connection only after this method has returned. Spawn a task that keeps the socket open
    /// and reads until the other side closes the connection: the suite detects the close by the end of that task.
    /// [`ip::intrude`](super::ip::intrude) does all of this for TCP.
    async fn garble(&self, to: &Addr, nth: usize) -> bool {
        let _ = (to, nth);
        false
    }

    /// Returns whether malformed bytes can be sent to a listener. An in-process transport that passes frames as values
    /// returns `false`, and then does not need [`garble`](Self::garble).
    fn carries_bytes(&self) -> bool {
        true
    }
}

/// An address that keeps its behaviour until this value is dropped.
pub struct Held {
    /// The address.
    pub addr: Addr,
    _guard: Box<dyn Any + Send + Sync>,
}

impl Held {
    /// Creates the value from an address and a guard, such as a socket, that keeps the address reserved.
    pub fn new(addr: Addr, guard: impl Any + Send + Sync) -> Self {
        Self { addr, _guard: Box::new(guard) }
    }
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held").field("addr", &self.addr).finish_non_exhaustive()
    }
}

/// An address whose connections can be broken.
pub struct Breakable {
    /// The address.
    pub addr: Addr,
    /// Breaks all connections through this address.
    pub cut: Box<dyn FnOnce() + Send + Sync>,
}

impl fmt::Debug for Breakable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Breakable").field("addr", &self.addr).finish_non_exhaustive()
    }
}
