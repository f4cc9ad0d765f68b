//! Tests beyond the conformance suite: separate streams for lanes, the priority window, connection migration, and
//! limits.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use dchan_core::{
    Addr, Connection, ErrorKind, Frame, FrameBatch, FrameSink, FrameStream, LaneId, Listener,
    Received, Transport, tls::ThrowAway,
};
use dchan_test_support::Wait;
use futures::FutureExt;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use tokio::{net::UdpSocket, time::timeout};

use crate::{
    QuicTransport, connection::QuicConnection, dial::connect, establish::establish,
    security::Security, socket::Sockets, stream::MAX_FRAMES, tuning, tuning::MAX_STREAMS, unit,
    unit::Decoder,
};

/// How long a test waits for something that must happen.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
pub(crate) const WAIT: Wait = Wait::at_most(DEADLINE).every(Duration::from_millis(1));

fn loopback() -> Addr {
    "127.0.0.1:0".parse().unwrap()
}

fn frame(lane: u64, len: usize) -> Frame {
    Frame::new(LaneId(lane), Bytes::from(vec![lane as u8; len]))
}

fn batch(frames: impl IntoIterator<Item = Frame>) -> FrameBatch {
    let mut batch = FrameBatch::new();
    frames.into_iter().for_each(|frame| batch.push(frame));
    batch
}

/// Sends the same frame again and again until the sink is blocked. Returns how many it took.
fn fill(sink: &mut dyn FrameSink, frame: impl Fn() -> Frame) -> usize {
    let mut taken = 0;
    loop {
        let mut batch = batch([frame()]);
        match sink.send(&mut batch).now_or_never() {
            Some(sent) => sent.unwrap(),
            None => return taken,
        }
        taken += 1;
    }
}

/// Sends large frames of a lane until the sink stays blocked.
async fn fill_up(sink: &mut dyn FrameSink, lane: u64) {
    loop {
        let mut batch = batch([frame(lane, Frame::MAX)]);
        match timeout(Duration::from_millis(500), sink.send(&mut batch)).await {
            Ok(sent) => sent.unwrap(),
            Err(_) => return,
        }
    }
}

async fn receive(stream: &mut dyn FrameStream) -> FrameBatch {
    let mut batch = FrameBatch::new();
    let received = timeout(DEADLINE, stream.recv(&mut batch)).await.unwrap().unwrap();
    assert_eq!(received, Received::Frames);
    batch
}

/// A transport, its listener, and both ends of a connection: first the dialler's.
pub(crate) async fn pair() -> (QuicTransport, Box<dyn Listener>, Connection, Connection) {
    let transport = QuicTransport::new();
    let (listener, dialled, accepted) = connect_to_itself(&transport).await;
    (transport, listener, dialled, accepted)
}

/// Listens at a new port, and connects the transport to itself there. Returns both ends: first the dialler's.
pub(crate) async fn connect_to_itself(
    transport: &QuicTransport,
) -> (Box<dyn Listener>, Connection, Connection) {
    let mut listener = transport.listen(&loopback()).await.unwrap();
    let at = listener.local_addr();
    let accepting = async { listener.accept().await.unwrap().ready.await.unwrap() };
    let (dialled, accepted) = tokio::join!(transport.dial(&at), accepting);
    (listener, dialled.unwrap(), accepted)
}

/// A server made with quinn alone, and the transport's connection to it. The server reads nothing by itself.
async fn quinn_server() -> (quinn::Endpoint, quinn::Connection, Connection) {
    let (endpoint, foreign, _first, ours) = quinn_server_with_first().await;
    (endpoint, foreign, ours)
}

/// As [`quinn_server`], with the first stream of the server.
async fn quinn_server_with_first()
-> (quinn::Endpoint, quinn::Connection, quinn::SendStream, Connection) {
    let tls = ThrowAway::new().unwrap().server(b"dchan-quic/1");
    let mut config =
        quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).unwrap()));
    config.transport_config(tuning::config());
    let endpoint = quinn::Endpoint::server(config, ([127, 0, 0, 1], 0).into()).unwrap();
    let at = Addr::from(endpoint.local_addr().unwrap());
    let accepting = async {
        let connection = endpoint.accept().await.unwrap().await.unwrap();
        let mut first = connection.open_uni().await.unwrap();
        first.write_all(&unit::encode_ready()).await.unwrap();
        (connection, first)
    };
    let transport = QuicTransport::new();
    let ((connection, first), ours) = tokio::join!(accepting, transport.dial(&at));
    (endpoint, connection, first, ours.unwrap())
}

