use std::sync::Arc;

use dchan_core::{Connection, ErrorKind, FrameBatch, FrameSink, Identity, TransportError};
use futures::FutureExt;
use quinn::RecvStream;

use crate::{
    connection::QuicConnection,
    error::connection_error,
    sink::{InitialStreams, QuicSink},
    stream::QuicStream,
};

/// Prepares a connection for frames, and tells the peer that this side has accepted it. Used by both the dialler and
/// the listener.
///
/// `first` is the peer's first stream, if this side has already accepted it.
pub(crate) async fn establish(
    connection: Arc<QuicConnection>,
    operation: &'static str,
    first: Option<RecvStream>,
    identity: Option<Identity>,
) -> Result<Connection, TransportError> {
    let streams = open_initial_streams(&connection, operation)?;
    let (peer, stream) = (connection.peer.clone(), QuicStream::new(connection.clone(), first));
    let mut sink = QuicSink::new(connection, streams);
    // Sending an empty batch flushes the `Ready` unit, which the peer is waiting for.
    sink.send(&mut FrameBatch::new()).await?;
    let established = Connection::new(sink, stream, peer);
    Ok(match identity {
        Some(identity) => established.with_identity(identity),
        None => established,
    })
}

/// Opens the initial streams of this direction. A peer that follows the protocol allows them immediately.
fn open_initial_streams(
    connection: &QuicConnection,
    operation: &'static str,
) -> Result<InitialStreams, TransportError> {
    let peer = &connection.peer;
    let open = || match connection.quinn.open_uni().now_or_never() {
        Some(Ok(opened)) => Ok(opened),
        Some(Err(lost)) => Err(connection_error(operation, peer, lost)),
        None => Err(TransportError::new(ErrorKind::Protocol, operation, peer)
            .because("the peer does not allow the first streams")),
    };
    let (control, requests, overflow) = (open()?, open()?, open()?);
    // This fails only for a stream that is closed.
    let _ = (control.set_priority(2), requests.set_priority(1));
    Ok(InitialStreams { control, requests, overflow })
}
