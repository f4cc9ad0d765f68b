//! The last step of dialling and of accepting: a QUIC connection becomes a sink and a stream of frames.

use std::sync::Arc;

use dchan_core::{Connection, ErrorKind, FrameBatch, FrameSink, Identity, TransportError};
use futures::FutureExt;
use quinn::{RecvStream, SendStream};

use crate::{
    connection::QuicConnection,
    error::connection_error,
    sink::{InitialStreams, QuicSink},
    stream::QuicStream,
};

/// The priority of the control stream. quinn sends the data of higher priorities first, and all other streams have 0.
const CONTROL_PRIORITY: i32 = 2;
/// The priority of the request stream.
const REQUESTS_PRIORITY: i32 = 1;

/// Prepares a connection for frames, and tells the peer that this side has accepted it. Used by both the dialler and
/// the listener.
///
/// `first_stream` is the peer's first stream, if this side has already accepted it.
pub(crate) async fn establish(
    connection: Arc<QuicConnection>,
    operation: &'static str,
    first_stream: Option<RecvStream>,
    identity: Option<Identity>,
) -> Result<Connection, TransportError> {
    let streams = open_initial_streams(&connection, operation)?;
    let peer = connection.peer.clone();
    let stream = QuicStream::new(connection.clone(), first_stream);
    let mut sink = QuicSink::new(connection, streams);

    // Sending an empty batch flushes the `Ready` unit, which the peer is waiting for.
    sink.send(&mut FrameBatch::new()).await?;

    let established = Connection::new(sink, stream, peer);
    match identity {
        Some(identity) => Ok(established.with_identity(identity)),
        None => Ok(established),
    }
}

/// Opens the initial streams of this direction.
fn open_initial_streams(
    connection: &QuicConnection,
    operation: &'static str,
) -> Result<InitialStreams, TransportError> {
    // The control stream must be opened first, because the peer accepts `Ready` and `End` only on the first stream.
    let control = open_at_once(connection, operation)?;
    let requests = open_at_once(connection, operation)?;
    let overflow = open_at_once(connection, operation)?;

    // Setting a priority fails only for a stream that is closed.
    let _closed = control.set_priority(CONTROL_PRIORITY);
    let _closed = requests.set_priority(REQUESTS_PRIORITY);

    Ok(InitialStreams { control, requests, overflow })
}

/// Opens a stream without waiting. A peer that follows the protocol allows the initial streams immediately.
fn open_at_once(
    connection: &QuicConnection,
    operation: &'static str,
) -> Result<SendStream, TransportError> {
    let peer = &connection.peer;
    match connection.quinn.open_uni().now_or_never() {
        Some(Ok(opened)) => Ok(opened),
        Some(Err(lost)) => Err(connection_error(operation, peer, lost)),
        None => Err(TransportError::new(ErrorKind::Protocol, operation, peer)
            .because("the peer does not allow the first streams")),
    }
}