#[tokio::test]
async fn a_stream_that_ends_within_a_frame_is_no_regular_end() {
    let (_endpoint, foreign, mut first, mut ours) = quinn_server_with_first().await;
    let (whole, _) = unit::encode_frame(frame(16, 100));
    let mut second = foreign.open_uni().await.unwrap();
    second.write_all(&whole[..50]).await.unwrap();
    second.finish().unwrap();
    // The number of streams is right.
    first.write_all(&unit::encode_end(2)).await.unwrap();
    first.finish().unwrap();
    let mut batch = FrameBatch::new();
    let received = timeout(DEADLINE, ours.stream.recv(&mut batch)).await.unwrap();
    assert_eq!(received.unwrap_err().kind, ErrorKind::Broken);
}

#[tokio::test]
async fn packets_grow_to_what_the_path_and_both_ends_take() {
    let (_endpoint, foreign, _ours) = quinn_server().await;
    let mut stream = foreign.open_uni().await.unwrap();
    let has_grown = async || {
        stream.write_all(&[0]).await.unwrap();
        // Path MTU discovery ends when it is that close.
        foreign.stats().path.current_mtu + 20 >= tuning::MTU
    };
    WAIT.until_async("the packets grow", has_grown).await;
}

#[tokio::test]
async fn a_lane_that_is_not_read_does_not_block_the_others() {
    let (_endpoint, foreign, mut ours) = quinn_server().await;
    fill_up(&mut *ours.sink, 16).await;
    let mut mixed = batch((0..20).flat_map(|_| [frame(16, 1000), frame(17, 1000), frame(0, 10)]));
    while mixed.len() > 20 {
        timeout(DEADLINE, ours.sink.send(&mut mixed)).await.unwrap().unwrap();
    }
    assert!(mixed.iter().all(|frame| frame.lane == LaneId(16)));
    // The control lane is on the first stream; the third lane has the fifth: lane 16 has the fourth.
    for (nth, lane, frames) in [(0, 0, 20), (3, 16, 0), (4, 17, 20)] {
        let mut stream = loop {
            let stream = timeout(DEADLINE, foreign.accept_uni()).await.unwrap().unwrap();
            if stream.id().index() == nth {
                break stream;
            }
        };
        let (mut decoder, mut seen) = (Decoder::default(), 0);
        while seen < frames {
            let read = timeout(DEADLINE, stream.read_chunk(usize::MAX, true)).await.unwrap();
            decoder.push(&read.unwrap().unwrap().bytes);
            while let Some(unit) = decoder.next().unwrap() {
                match unit {
                    unit::Unit::Frame(frame) => assert_eq!(frame.lane, LaneId(lane)),
                    other => assert_eq!((other, nth), (unit::Unit::Ready, 0)),
                }
                seen += 1;
            }
        }
        // Dropping the stream would tell the sender to stop.
        std::mem::forget(stream);
    }
}

/// Forwards datagrams to an address and back, until the task is aborted. Then all are lost.
async fn forward_to(to: SocketAddr) -> (SocketAddr, tokio::task::JoinHandle<()>) {
    let near = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let far = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = near.local_addr().unwrap();
    let forwarding = tokio::spawn(async move {
        let (mut there, mut back) = (vec![0; 1 << 16], vec![0; 1 << 16]);
        let mut from = None;
        loop {
            tokio::select! {
                Ok((len, source)) = near.recv_from(&mut there) => {
                    from = Some(source);
                    let _lost = far.send_to(&there[..len], to).await;
                }
                Ok((len, _)) = far.recv_from(&mut back) => {
                    let _lost = near.send_to(&back[..len], from.unwrap()).await;
                }
            }
        }
    });
    (at, forwarding)
}

#[tokio::test]
async fn control_and_requests_are_sent_while_data_fills_the_window() {
    let mut listener = QuicTransport::new().listen(&loopback()).await.unwrap();
    let (at, forwarding) = forward_to(listener.local_addr().as_str().parse().unwrap()).await;
    let accepting = async { listener.accept().await.unwrap().ready.await.unwrap() };
    let transport = QuicTransport::new();
    let at = at.into();
    let (ours, _theirs) = tokio::join!(transport.dial(&at), accepting);
    let mut ours = ours.unwrap();
    // From now on nothing is acknowledged.
    forwarding.abort();
    let lanes = [16, 17, 18, 19];
    for lane in lanes {
        fill(&mut *ours.sink, || frame(lane, Frame::MAX));
    }
    assert_eq!(fill(&mut *ours.sink, || frame(20, 1000)), 1, "data is stuck");
    let requests = fill(&mut *ours.sink, || frame(1, 64 * 1024));
    assert!(requests >= 15, "{requests} frames of requests");
    let control = fill(&mut *ours.sink, || frame(0, 1000));
    assert!(control >= 1000, "{control} frames of control, behind requests");
}

