//! Streams whose server or caller stalls, stops or is lost, in virtual time.

use std::time::Duration;

use dchan_test_support::until;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Count, all_is_over,
    streams::{SECOND, below, client, count_up, read_all, serve_and_hang},
};
use crate::{
    CallError, ItemError, Items, Pick,
    node::tests::{Cluster, cluster::kill, two},
};

/// Sends the numbers below `count`, one each second.
async fn count_slowly(count: u32, items: Items<u32>) -> Result<(), ItemError> {
    for number in 0..count {
        items.send(number).await?;
        sleep(SECOND).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_lets_short_streams_finish_and_fails_long_ones() {
    let (_network, a, b) = two().await;
    let _server = b.serve_stream("n", count_slowly).await.unwrap();
    let client = client::<u32, u32>(&a, 1).await;
    let short = client.call(7).await.unwrap();
    let long = client.call(20).idempotent().await.unwrap();

    sleep(SECOND / 2).await;
    b.shutdown().await.unwrap();
    assert_eq!(read_all(short).await, (below(7), Ok(())));
    assert_eq!(read_all(long).await, (below(9), Err(CallError::ServerStopped)));
}

#[tokio::test(start_paused = true)]
async fn a_stream_fails_when_its_own_node_stops() {
    let (_network, a, b) = two().await;
    let count = Count::default();
    let _server = serve_and_hang(&b, &count).await;
    let stream = client::<u32, u32>(&a, 1).await.call(3).await.unwrap();

    sleep(SECOND).await;
    let _cancelled = a.shutdown().await;
    assert_eq!(
        read_all(stream).await,
        (below(3), Err(CallError::NodeStopped { may_have_run: true }))
    );
    all_is_over(&[&b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_server_is_replaced_only_before_the_first_item() {
    for items_first in [0, 3] {
        let Cluster { a, b, c, .. } = &Cluster::start().await;
        let _first = serve_and_hang(b, &Count::default()).await;
        let client = client::<u32, u32>(a, 1).await;
        let stream = client.call(items_first).within(SECOND).idempotent().await.unwrap();
        let _second = c.serve_stream("n", |_: u32, items| count_up(5, items)).await.unwrap();

        sleep(5 * SECOND).await;
        kill(b).await;
        let expected = match items_first {
            0 => (below(5), Ok(())),
            _ => (below(3), Err(CallError::ServerLost)),
        };
        assert_eq!(read_all(stream).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_caller_stops_its_handler() {
    let (_network, a, b) = two().await;
    let count = Count::default();
    let _server = serve_and_hang(&b, &count).await;
    let client = client::<u32, u32>(&a, 1).await;
    let _streams = [client.call(0).await.unwrap(), client.call(u32::MAX).await.unwrap()];

    sleep(SECOND).await;
    kill(&a).await;
    sleep(5 * SECOND).await;
    assert_eq!(count.ended(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_broken_connection_costs_no_item() {
    let (network, a, b) = two().await;
    let _server = b.serve_stream("n", count_up).await.unwrap();
    let mut stream = client::<u32, u32>(&a, 1).await.call(1000).buffer(1000).await.unwrap();

    for number in 0..1000 {
        assert_eq!(stream.recv().await, Ok(Some(number)));
        if number % 97 == 0 {
            network.cut_all();
        }
    }
    assert_eq!(stream.recv().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_long_partition_ends_a_stream_on_both_sides() {
    let (network, a, b) = two().await;
    let count = Count::default();
    let _server = serve_and_hang(&b, &count).await;
    let stream = client::<u32, u32>(&a, 1).await.call(3).await.unwrap();

    sleep(SECOND).await;
    network.partition(a.addr(), b.addr());
    assert_eq!(read_all(stream).await, (below(3), Err(CallError::ServerLost)));
    sleep(10 * SECOND).await;
    assert_eq!(count.ended(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_stream_fails_if_its_request_is_done_and_its_items_never_arrive() {
    let (network, a, b) = two().await;
    let handler = async |(), items: Items<String>| {
        for _ in 0..30 {
            items.send("x".repeat(8000)).await?;
        }
        Ok::<_, ItemError>(())
    };
    let _server = b.serve_stream("n", handler).await.unwrap();
    let client = client::<(), String>(&a, 1).await;

    // The report of the request overtakes the items that wait for the uplink.
    network.set_uplink(b.addr(), 50_000);
    let stream = client.call(()).await.unwrap();
    sleep(2 * SECOND).await;
    network.partition(a.addr(), b.addr());

    let (items, end) = timeout(100 * SECOND, read_all(stream)).await.unwrap();
    assert!(items.len() < 30);
    assert_eq!(end, Err(CallError::ServerLost));
}

#[tokio::test(start_paused = true)]
async fn item_within_counts_only_while_the_caller_waits() {
    let Cluster { a, b, .. } =
        &Cluster::start_with([|config| config.times.item = Some(3 * SECOND), |_| {}, |_| {}]).await;
    let count = Count::default();
    let _server = serve_and_hang(b, &count).await;
    let mut stream = client::<u32, u32>(a, 1).await.call(1).await.unwrap();

    sleep(10 * SECOND).await;
    assert_eq!(stream.recv().await, Ok(Some(0)));
    for _ in 0..2 {
        assert!(timeout(SECOND, stream.recv()).await.is_err());
        sleep(10 * SECOND).await;
    }

    let began = Instant::now();
    assert_eq!(stream.recv().await, Err(CallError::ItemTimedOut { within: 3 * SECOND }));
    assert_eq!(began.elapsed(), SECOND);
    until("the handler is cancelled", || count.ended() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_hung_or_frozen_server_gets_one_stream_which_is_retried_elsewhere() {
    for is_frozen in [false, true] {
        let Cluster { network, a, b, c, .. } = &Cluster::start().await;
        let _hung = serve_and_hang(b, &Count::default()).await;
        let _healthy = c.serve_stream("n", |_: u32, items| count_up(5, items)).await.unwrap();
        let client = a.stream_client::<u32, u32>("n").pick(Pick::RoundRobin).await.unwrap();
        client.wait_for_servers(2).await.unwrap();
        if is_frozen {
            network.partition(a.addr(), b.addr());
        }

        let began = Instant::now();
        for _ in 0..10 {
            let stream = client.call(0).item_within(SECOND).retries(1).await.unwrap();
            assert_eq!(read_all(stream).await, (below(5), Ok(())));
        }
        assert_eq!(began.elapsed().as_secs(), 1, "frozen: {is_frozen}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_that_its_caller_does_not_poll_holds_up_no_other_call() {
    let (_network, a, b) = two().await;
    let count = Count::default();
    let counter = count.clone();
    let handler = move |time: Duration, _: Items<u32>| {
        counter.begin();
        async move {
            sleep(time).await;
            Ok::<_, ItemError>(())
        }
    };
    let _server = b.serve_stream("n", handler).at_once(1).await.unwrap();
    let client = client::<Duration, u32>(&a, 1).await;

    // The other call gets the slot of the first request, so the retry has to wait in line.
    let call = client.call(5 * SECOND).within(100 * SECOND).item_within(SECOND);
    let mut neglected = call.retries(1).await.unwrap();
    let other = tokio::spawn(client.call(5 * SECOND).within(100 * SECOND));
    assert!(timeout(2 * SECOND, neglected.recv()).await.is_err());
    let _other = other.await.unwrap().unwrap();

    let last = client.call(Duration::ZERO).within(100 * SECOND).await.unwrap();
    assert_eq!(read_all(last).await, (vec![], Ok(())));
    assert_eq!(count.begun(), 4);
    assert_eq!(neglected.recv().await, Ok(None));
}
