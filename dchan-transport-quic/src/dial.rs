//! The dialling side of a new connection, which is the QUIC client.

use std::{net::SocketAddr, sync::Arc};

use dchan_core::{Addr, Connection, ErrorKind, TransportError};
use quinn::{ClientConfig, ConnectionError, RecvStream};

use crate::{
    connection::QuicConnection, driver::Driver, error::connection_error, establish::establish,
    port_probe::port_unreachable, security::Security, socket::Sockets,
};

/// Connects to a listener. Dropping the future closes what was opened.
pub(crate) async fn dial(
    to: &Addr,
    sockets: &Sockets,
    security: &Security,
) -> Result<Connection, TransportError> {
    let (connection, first_stream) = connect(to, sockets, security).await?;
    let identity = security.peer_identity(&connection.quinn);
    establish(connection, "dial", Some(first_stream), identity).await
}

/// Checks that the address is [allowed](Security::check_allowed), performs the handshake with the first of the host's
/// addresses that responds, and waits until the listener has accepted this node. Also returns the listener's first
/// stream.
pub(crate) async fn connect(
    to: &Addr,
    sockets: &Sockets,
    security: &Security,
) -> Result<(Arc<QuicConnection>, RecvStream), TransportError> {
    security.check_allowed("dial", to)?;
    let config = security.client_config("dial", to)?;

    // `reach` resolves the host, and calls this for one address after the other, without waiting long for each.
    to.reach(async |at| {
        // The probe is polled first, because it must be sent before the handshake's first packet.
        tokio::select! {
            biased;
            error = port_unreachable(at) => Err(TransportError::io("dial", to, error)),
            connected = connect_to(at, to, sockets, config.clone()) => connected,
        }
    })
    .await
}

/// Does the handshake with one address of the host, and waits until the listener has accepted this node.
async fn connect_to(
    at: SocketAddr,
    to: &Addr,
    sockets: &Sockets,
    config: ClientConfig,
) -> Result<(Arc<QuicConnection>, RecvStream), TransportError> {
    let socket = sockets
        .for_dialling(at)
        .map_err(|error| TransportError::io("dial", to, error))?;

    let (connecting, driver) =
        Driver::spawned_by(|| socket.endpoint.connect_with(config, at, to.host()));
    let connecting = connecting
        .map_err(|error| TransportError::new(ErrorKind::Address, "dial", to).because(error))?;

    let failed = |error: ConnectionError| connection_error("dial", to, error);
    let quinn = connecting.await.map_err(failed)?;
    let connection = QuicConnection::new(quinn, driver, to.clone(), socket);

    // The dialler's handshake finishes before the listener has verified the client certificate. The listener opens a
    // stream once it has.
    let first_stream = connection.quinn.accept_uni().await.map_err(failed)?;
    Ok((connection, first_stream))
}
