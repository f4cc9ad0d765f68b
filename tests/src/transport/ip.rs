//! Building blocks for the fixture of a transport over TCP.

use std::net::SocketAddr;

use dchan_core::Addr;
use socket2::{Domain, Socket, Type};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
    time::{Duration, timeout},
};

use super::{Breakable, Held};

/// Returns the loopback address with port 0.
pub fn listen_at() -> Addr {
    SocketAddr::from(([127, 0, 0, 1], 0)).into()
}

/// Returns an address that refuses connections, because its port belongs to one end of another connection.
pub fn dead() -> Held {
    // A port that is only bound would not do: macOS ignores connections to it, and does not refuse them.
    let other_end = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let to = other_end.local_addr().expect("a listener has an address");

    // Without `bind`, Linux could give the same port to a dial, which would then connect to itself.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).expect("a free port");
    socket.connect(&to.into()).expect("the listener is there");

    let socket = std::net::TcpStream::from(socket);
    let addr = socket.local_addr().expect("a bound socket has an address").into();
    Held::new(addr, (socket, other_end))
}

/// Returns an address at which connecting hangs, because its backlog is full and nothing accepts.
pub async fn black_hole() -> Held {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let listener = socket.listen(1).expect("a listener");
    let at = listener.local_addr().expect("a listener has an address");
    let mut waiting = Vec::new();
    // One connect that hangs shows that the queue is full.
    while let Ok(connected) = timeout(Duration::from_millis(100), TcpStream::connect(at)).await {
        waiting.push(connected.expect("the queue takes it, or it hangs"));
    }
    Held::new(at.into(), (listener, waiting))
}

/// Returns the address of a proxy that forwards to `to` until it is cut.
pub async fn breakable(to: &Addr) -> Breakable {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a free port");
    let addr = listener.local_addr().expect("a listener has an address").into();
    let to = to.clone();
    let proxy = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut near, _)) = listener.accept().await {
            let to = to.clone();
            connections.spawn(async move {
                let mut far = TcpStream::connect(to.as_str()).await?;
                copy_bidirectional(&mut near, &mut far).await
            });
        }
    });
    Breakable { addr, cut: Box::new(move || proxy.abort()) }
}

/// Connects to `to`, sends `bytes`, and closes the sending direction. A background task keeps reading until the other
/// side closes the connection.
pub async fn intrude(to: &Addr, bytes: Vec<u8>) {
    let socket = TcpStream::connect(to.as_str()).await.expect("the listener is there");
    send_and_stay(socket, bytes);
}

/// The part of [`intrude`] that is the same for any stream of bytes.
pub(super) fn send_and_stay(
    mut socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    bytes: Vec<u8>,
) {
    tokio::spawn(async move {
        // Whatever the other side makes of it, it must not wait for us.
        let _ = socket.write_all(&bytes).await;
        let _ = socket.shutdown().await;
        let _ = socket.read_to_end(&mut Vec::new()).await;
    });
}