/// Returns what `pick` takes from the dialled connection, both ends, and the listener.
async fn pair_with<T>(
    pick: impl FnOnce(&QuicConnection) -> T,
) -> (T, Connection, Connection, Box<dyn Listener>) {
    let mut listener = QuicTransport::new().listen(&loopback()).await.unwrap();
    let at = listener.local_addr();
    let dialling = async {
        let (connection, first) =
            connect(&at, &Sockets::default(), &Security::default()).await.unwrap();
        (pick(&connection), establish(connection, "dial", Some(first), None).await.unwrap())
    };
    let accepting = async { listener.accept().await.unwrap().ready.await.unwrap() };
    let ((picked, ours), theirs) = tokio::join!(dialling, accepting);
    (picked, ours, theirs, listener)
}

#[tokio::test]
async fn a_small_batch_is_transmitted_before_the_sending_task_yields() {
    let (quinn, mut ours, _theirs, _listener) = pair_with(|it| it.quinn.clone()).await;
    // Congestion control may hold back the first packets.
    WAIT.until("a frame leaves at once", || {
        let before = quinn.stats().frame_tx.stream;
        ours.sink.send(&mut batch([frame(100, 16)])).now_or_never().unwrap().unwrap();
        quinn.stats().frame_tx.stream > before
    })
    .await;
}

#[tokio::test]
async fn lanes_survive_a_change_of_the_peers_address() {
    let (endpoint, mut ours, mut theirs, _listener) =
        pair_with(|it| it.socket.endpoint.clone()).await;
    let total = 2000;
    let sending = async {
        for nth in 0..total {
            if nth % 500 == 250 {
                let socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
                endpoint.rebind(socket).unwrap();
            }
            let mut frames = batch([16, 17].map(|lane| {
                Frame::new(LaneId(lane), Bytes::from(u64::to_le_bytes(nth).repeat(1000)))
            }));
            while !frames.is_empty() {
                ours.sink.send(&mut frames).await.unwrap();
            }
        }
        ours.sink.send(&mut FrameBatch::new()).await.unwrap();
    };
    let receiving = async {
        let mut seen = [0u64; 2];
        while seen != [total; 2] {
            let mut frames = receive(&mut *theirs.stream).await;
            while let Some(frame) = frames.pop() {
                let next = &mut seen[frame.lane.0 as usize - 16];
                assert_eq!(frame.payload, next.to_le_bytes().repeat(1000));
                *next += 1;
            }
        }
    };
    timeout(DEADLINE, async { tokio::join!(sending, receiving) }).await.unwrap();
    // The peer's new address is used for the other direction, too.
    theirs.sink.send(&mut batch([frame(18, 5)])).await.unwrap();
    assert_eq!(receive(&mut *ours.stream).await.pop(), Some(frame(18, 5)));
}

#[tokio::test]
async fn more_lanes_than_streams_can_be_used() {
    let (_transport, _listener, mut ours, mut theirs) = pair().await;
    let lanes = 16..16 + 3 * u64::from(MAX_STREAMS);
    let sending = async {
        for (nth, last) in [(0, false), (1, false), (2, true)] {
            let frames = lanes.clone().map(|lane| Frame { last, ..frame(lane, nth) });
            let mut frames = batch(frames);
            while !frames.is_empty() {
                ours.sink.send(&mut frames).await.unwrap();
            }
        }
        ours.sink.send(&mut FrameBatch::new()).await.unwrap();
    };
    let receiving = async {
        let mut seen = std::collections::HashMap::new();
        let mut left = 3 * lanes.clone().count();
        while left > 0 {
            let mut frames = receive(&mut *theirs.stream).await;
            while let Some(frame) = frames.pop() {
                let next = seen.entry(frame.lane).or_insert(0);
                assert_eq!((frame.payload.len(), frame.last), (*next, *next == 2));
                *next += 1;
                left -= 1;
            }
        }
    };
    tokio::join!(sending, receiving);
}

