//! Callers that leave, are lost or never read, and callers that compete for slots.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use dchan_conformance::{
    cluster::{Cluster, stop, until},
    cluster_tests, tests_over,
};
use dchan_core::{CallError, ItemError};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::{
    Client, Event, Handlers, Reader, SECOND, Script, assert_serves, client_of, delay,
    impatient_node,
};

cluster_tests![
    a_caller_that_leaves_frees_its_slot,
    a_caller_that_stops_or_is_killed_frees_its_slots,
    unread_streams_leave_room_for_others,
    twenty_callers_share_two_slots,
];

tests_over!(
    virtual_time,
    (start_paused = true),
    Memory,
    dchan_conformance::tcp::TcpTransport,
    a_stream_that_is_never_read_fails_after_a_minute,
    unread_streams_delay_no_other
);

const DEFAULT_BUFFER: usize = 256 * 1024;
const LARGE_PADDING: usize = 16 * 1024;
/// The buffers of so many streams exceed the 4 MiB of the lane that they share.
const UNREAD_STREAMS: usize = 24;

/// Handlers that wait before their first item, after it, and for credit.
fn unfinished_scripts() -> [Script; 3] {
    [
        Script::of(2).after(0, Event::Hang),
        Script::of(2).after(1, Event::Hang),
        Script::endless().padded(LARGE_PADDING),
    ]
}

async fn a_caller_that_leaves_frees_its_slot(cluster: Arc<Cluster>) {
    let caller = cluster.node().await;
    let node = cluster.node().await;
    let (_server, handlers) = Handlers::serve(&node, 1).await;
    let client = client_of(&caller).await;

    for script in unfinished_scripts() {
        let reader = Reader::call(&client, script).await;
        handlers.wait_until_running(1).await;
        drop(reader);
        handlers.wait_until_running(0).await;
        assert_serves(&client).await;
    }
    stop(node).await;
    stop(caller).await;
}

async fn a_caller_that_stops_or_is_killed_frees_its_slots(cluster: Arc<Cluster>) {
    let (_server, handlers) = Handlers::serve(&impatient_node(&cluster).await, 4).await;
    let bystander = client_of(&cluster.node().await).await;
    let other = Reader::call(&bystander, Script::of(3).after(1, Event::WaitAtGate)).await;

    for is_killed in [false, true] {
        let caller = cluster.node().await;
        let client = client_of(&caller).await;
        let mut readers = Vec::new();
        for script in unfinished_scripts() {
            readers.push(Reader::call(&client, script).await);
        }
        handlers.wait_until_running(4).await;

        if is_killed {
            caller.abort();
        } else {
            stop(caller).await;
        }
        handlers.wait_until_running(1).await;
        for reader in readers {
            assert_eq!(reader.finish().await.1, Err(CallError::NodeStopped { may_have_run: true }));
        }
        assert_serves(&bystander).await;
    }

    handlers.open_gate();
    assert_eq!(other.finish().await, (3, Ok(())));
}

async fn unread_streams_leave_room_for_others(cluster: Arc<Cluster>) {
    let (_server, handlers) = Handlers::serve(&cluster.node().await, 100).await;
    let client = client_of(&cluster.node().await).await;
    let other_peer = client_of(&cluster.node().await).await;
    let mut unread = fill_buffers(&client, &handlers).await;

    for client in [&client, &other_peer] {
        let reader = Reader::call(client, Script::of(100).padded(LARGE_PADDING)).await;
        assert_eq!(reader.finish().await, (100, Ok(())));
    }
    let most = 200 + UNREAD_STREAMS * (DEFAULT_BUFFER / LARGE_PADDING + 1);
    assert!(handlers.sent.load(SeqCst) <= most, "{:?} items were sent", handlers.sent);

    unread[0].take(100).await;
}

async fn twenty_callers_share_two_slots(cluster: Arc<Cluster>) {
    let (_server, handlers) = Handlers::serve(&cluster.node().await, 2).await;
    let mut callers = Vec::new();
    for _ in 0..4 {
        let client = client_of(&cluster.node().await).await;
        for _ in 0..5 {
            let client = client.clone();
            callers.push(tokio::spawn(async move {
                // The buffer is small, so each handler has to wait for its caller, and the slots overlap.
                let script = Script::of(20).padded(100).after(1, Event::WaitAtGate);
                let stream = client.call(script).within(100 * SECOND).buffer(1024).await.unwrap();
                Reader::new(stream).finish().await
            }));
        }
    }

    handlers.wait_until_running(2).await;
    handlers.open_gate();
    for ended in join_all(callers).await {
        assert_eq!(ended.unwrap(), (20, Ok(())));
    }
    assert_eq!(handlers.most_running.load(SeqCst), 2);
    assert_eq!(handlers.begun.load(SeqCst), 20);
}

async fn a_stream_that_is_never_read_fails_after_a_minute(cluster: Arc<Cluster>) {
    let (_server, handlers) = Handlers::serve(&cluster.node().await, 1).await;
    let client = client_of(&cluster.node().await).await;
    let reader = Reader::call(&client, Script::endless().padded(LARGE_PADDING)).await;

    sleep(59 * SECOND).await;
    assert_eq!(handlers.running.load(SeqCst), 1, "it keeps its slot");
    sleep(2 * SECOND).await;
    let within = 60 * SECOND;
    assert_eq!(*handlers.errors.lock(), [ItemError::Unread { within }]);
    let sent = handlers.sent.load(SeqCst);
    assert_eq!(sent, DEFAULT_BUFFER / LARGE_PADDING);

    assert_serves(&client).await;
    assert_eq!(reader.finish().await, (sent as u32, Err(CallError::Unread { within })));
}

async fn unread_streams_delay_no_other(cluster: Arc<Cluster>) {
    delay(&cluster);
    let (_server, handlers) = Handlers::serve(&cluster.node().await, 100).await;
    let client = client_of(&cluster.node().await).await;
    let other_peer = client_of(&cluster.node().await).await;
    assert_serves(&client).await;
    assert_serves(&other_peer).await;
    let alone = slowest_stream(&client).await;

    let _unread = fill_buffers(&client, &handlers).await;
    // The items that fill the buffers take their share of the connection, as those of any stream do.
    sleep(2 * SECOND).await;
    for client in [&client, &other_peer] {
        let beside = slowest_stream(client).await;
        assert!(beside <= 2 * alone, "{beside:?} beside unread streams, and {alone:?} alone");
    }
}

/// Opens streams, and waits until their handlers have used all credit.
async fn fill_buffers(client: &Client, handlers: &Handlers) -> Vec<Reader> {
    let sent_before = handlers.sent.load(SeqCst);
    let script = Script::endless().padded(LARGE_PADDING);
    let readers = join_all((0..UNREAD_STREAMS).map(|_| Reader::call(client, script))).await;

    let full = sent_before + UNREAD_STREAMS * (DEFAULT_BUFFER / LARGE_PADDING);
    until("all buffers are full", || handlers.sent.load(SeqCst) >= full).await;
    readers
}

/// Returns the longest time that one of twenty short streams takes.
async fn slowest_stream(client: &Client) -> Duration {
    let mut slowest = Duration::ZERO;
    for _ in 0..20 {
        let began = Instant::now();
        assert_serves(client).await;
        slowest = slowest.max(began.elapsed());
    }
    slowest
}
