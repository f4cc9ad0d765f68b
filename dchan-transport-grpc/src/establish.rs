//! The last step of dialling and of accepting: the two directions of a call become a sink and a stream of frames.

use std::sync::Arc;

use dchan_core::{Addr, Connection, Identity};

use crate::{
    call::{Call, Inbound},
    connection::Http2Connection,
    late_stream::LateStream,
    sink::GrpcSink,
    stream::GrpcStream,
};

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

    let established = match incoming {
        Inbound::Open(incoming) => {
            Connection::new(sink, GrpcStream::new(connection, incoming, peer.clone()), peer)
        }
        Inbound::Awaited(response) => {
            Connection::new(sink, LateStream::new(connection, response, peer.clone()), peer)
        }
    };
    match identity {
        Some(identity) => established.with_identity(identity),
        None => established,
    }
}
