//! What a stream costs in round trips and in memory.

use std::sync::Arc;

use dchan_conformance::{
    alone,
    cluster::{Cluster, Kind, run},
    tcp::TcpTransport,
    tests_over,
};
use tokio::time::{Instant, sleep};

use super::{Event, Handlers, LATENCY, Reader, SECOND, Script, assert_serves, client_of, delay};
use crate::HEAP;

tests_over!(
    virtual_time,
    (start_paused = true),
    Memory,
    dchan_conformance::tcp::TcpTransport,
    a_stream_takes_one_round_trip
);

const OPEN_STREAMS: usize = 10_000;
/// For both ends of a stream together.
const MAX_BYTES_OF_STREAM: usize = 10_000;

async fn a_stream_takes_one_round_trip(cluster: Arc<Cluster>) {
    delay(&cluster);
    let (_server, _handlers) = Handlers::serve(&cluster.node().await, 8).await;
    let client = client_of(&cluster.node().await).await;
    // The first stream opens the lane of the responses.
    assert_serves(&client).await;

    let one_round_trip = 2 * LATENCY..3 * LATENCY;
    for pause in [LATENCY, SECOND, 10 * SECOND] {
        sleep(pause).await;
        let began = Instant::now();
        let mut reader = Reader::call(&client, Script::of(10)).await;
        reader.take(1).await;
        assert!(one_round_trip.contains(&began.elapsed()), "first item: {:?}", began.elapsed());

        assert_eq!(reader.finish().await, (10, Ok(())));
        assert!(one_round_trip.contains(&began.elapsed()), "end: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn open_streams_take_little_memory() {
    if alone::role().is_none() {
        let test = "cluster::streams::costs::open_streams_take_little_memory";
        return println!("{}", alone::run(test, "measured").unwrap());
    }
    run(Cluster::new(Kind::Memory, Arc::new(TcpTransport)), measure_memory).await;
}

async fn measure_memory(cluster: Arc<Cluster>) {
    let (_server, handlers) = Handlers::serve(&cluster.node().await, OPEN_STREAMS).await;
    let client = client_of(&cluster.node().await).await;
    assert_serves(&client).await;

    // An endless stream that is not read holds its buffer of 256 KiB, and no more as time passes.
    let before = HEAP.allocated();
    let unread = Reader::call(&client, Script::endless().padded(1000)).await;
    sleep(50 * SECOND).await;
    let held = HEAP.allocated().saturating_sub(before);
    println!("an unread stream holds {held} bytes");
    assert!(held <= 1 << 20, "an unread stream holds {held} bytes");
    drop(unread);
    handlers.wait_until_running(0).await;

    let before = HEAP.allocated();
    let mut readers = Vec::with_capacity(OPEN_STREAMS);
    for _ in 0..OPEN_STREAMS {
        let mut reader = Reader::call(&client, Script::of(2).after(1, Event::Hang)).await;
        reader.take(1).await;
        readers.push(reader);
    }
    handlers.wait_until_running(OPEN_STREAMS).await;
    let each = HEAP.allocated().saturating_sub(before) / OPEN_STREAMS;
    println!("an open stream holds {each} bytes");
    assert!(each <= MAX_BYTES_OF_STREAM, "an open stream holds {each} bytes");

    drop(readers);
    handlers.wait_until_running(0).await;
    assert_serves(&client).await;
}
