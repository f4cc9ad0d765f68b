//! Further calls on a listener's connection, as a proxy makes them that keeps one connection to each server.
//!
//! Each such call becomes an incoming connection of its own, so the node's limits apply to each.

use std::sync::Weak;

use dchan_core::{Addr, Identity, Incoming};
use h2::{RecvStream, server::SendResponse};
use http::Request;
use tokio::sync::mpsc;

use crate::{
    call::Offer,
    connection::{Http2Connection, SharedConnection},
    establish::establish,
    h2_future::Calls,
    rope::Rope,
};

/// What the calls of one connection have in common.
#[derive(Clone)]
pub(crate) struct Origin {
    /// It is weak because the connection itself holds it, and must close with its last call.
    pub(crate) connection: Weak<SharedConnection>,
    pub(crate) peer: Addr,
    pub(crate) identity: Option<Identity>,
}

/// Passes the further calls of a connection to its listener.
pub(crate) struct PooledCalls {
    pub(crate) origin: Origin,
    pub(crate) listener: mpsc::Sender<PooledCall>,
}

impl Calls for PooledCalls {
    fn offer(&self, request: Request<RecvStream>, respond: SendResponse<Rope>) {
        if let Some(offer) = Offer::new(request, respond) {
            // If the listener is gone or far behind, the call is dropped, which resets its stream.
            let _refused =
                self.listener.try_send(PooledCall { origin: self.origin.clone(), offer });
        }
    }

    fn count(&self) -> usize {
        self.origin.connection.strong_count()
    }
}

/// A further call on its way to the listener.
pub(crate) struct PooledCall {
    origin: Origin,
    offer: Offer,
}

impl PooledCall {
    /// Returns `None` if the connection has closed meanwhile.
    pub(crate) fn into_incoming(self) -> Option<Incoming> {
        let Self { origin: Origin { connection, peer, identity }, offer } = self;
        let connection = Http2Connection::further_call(connection.upgrade()?);

        Some(Incoming::new(peer.clone(), async move {
            let call = offer.accept(&connection, &peer)?;
            Ok(establish(connection, call, peer, identity))
        }))
    }
}
