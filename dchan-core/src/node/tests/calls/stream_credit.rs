//! Streams whose callers read slowly or not at all, in virtual time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use super::{
    all_is_over,
    streams::{SECOND, below, client, count_up, read_all},
};
use crate::{CallError, ItemError, Items, Node, Server, node::tests::two};

/// Opens a server that sends texts of the requested length for ever, and counts them.
async fn serve_texts(node: &Node, unread_within: Option<Duration>) -> (Server, Arc<AtomicUsize>) {
    async fn send_texts(
        len: usize,
        items: Items<String>,
        sent: Arc<AtomicUsize>,
    ) -> Result<(), ItemError> {
        loop {
            items.send("x".repeat(len)).await?;
            sent.fetch_add(1, SeqCst);
        }
    }

    let sent = Arc::<AtomicUsize>::default();
    let counter = sent.clone();
    let mut server =
        node.serve_stream("n", move |len, items| send_texts(len, items, counter.clone()));
    if let Some(time) = unread_within {
        server = server.unread_within(time);
    }
    (server.await.unwrap(), sent)
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_never_reads_stops_its_handler_and_fails_after_a_minute() {
    let (_network, a, b) = two().await;
    let (_server, sent) = serve_texts(&b, None).await;

    for caller in [&a, &b] {
        let client = client::<usize, String>(caller, 1).await;
        for (len, buffer, expected) in
            [(0, None, 8192), (64 << 10, None, 4), (1 << 20, None, 1), (0, Some(0), 1)]
        {
            let call = client.call(len);
            let stream = match buffer {
                Some(bytes) => call.buffer(bytes).await.unwrap(),
                None => call.await.unwrap(),
            };

            sleep(59 * SECOND).await;
            assert_eq!(b.inner().calls.count().1, 1);
            sleep(2 * SECOND).await;
            assert_eq!(b.inner().calls.count().1, 0);
            assert_eq!(sent.swap(0, SeqCst), expected);

            let (items, end) = read_all(stream).await;
            assert_eq!(
                (items.len(), end),
                (expected, Err(CallError::Unread { within: 60 * SECOND }))
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_reads_slowly_keeps_its_stream() {
    let (_network, a, b) = two().await;
    let (_server, _sent) = serve_texts(&b, Some(2 * SECOND)).await;

    for caller in [&a, &b] {
        let mut stream = client::<usize, String>(caller, 1).await.call(1).await.unwrap();
        for _ in 0..20 {
            sleep(SECOND).await;
            stream.recv().await.unwrap();
        }
        assert_eq!(b.inner().calls.count().1, 1);

        sleep(3 * SECOND).await;
        assert_eq!(read_all(stream).await.1, Err(CallError::Unread { within: 2 * SECOND }));
    }
}

#[tokio::test(start_paused = true)]
async fn unread_streams_hold_up_no_other() {
    let (_network, a, b) = two().await;
    let (_server, sent) = serve_texts(&b, None).await;
    let client = client::<usize, String>(&a, 1).await;

    // Together they have more than their lane holds.
    let _unread = try_join_all((0..40).map(|_| client.call(64 << 10))).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(sent.load(SeqCst), 40 * 4);

    let began = Instant::now();
    let mut stream = client.call(64 << 10).await.unwrap();
    for _ in 0..20 {
        stream.recv().await.unwrap().unwrap();
    }
    assert!(began.elapsed() < SECOND / 10, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn cancelled_sends_and_receives_lose_and_repeat_nothing() {
    const PATIENCE: Duration = Duration::from_millis(3);
    let (_network, a, b) = two().await;
    let handler = async |(), items: Items<u32>| {
        let mut cancelled = 0;
        for number in 0..100 {
            while timeout(PATIENCE, items.send(number)).await.is_err() {
                cancelled += 1;
            }
            sleep(PATIENCE * (number % 4)).await;
        }
        if cancelled > 0 {
            Ok(())
        } else {
            Err("no send was cancelled")
        }
    };
    let _server = b.serve_stream("n", handler).await.unwrap();

    for caller in [&a, &b] {
        let mut stream = client::<(), u32>(caller, 1).await.call(()).buffer(1).await.unwrap();
        let mut items = Vec::new();
        let mut cancelled = 0;
        loop {
            match timeout(PATIENCE, stream.recv()).await {
                Ok(Ok(Some(item))) if item % 10 == 0 => {
                    items.push(item);
                    sleep(10 * PATIENCE).await;
                }
                Ok(Ok(Some(item))) => items.push(item),
                Ok(end) => break assert_eq!(end, Ok(None)),
                Err(_elapsed) => cancelled += 1,
            }
        }
        assert_eq!(items, below(100));
        assert!(cancelled > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_waits_for_room_add_up() {
    let (_network, a, b) = two().await;
    let handler = async |(), items: Items<u32>| {
        items.send(0).await?;
        assert_eq!(items.room(), 0);
        loop {
            if let Ok(ready) = timeout(SECOND, items.ready()).await {
                return ready;
            }
        }
    };
    let _server = b.serve_stream("n", handler).unread_within(5 * SECOND).await.unwrap();

    let stream = client::<(), u32>(&a, 1).await.call(()).buffer(1).await.unwrap();
    sleep(6 * SECOND).await;
    assert_eq!(read_all(stream).await, (below(1), Err(CallError::Unread { within: 5 * SECOND })));
}

#[tokio::test(start_paused = true)]
async fn tasks_that_share_a_stream_and_a_full_lane_keep_to_the_credit() {
    let (_network, a, b) = two().await;
    let handler = async |count: u32, items: Items<u32>| {
        try_join_all((0..3).map(|_| count_up(count, items.clone()))).await.map(drop)
    };
    let _server = b.serve_stream("n", handler).await.unwrap();
    let client = client::<u32, u32>(&a, 1).await;

    let read = async |_| read_all(client.call(2000).buffer(64 << 10).await.unwrap()).await;
    for (items, end) in join_all((0..4).map(read)).await {
        assert_eq!((items.len(), end), (6000, Ok(())));
    }
    all_is_over(&[&a, &b]).await;
}
