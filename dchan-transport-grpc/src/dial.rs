//! The dialling side of a new connection, which is the gRPC client.

use dchan_core::{Addr, Connection, TransportError, tls::Tls};
use futures::TryFutureExt;
use tokio::net::TcpStream;

use crate::{
    call::start_call,
    establish::establish,
    secure::{self, ReadySocket},
};

/// Connects to a listener: TCP, TLS if there is a certificate, then the call. Does not check whether the address may be
/// dialled without TLS. Dropping the future closes the socket.
pub(crate) async fn dial(to: &Addr, tls: Option<&Tls>) -> Result<Connection, TransportError> {
    let failed = |error| TransportError::io("dial", to, error);
    let socket = to.reach(|at| TcpStream::connect(at).map_err(failed)).await?;
    socket.set_nodelay(true).map_err(failed)?;

    let ReadySocket { socket, identity, refusal } = match tls {
        Some(tls) => secure::connect_tls(socket, to, tls).await?,
        None => secure::plain_text(socket),
    };

    // In TLS 1.3, the dialler finishes its handshake before the listener has checked the dialler's certificate. A
    // refusal therefore shows only here, as a failure of the call.
    let (connection, call) =
        start_call(socket, to).await.map_err(|error| refusal.explain(error))?;
    Ok(establish(connection, call, to.clone(), identity))
}
