use std::{fs, io::ErrorKind::*, path::PathBuf, time::Duration};

use dchan_conformance::{transport::ByteStreamFixture, transport_suite};
use dchan_core::{Addr, Connection, Listener, SocketListener, Transport, TransportError};
use tokio::net::{UnixDatagram, UnixListener, UnixStream};

/// Unix sockets in one directory, where the address `orders:7` is the file of that name.
#[derive(Debug)]
pub(super) struct Unix(pub(super) PathBuf);

#[async_trait::async_trait]
impl Transport for Unix {
    fn name(&self) -> &'static str {
        "unix"
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let failed = |error| TransportError::io("listen at", at, error);
        let turn = fs::File::open(&self.0).map_err(failed)?;
        turn.lock().map_err(failed)?; // Or two listeners could find the same address free.
        let port = at.port();
        let ports = if port == 0 { 1024..=65535 } else { port..=port };
        let free = ports.map(|port| at.with_port(port)).find(|addr| is_free(self, addr));
        let local = free.ok_or_else(|| failed(AddrInUse.into()))?;
        let _stale = fs::remove_file(self.0.join(local.as_str())); // If it stays, `bind` fails.
        let listener = UnixListener::bind(self.0.join(local.as_str())).map_err(failed)?;
        Ok(SocketListener::boxed(local.clone(), move |cx| {
            listener.poll_accept(cx).map_ok(|(socket, _)| connection(socket, &local).into())
        }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        let error = loop {
            match UnixStream::connect(self.0.join(to.as_str())).await {
                Ok(socket) => return Ok(connection(socket, to)),
                Err(error) if error.kind() == NotFound => break ConnectionRefused.into(),
                Err(error) if error.kind() == WouldBlock => {}
                Err(error) if error.kind() == ConnectionRefused && !is_free(self, to) => {}
                Err(error) => break error,
            }
            tokio::time::sleep(Duration::from_millis(10)).await; // The backlog is full.
        };
        Err(TransportError::io("dial", to, error).before_it_stood())
    }
}

/// The file of a socket outlives its listener. A datagram socket is then refused, and else has the wrong type.
fn is_free(unix: &Unix, addr: &Addr) -> bool {
    let probe = UnixDatagram::unbound().and_then(|probe| probe.connect(unix.0.join(addr.as_str())));
    probe.is_err_and(|e| e.kind() == ConnectionRefused) || !unix.0.join(addr.as_str()).exists()
}

fn connection(socket: UnixStream, peer: &Addr) -> Connection {
    let (read, write) = socket.into_split();
    Connection::from_byte_stream(read, write, peer.clone())
}

transport_suite!(ByteStreamFixture::new("node", Unix, |unix, to| {
    UnixStream::connect(unix.0.join(to.as_str()))
}));
