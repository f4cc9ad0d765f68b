use dchan_core::{ErrorKind, Transport};
use tokio::time::timeout;

use super::*;
use crate::{
    QuicTransport,
    tests::{WAIT, connect_to_itself, pair},
};

#[tokio::test]
async fn all_peers_are_dialled_from_one_socket() {
    let transport = QuicTransport::new();
    let mut kept = Vec::new();
    for _ in 0..3 {
        kept.push(connect_to_itself(&transport).await);
    }
    let from = |at: usize| &kept[at].2.peer;
    assert!((0..3).all(|at| from(at) == from(0)), "{kept:?}");
    // Both ends of each connection count.
    assert_eq!(transport.connections(), 6);
    drop(kept);
    WAIT.until("they drain", || transport.connections() == 0).await;
}

/// The socket's tasks end with their runtime: the transport then binds another socket.
#[test]
fn a_transport_can_be_used_in_another_runtime() {
    let transport = QuicTransport::new();
    let mut kept = Vec::new();
    for _ in 0..2 {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        kept.push(runtime.block_on(WAIT.soon("it is dialled", connect_to_itself(&transport))));
    }
}

/// Its connections may live on, and the address is free for the next listener.
#[test]
fn a_listener_may_be_dropped_outside_of_a_runtime() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let transport = QuicTransport::new();
    let (listener, _ours, _theirs) = runtime.block_on(connect_to_itself(&transport));
    let at = listener.local_addr();
    drop(listener);
    runtime.block_on(transport.listen(&at)).unwrap();
}

#[tokio::test]
async fn dialling_a_dropped_listener_fails_at_once() {
    for _ in 0..10 {
        let (transport, listener, ours, theirs) = pair().await;
        let at = listener.local_addr();
        // The socket stays open for a moment, until the peer has learnt that the connection is closed.
        drop((ours, theirs, listener));
        let dialled = timeout(Duration::from_secs(2), transport.dial(&at)).await;
        let error = dialled.expect("an answer").unwrap_err();
        assert_eq!(error.kind, ErrorKind::Unreachable, "{error}");
    }
}
