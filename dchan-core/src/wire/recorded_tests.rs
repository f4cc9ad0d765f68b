//! The bytes by which nodes of different protocol versions tell each other which versions have met.
//!
//! If a test fails here, nodes of other versions can no longer say why they are refused: fix the code, not the bytes.

use std::time::Duration;

use tokio::time::timeout;

use super::{Control, Hello, Refusal, VERSION};
use crate::{
    Addr, Boot, ClusterId, Connection, Frame, FrameBatch, Incarnation, LaneId, MemoryNetwork,
    NodeId, StaticMembership,
    link::{HandshakeError, exchange_hello},
    node::tests::node,
};

/// The fields of `hello()` behind its version.
const HELLO_FIELDS: &str = "0473686f7001ef9bafcdf8acd19181deb7de9af1d9a2a302046772706390e4d0b287d3aeeefe0103f8d2e9dac4a78b8f0f0d31302e302e302e313a37303031ac020107";
/// The start of a `Control::Hello` of version 1.
const HELLO_OF_1: &str = "0001";
/// The start of a `Control::Refuse` by a node of version 1 to one of version 2, up to the version in its hello.
const REFUSAL_BY_1: &str = "0200010201";
/// The same in the other direction.
const REFUSAL_BY_2: &str = "0200020102";

const WAIT: Duration = Duration::from_secs(5);

fn hello(version: u16) -> Hello {
    Hello {
        version,
        cluster_name: "shop".into(),
        cluster: Some(ClusterId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef)),
        transport: "grpc".into(),
        node: NodeId(0xfedc_ba98_7654_3210),
        incarnation: Incarnation(3),
        boot: Boot(0x0f1e_2d3c_4b5a_6978),
        addr: "10.0.0.1:7001".parse().unwrap(),
        attempt: 300,
        wanted: Some(NodeId(7)),
    }
}

fn bytes(hex: &str) -> Vec<u8> {
    let byte_at = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte_at).collect()
}

/// A recorded message that begins with `start`, and ends with the fields of a hello.
fn recorded(start: &str) -> Vec<u8> {
    [bytes(start), bytes(HELLO_FIELDS)].concat()
}

async fn send(connection: &mut Connection, payload: Vec<u8>) {
    let mut batch = FrameBatch::new();
    batch.push(Frame::new(LaneId::CONTROL, payload.into()));
    while !batch.is_empty() {
        connection.sink.send(&mut batch).await.unwrap();
    }
}

async fn receive(connection: &mut Connection) -> Vec<u8> {
    let mut batch = FrameBatch::new();
    timeout(WAIT, connection.stream.recv(&mut batch)).await.unwrap().unwrap();
    batch.pop().expect("a frame").payload.to_vec()
}

#[test]
fn a_hello_and_a_refusal_of_its_version_have_the_recorded_bytes() {
    assert_eq!(Control::Hello(hello(1)).encode(Vec::new()), recorded(HELLO_OF_1));
    assert_eq!(Hello::version_of(&bytes(HELLO_OF_1)), Some(1));

    for (ours, theirs, start) in [(1, 2, REFUSAL_BY_1), (2, 1, REFUSAL_BY_2)] {
        let refusal = Control::Refuse(Refusal::Version { ours, theirs }, Box::new(hello(ours)));
        assert_eq!(refusal.encode(Vec::new()), recorded(start));
        assert_eq!(Control::decode_next(&mut recorded(start).into()), Ok(Some(refusal)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_of_version_1_that_dials_is_told_both_versions() {
    let network = MemoryNetwork::new(1);
    let listener = node(&network, &StaticMembership::new(), "a:1").await;
    let dialler: Addr = "b:1".parse().unwrap();

    let mut connection = network.transport(&dialler).dial(listener.addr()).await.unwrap();
    send(&mut connection, recorded(HELLO_OF_1)).await;
    let answer = receive(&mut connection).await;

    assert!(answer.starts_with(&bytes(REFUSAL_BY_2)), "{answer:?}");
    assert!(listener.metrics().peers.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_refusal_by_a_node_of_version_1_names_both_versions() {
    let network = MemoryNetwork::new(1);
    let [here, there] = ["a:1", "b:1"].map(|addr| addr.parse::<Addr>().unwrap());
    let mut listener = network.transport(&there).listen(&there).await.unwrap();

    let listening = async {
        let mut connection = listener.accept().await.unwrap().ready.await.unwrap();
        assert!(receive(&mut connection).await.starts_with(&[0, 2]));
        send(&mut connection, recorded(REFUSAL_BY_1)).await;
        connection
    };
    let dialling = async {
        let connection = network.transport(&here).dial(&there).await.unwrap();
        exchange_hello(connection, &hello(VERSION), |_| None).await
    };
    let (_connection, greeted) = tokio::join!(listening, dialling);

    let Err(HandshakeError::Refused(refusal, _)) = greeted else {
        panic!("the connection was not refused");
    };
    assert_eq!(refusal.to_string(), "protocol version: 1 there, 2 here");
    assert!(!refusal.is_transient());
}
