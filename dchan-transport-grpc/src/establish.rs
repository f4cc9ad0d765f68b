//! The last step of dialling and of accepting: the two directions of a call become a sink and a stream of frames.

use std::sync::Arc;

use dchan_core::{Addr, Connection, Identity};

use crate::{call::Call, connection::Http2Connection, sink::GrpcSink, stream::GrpcStream};

/// Turns an accepted call into a connection. Used by both the dialler and the listener.
pub(crate) fn establish(
    connection: Http2Connection,
    call: Call,
    peer: Addr,
    identity: Option<Identity>,
) -> Connection {
    let connection = Arc::new(connection);
    let Call { outgoing, incoming, trailers } = call;
    let sink = GrpcSink { connection: connection.clone(), outgoing, trailers, peer: peer.clone() };
    let stream = GrpcStream::new(connection, incoming, peer.clone());

    let established = Connection::new(sink, stream, peer);
    match identity {
        Some(identity) => established.with_identity(identity),
        None => established,
    }
}
