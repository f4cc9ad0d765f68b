//! The UDP sockets of a transport, each with its quinn endpoint.
//!
//! Many connections share one socket, and keep it open. A listener's socket can therefore outlive the listener. It then
//! refuses new connections until another listener takes it over.

use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Weak},
    time::Duration,
};

use futures::FutureExt;
use parking_lot::Mutex;
use quinn::{Endpoint, ServerConfig};
use tokio::{
    runtime::Handle,
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{error::CODE_DONE, runtime::InlineRuntime, tuning, udp::RetryingSocket};

/// How long to retry an address that is in use, because recently closed connections keep it bound for a moment.
const MAX_ADDR_WAIT: Duration = Duration::from_secs(1);
/// The pause between two attempts to bind such an address.
const ADDR_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A UDP socket and the connections that use it. Once no connection or listener refers to it, it is closed.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) endpoint: Endpoint,
    /// The task that refuses new connections. `Some` from when the socket's listener is dropped until another listener
    /// takes the socket over.
    refuse_task: Mutex<Option<JoinHandle<()>>>,
    /// The runtime on which the socket was bound. The listener may be dropped outside of any.
    runtime: Handle,
}

impl Socket {
    /// Binds a new socket. It accepts connections only if it has a `server` configuration.
    fn bind(at: SocketAddr, server: Option<ServerConfig>) -> io::Result<Arc<Self>> {
        let udp = Arc::new(RetryingSocket::bind(at)?);
        let config = tuning::endpoint();
        let endpoint =
            Endpoint::new_with_abstract_socket(config, server, udp, Arc::new(InlineRuntime))?;

        Ok(Arc::new(Self { endpoint, refuse_task: Mutex::new(None), runtime: Handle::current() }))
    }

    /// Returns whether the socket has stopped working, because the operating system closed it or its runtime has shut
    /// down. As a side effect, refuses one pending incoming connection, if there is one.
    fn has_failed(&self) -> bool {
        // `accept` returns `None` once the driver of the endpoint has ended.
        matches!(self.endpoint.accept().now_or_never(), Some(None))
    }

    /// Refuses all new connections from now on, until [`refuse_task`](Self::refuse_task) is aborted.
    fn start_refusing(&self) {
        self.refuse_pending();

        let endpoint = self.endpoint.clone();
        let refuse_task = self.runtime.spawn(async move {
            while let Some(incoming) = endpoint.accept().await {
                incoming.refuse();
            }
        });
        *self.refuse_task.lock() = Some(refuse_task);
    }

    /// Refuses the connections that wait to be accepted.
    fn refuse_pending(&self) {
        while let Some(Some(incoming)) = self.endpoint.accept().now_or_never() {
            incoming.refuse();
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // quinn keeps the socket open while its last connections drain. Unless the endpoint is closed, a client that
        // dials meanwhile gets no answer, and waits until it times out.
        self.endpoint.close(CODE_DONE, b"done");
        self.refuse_pending();

        // The task holds the endpoint, which would keep the socket open.
        if let Some(refuse_task) = self.refuse_task.get_mut() {
            refuse_task.abort();
        }
    }
}

/// The sockets of a transport.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    /// The sockets with a listener, or with connections that a dropped listener has accepted. The next listener at the
    /// same address uses the socket again.
    listening: Mutex<HashMap<SocketAddr, Weak<Socket>>>,
    dialling: Mutex<DiallingSockets>,
}

/// The sockets to dial from. All peers share them, because quinn allocates 2 MiB for each socket.
#[derive(Clone, Debug, Default)]
struct DiallingSockets {
    v4: Weak<Socket>,
    v6: Weak<Socket>,
}

/// A socket whose connections may be accepted. Once this is dropped, new ones are refused.
#[derive(Debug)]
pub(crate) struct ListeningSocket {
    pub(crate) socket: Arc<Socket>,
}

impl Sockets {
    /// Returns the socket to dial an address from. It is bound to no address, so that it still works after the machine
    /// has moved to another network.
    pub(crate) fn for_dialling(&self, to: SocketAddr) -> io::Result<Arc<Socket>> {
        let mut dialling = self.dialling.lock();
        let (shared, any_addr) = match to {
            SocketAddr::V4(_) => (&mut dialling.v4, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))),
            SocketAddr::V6(_) => (&mut dialling.v6, SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))),
        };

        if let Some(socket) = shared.upgrade()
            && !socket.has_failed()
        {
            return Ok(socket);
        }

        let socket = Socket::bind(any_addr, None)?;
        *shared = Arc::downgrade(&socket);
        Ok(socket)
    }

    /// How many connections there are, including those that are being established or closed.
    pub(crate) fn connections(&self) -> usize {
        let listening: Vec<_> = self.listening.lock().values().cloned().collect();
        let dialling = self.dialling.lock().clone();

        let sockets =
            listening.iter().chain([&dialling.v4, &dialling.v6]).filter_map(Weak::upgrade);
        sockets.map(|socket| socket.endpoint.open_connections()).sum()
    }

    /// Listens at an address, with the socket of a dropped listener if there is one. If another transport or process
    /// uses the address, tries again for [`MAX_ADDR_WAIT`].
    pub(crate) async fn listen(
        &self,
        at: SocketAddr,
        config: ServerConfig,
    ) -> io::Result<ListeningSocket> {
        let deadline = Instant::now() + MAX_ADDR_WAIT;
        loop {
            if let Some(reused) = self.reuse_listening(at)? {
                return Ok(reused);
            }

            match Socket::bind(at, Some(config.clone())) {
                Ok(socket) => return self.add_listening(socket),
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => return Err(error),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(ADDR_RETRY_INTERVAL).await,
            }
        }
    }

    /// Remembers a new socket for later listeners at its address, and forgets the sockets that have closed.
    fn add_listening(&self, socket: Arc<Socket>) -> io::Result<ListeningSocket> {
        // The bound address differs from the requested one if that had the port 0.
        let bound_addr = socket.endpoint.local_addr()?;

        let mut listening = self.listening.lock();
        listening.retain(|_, other| other.strong_count() > 0);
        listening.insert(bound_addr, Arc::downgrade(&socket));
        Ok(ListeningSocket { socket })
    }

    /// Returns the socket that a dropped listener has left at this address, if there is one that still works. Fails if
    /// a listener of this transport still uses the address.
    fn reuse_listening(&self, at: SocketAddr) -> io::Result<Option<ListeningSocket>> {
        let mut listening = self.listening.lock();
        let Some(socket) = listening.get(&at).and_then(Weak::upgrade) else {
            return Ok(None);
        };

        // Only a socket whose listener was dropped has this task.
        let Some(refuse_task) = socket.refuse_task.lock().take() else {
            return Err(io::ErrorKind::AddrInUse.into());
        };
        refuse_task.abort();

        if socket.has_failed() {
            // The socket's connections may keep the address bound for a while. Without its entry, the caller's next
            // attempts do not mistake it for a socket that has a listener.
            listening.remove(&at);
            return Ok(None);
        }

        Ok(Some(ListeningSocket { socket }))
    }
}

impl Drop for ListeningSocket {
    fn drop(&mut self) {
        self.socket.start_refusing();
    }
}

#[cfg(test)]
#[path = "socket_tests.rs"]
mod tests;