/// Lanes without a stream of their own share one. While the peer does not read that, the others go on.
#[tokio::test]
async fn a_blocked_stream_of_many_lanes_does_not_block_the_others() {
    let (_endpoint, _foreign, mut ours) = quinn_server().await;
    let mut own = batch((16..16 + u64::from(MAX_STREAMS)).map(|lane| frame(lane, 10)));
    while !own.is_empty() {
        timeout(DEADLINE, ours.sink.send(&mut own)).await.unwrap().unwrap();
    }
    // One stream takes 3 MiB, and 4 MiB more wait.
    let shared = 100_000..100_000 + (7 << 20) / Frame::MAX as u64;
    for lane in shared {
        timeout(DEADLINE, ours.sink.send(&mut batch([frame(lane, Frame::MAX)])))
            .await
            .unwrap()
            .unwrap();
    }
    timeout(DEADLINE, ours.sink.send(&mut batch([frame(16, 10)])))
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn streams_and_incomplete_frames_are_limited() {
    let mut listener = QuicTransport::new().listen(&loopback()).await.unwrap();
    let at = listener.local_addr().as_str().parse().unwrap();
    let accepting =
        tokio::spawn(async move { listener.accept().await.unwrap().ready.await.unwrap() });
    let tls = ThrowAway::new().unwrap().client(b"dchan-quic/1");
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let foreign = endpoint.connect_with(config, at, "localhost").unwrap().await.unwrap();
    let theirs = accepting.await.unwrap();
    let mut streams = Vec::new();
    while let Some(stream) = foreign.open_uni().now_or_never() {
        streams.push(stream.unwrap());
    }
    assert_eq!(streams.len(), MAX_STREAMS as usize);
    assert!(foreign.open_bi().now_or_never().is_none(), "no streams in both directions");
    // The beginning of a frame on all of them.
    let (header, _) = unit::encode_frame(frame(16, Frame::MAX));
    let begun = [&header[..], &[0; Frame::MAX - 1]].concat();
    let writing = async {
        for stream in &mut streams {
            // The transport closes the connection meanwhile.
            let _closed = stream.write_all(&begun).await;
        }
    };
    let mut batch = FrameBatch::new();
    // The connection is dropped after that, which ends the writer.
    let receiving = async { timeout(DEADLINE, { theirs }.stream.recv(&mut batch)).await.unwrap() };
    let (received, ()) = tokio::join!(receiving, writing);
    assert_eq!(received.unwrap_err().kind, ErrorKind::Protocol);
    assert!(batch.is_empty());
}

#[tokio::test]
async fn a_batch_has_a_limited_number_of_empty_frames() {
    const SENT: usize = 20_000;
    let (_endpoint, foreign, mut ours) = quinn_server().await;
    let (empty, _) = unit::encode_frame(frame(16, 0));
    let mut stream = foreign.open_uni().await.unwrap();
    stream.write_all(&empty.repeat(SENT)).await.unwrap();
    stream.finish().unwrap();
    // All frames have arrived before the first is read.
    timeout(DEADLINE, stream.stopped()).await.unwrap().unwrap();
    let mut received = 0;
    while received < SENT {
        let batch = receive(&mut *ours.stream).await;
        assert!(batch.len() <= MAX_FRAMES, "{} frames at once", batch.len());
        received += batch.len();
    }
    assert_eq!(received, SENT);
}

#[tokio::test]
async fn a_peer_learns_of_the_end_while_the_congestion_window_is_full() {
    for _ in 0..10 {
        let (_transport, _listener, mut ours, mut theirs) = pair().await;
        fill(&mut *ours.sink, || frame(16, Frame::MAX));
        // QUIC sends a full congestion window, and nothing is acknowledged yet.
        tokio::task::yield_now().await;
        drop(ours);
        let mut batch = FrameBatch::new();
        let ended = async { while theirs.stream.recv(&mut batch).await.is_ok() {} };
        timeout(tuning::IDLE_TIMEOUT / 2, ended)
            .await
            .expect("the end arrives before the idle timeout");
    }
}

#[tokio::test]
async fn without_certificates_only_loopback_addresses_are_allowed() {
    let everywhere: Addr = "0.0.0.0:0".parse().unwrap();
    let elsewhere: Addr = "192.0.2.1:9".parse().unwrap();
    let transport = QuicTransport::new();
    for error in [
        transport.listen(&everywhere).await.unwrap_err(),
        transport.dial(&elsewhere).await.unwrap_err(),
    ] {
        assert_eq!(error.kind, ErrorKind::Refused);
        let said = error.source.unwrap().to_string();
        assert!(said.contains("tls()") && said.contains("insecure()"), "{said}");
    }
    assert!(QuicTransport::new().insecure().listen(&everywhere).await.is_ok());
}

#[tokio::test]
async fn a_connection_lost_while_it_is_established_is_no_protocol_error() {
    let mut listener = QuicTransport::new().listen(&loopback()).await.unwrap();
    let at = listener.local_addr();
    let accepting =
        tokio::spawn(async move { listener.accept().await.unwrap().ready.await.unwrap() });
    let (connection, first) =
        connect(&at, &Sockets::default(), &Security::default()).await.unwrap();
    connection.quinn.close(0u8.into(), b"");
    let error = establish(connection, "dial", Some(first), None).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Broken, "{error}");
    drop(accepting.await.unwrap());
}
