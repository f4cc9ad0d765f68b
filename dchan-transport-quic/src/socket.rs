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

/// A UDP socket and the connections that use it. Once no connection or listener refers to it, it is closed.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) endpoint: Endpoint,
    /// Refuses new connections after the listener was dropped.
    refuse_task: Mutex<Option<JoinHandle<()>>>,
    /// The runtime on which the socket was bound. The listener may be dropped outside of any.
    runtime: Handle,
}

impl Socket {
    fn bind(at: SocketAddr, server: Option<ServerConfig>) -> io::Result<Arc<Self>> {
        let (socket, runtime) = (Arc::new(RetryingSocket::bind(at)?), Arc::new(InlineRuntime));
        let config = tuning::endpoint();
        let endpoint = Endpoint::new_with_abstract_socket(config, server, socket, runtime)?;
        let runtime = Handle::current();
        Ok(Arc::new(Self { endpoint, refuse_task: Mutex::new(None), runtime }))
    }

    /// Returns whether the socket has stopped working, because the operating system closed it or its runtime has shut
    /// down. As a side effect, refuses one pending incoming connection, if there is one.
    fn has_failed(&self) -> bool {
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
        // quinn keeps the socket open while its last connections drain. Without this, a client that dials meanwhile
        // would wait until it times out.
        self.endpoint.close(CODE_DONE, b"done");
        self.refuse_pending();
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
    /// The sockets to dial from, for IPv4 and for IPv6. All peers share them, as quinn allocates 2 MiB for each socket.
    dialling: Mutex<[Weak<Socket>; 2]>,
}

/// A socket whose connections may be accepted. Once this is dropped, new ones are refused.
#[derive(Debug)]
pub(crate) struct ListeningSocket(pub(crate) Arc<Socket>);

impl Sockets {
    /// Returns the socket to dial an address from. It is bound to no address, so that it still works after the machine
    /// has moved to another network.
    pub(crate) fn for_dialling(&self, to: SocketAddr) -> io::Result<Arc<Socket>> {
        let (any, family) = match to {
            SocketAddr::V4(_) => (SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), 0),
            SocketAddr::V6(_) => (SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)), 1),
        };
        let mut dialling = self.dialling.lock();
        if let Some(socket) = dialling[family].upgrade()
            && !socket.has_failed()
        {
            return Ok(socket);
        }
        let socket = Socket::bind(any, None)?;
        dialling[family] = Arc::downgrade(&socket);
        Ok(socket)
    }

    /// How many connections there are, including those that are being established or closed.
    pub(crate) fn connections(&self) -> usize {
        let listening: Vec<_> = self.listening.lock().values().cloned().collect();
        let dialling = self.dialling.lock().clone();
        let sockets = listening.iter().chain(&dialling).filter_map(Weak::upgrade);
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
            if let Some(again) = self.reuse_listening(at)? {
                return Ok(again);
            }
            match Socket::bind(at, Some(config.clone())) {
                Ok(socket) => {
                    let at = socket.endpoint.local_addr()?;
                    let mut map = self.listening.lock();
                    map.retain(|_, socket| socket.strong_count() > 0);
                    map.insert(at, Arc::downgrade(&socket));
                    return Ok(ListeningSocket(socket));
                }
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => return Err(error),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(MAX_ADDR_WAIT / 20).await,
            }
        }
    }

    /// Returns the socket that a dropped listener has left at this address, if there is one that still works. Fails if
    /// a listener of this transport still uses the address.
    fn reuse_listening(&self, at: SocketAddr) -> io::Result<Option<ListeningSocket>> {
        let mut map = self.listening.lock();
        let Some(socket) = map.get(&at).and_then(Weak::upgrade) else {
            return Ok(None);
        };
        let refuse_task = socket.refuse_task.lock().take();
        match refuse_task {
            Some(refuse_task) => {
                refuse_task.abort();
                if socket.has_failed() {
                    // Its connections may use the address for a while.
                    map.remove(&at);
                    return Ok(None);
                }
                Ok(Some(ListeningSocket(socket)))
            }
            None => Err(io::ErrorKind::AddrInUse.into()),
        }
    }
}

impl Drop for ListeningSocket {
    fn drop(&mut self) {
        self.0.start_refusing();
    }
}

#[cfg(test)]
#[path = "socket_tests.rs"]
mod tests;
