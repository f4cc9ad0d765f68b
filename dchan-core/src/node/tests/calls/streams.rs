//! Streams from end to end, in virtual time.

use std::{fmt::Debug, future::pending, sync::Arc, time::Duration};

use dchan_test_support::until;
use futures::{StreamExt, future::join_all};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    runtime::Builder,
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{Count, all_is_over};
use crate::{
    ActivityKind, CallContext, CallError, Faults, ItemError, ItemStream, Items, MemoryNetwork,
    Node, Sender, Server, StaticMembership, StreamClient,
    node::tests::{Cluster, node, two},
};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Sends the numbers below `count`.
pub(super) async fn count_up(count: u32, items: Items<u32>) -> Result<(), ItemError> {
    for number in 0..count {
        items.send(number).await?;
    }
    Ok(())
}

/// Opens a server whose handlers send the numbers below the request, and then hang.
pub(super) async fn serve_and_hang(node: &Node, count: &Count) -> Server {
    let count = count.clone();
    let handler = move |items_first: u32, items: Items<u32>| {
        let counted = count.begin();
        async move {
            let _counted = counted;
            count_up(items_first, items).await?;
            pending::<Result<(), ItemError>>().await
        }
    };
    node.serve_stream("n", handler).await.unwrap()
}

pub(super) async fn client<Req, T>(node: &Node, servers: usize) -> StreamClient<Req, T>
where
    Req: Serialize + Send + 'static,
    T: DeserializeOwned + Send + 'static,
{
    let client = node.stream_client("n").await.unwrap();
    client.wait_for_servers(servers).await.unwrap();
    client
}

/// Reads a stream to its end, which must then repeat.
pub(super) async fn read_all<T>(mut stream: ItemStream<T>) -> (Vec<T>, Result<(), CallError>)
where
    T: DeserializeOwned + PartialEq + Debug + 'static,
{
    let mut items = Vec::new();
    loop {
        match stream.recv().await {
            Ok(Some(item)) => items.push(item),
            end => {
                assert_eq!(stream.recv().await, end);
                return (items, end.map(drop));
            }
        }
    }
}

pub(super) fn below(count: u32) -> Vec<u32> {
    (0..count).collect()
}

#[tokio::test(start_paused = true)]
async fn a_whole_stream_has_all_items_in_order() {
    let (_network, a, b) = two().await;
    let _server = b.serve_stream("n", count_up).await.unwrap();

    for caller in [&a, &b] {
        let client = client::<u32, u32>(caller, 1).await;
        for count in [0, 1, 10, 20_000] {
            assert_eq!(read_all(client.call(count).await.unwrap()).await, (below(count), Ok(())));
        }
    }
    all_is_over(&[&a, &b]).await;
}

#[tokio::test(start_paused = true)]
async fn an_error_or_a_panic_follows_the_items_and_is_counted() {
    let (_network, a, b) = two().await;
    let handler = async |panics: bool, items: Items<u32>| {
        count_up(3, items).await.unwrap();
        assert!(!panics, "as the test has asked");
        Err("out of memory")
    };
    let _server = b.serve_stream("n", handler).await.unwrap();

    let failed = CallError::HandlerFailed { reason: "out of memory".into() };
    for caller in [&a, &b] {
        let client = client::<bool, u32>(caller, 1).await;
        for (panics, error) in [(false, failed.clone()), (true, CallError::Panicked)] {
            let stream = client.call(panics).idempotent().await.unwrap();
            assert_eq!(read_all(stream).await, (below(3), Err(error)));
        }

        let results: Vec<_> = client.call(false).await.unwrap().collect().await;
        assert_eq!(results, [Ok(0), Ok(1), Ok(2), Err(failed.clone())]);
    }

    let mut counts = Vec::new();
    for receiver in b.activity() {
        if let ActivityKind::Server { calls, serves_streams, .. } = receiver.kind {
            counts.push((serves_streams, calls.answered.iter().sum::<u64>(), calls.failed));
        }
    }
    assert_eq!(counts, [(true, 0, 6)]);
}

#[tokio::test(start_paused = true)]
async fn the_first_stream_to_a_server_has_its_first_item_after_one_round_trip() {
    let (network, a, b) = two().await;
    let one_way = Duration::from_millis(50);
    network.set_faults(Faults { delay: one_way..one_way, cut_every: 0 });
    let _server = b.serve_stream("n", count_up).await.unwrap();
    let client = client::<u32, u32>(&a, 1).await;

    for _ in 0..3 {
        let began = Instant::now();
        assert_eq!(read_all(client.call(10).await.unwrap()).await, (below(10), Ok(())));
        assert!(began.elapsed() < 3 * one_way, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_holds_its_slot_until_its_handler_ends() {
    let (_network, a, b) = two().await;
    let count = Count::default();
    let counter = count.clone();
    let handler = move |(), items: Items<usize>| {
        let count = counter.clone();
        async move {
            let _counted = count.begin();
            sleep(SECOND).await;
            items.send(count.begun() - count.ended()).await
        }
    };
    let _server = b.serve_stream("n", handler).at_once(2).await.unwrap();
    let client = client::<(), usize>(&a, 1).await;

    // A wait for a slot is no wait for an item.
    let call = || client.call(()).within(20 * SECOND).item_within(2 * SECOND);
    let streams = join_all((0..20).map(async |_| read_all(call().await.unwrap()).await)).await;
    assert!(streams.iter().all(|(_, end)| end.is_ok()), "{streams:?}");
    assert_eq!(streams.iter().map(|(running, _)| running[0]).max(), Some(2));
}

#[tokio::test(start_paused = true)]
async fn within_limits_only_the_wait_for_a_handler() {
    let (_network, a, b) = two().await;
    let handler = async |(), items: Items<Option<Duration>>| {
        sleep(100 * SECOND).await;
        items.send(CallContext::current().unwrap().remaining()).await
    };
    let _server = b.serve_stream("n", handler).at_once(1).await.unwrap();
    let client = client::<(), Option<Duration>>(&a, 1).await;

    let stream = client.call(()).within(SECOND).await.unwrap();
    let second = client.call(()).within(SECOND).await.unwrap_err();
    assert_eq!(second, CallError::Busy { name: "n".into(), within: SECOND });
    assert_eq!(read_all(stream).await, (vec![None], Ok(())));
}

#[tokio::test(start_paused = true)]
async fn items_that_arrive_after_the_deadline_make_no_stream() {
    let (network, a, b) = two().await;
    let one_way = Duration::from_millis(50);
    network.set_faults(Faults { delay: one_way..one_way, cut_every: 0 });
    let _server = b.serve_stream("n", count_up).await.unwrap();

    // The call is polled again only after both its deadline and its items.
    let within = one_way * 3 / 2;
    let mut call = client::<u32, u32>(&a, 1).await.call(3).within(within);
    assert!(futures::poll!(&mut call).is_pending());
    sleep(SECOND).await;
    assert_eq!(call.await.unwrap_err(), CallError::TimedOut { within });
    all_is_over(&[&a, &b]).await;
}

#[tokio::test(start_paused = true)]
async fn dropping_a_stream_cancels_its_handler() {
    let (_network, a, b) = two().await;
    let count = Count::default();
    let _server = serve_and_hang(&b, &count).await;

    for caller in [&a, &b] {
        let client = client::<u32, u32>(caller, 1).await;
        for items in [0, 1, u32::MAX] {
            drop(client.call(items).await.unwrap());
            all_is_over(&[&a, &b]).await;
        }
    }
    assert_eq!((count.begun(), count.ended()), (6, 6));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_send_fails_when_the_caller_leaves_and_ignoring_that_does_not_help() {
    let (_network, a, b) = two().await;
    let last_error = Arc::new(Mutex::new(None));
    let seen = last_error.clone();
    let handler = move |(), items: Items<u32>| {
        let seen = seen.clone();
        async move {
            for number in 0..u32::MAX {
                *seen.lock() = items.send(number).await.err();
            }
            Ok::<_, ItemError>(())
        }
    };
    let _server = b.serve_stream("n", handler).await.unwrap();

    let stream = client::<(), u32>(&a, 1).await.call(()).buffer(1).await.unwrap();
    sleep(SECOND).await;
    drop(stream);
    all_is_over(&[&a, &b]).await;
    assert_eq!(*last_error.lock(), Some(ItemError::CallerLeft));
}

#[tokio::test(start_paused = true)]
async fn a_call_of_the_other_kind_is_refused() {
    let (_network, a, b) = two().await;
    let _streams = b.serve_stream("n", count_up).await.unwrap();
    let _plain = b.serve("plain", async |number: u32| number).await.unwrap();

    for caller in [&a, &b] {
        let plain = caller.client::<u32, u32>("n").await.unwrap();
        assert_eq!(plain.call(1).await, Err(CallError::WrongKind { is_stream: true }));
        let streams = caller.stream_client::<u32, u32>("plain").await.unwrap();
        let error = streams.call(1).await.unwrap_err();
        assert_eq!(error, CallError::WrongKind { is_stream: false });
        assert!(!error.may_have_run());

        let stream = client::<u32, u32>(caller, 1).await.call(2).await.unwrap();
        assert_eq!(read_all(stream).await, (below(2), Ok(())));
        assert_eq!(caller.client::<u32, u32>("plain").await.unwrap().call(2).await, Ok(2));
    }
    all_is_over(&[&a, &b]).await;
}

#[tokio::test(start_paused = true)]
async fn an_item_that_is_too_large_fails_its_stream_even_if_the_handler_goes_on() {
    const MAX: u64 = 100_000;
    let Cluster { a, b, c, .. } = &Cluster::start_with([
        |config| config.limits.message = MAX,
        |config| config.limits.message = 2 * MAX,
        |_| {},
    ])
    .await;
    let handler = async |len: u64, items: Items<String>| {
        for len in [1, len, 1] {
            let _ignored = items.send("x".repeat(len as usize)).await;
        }
        Ok::<_, ItemError>(())
    };
    let _server = b.serve_stream("n", handler).await.unwrap();

    for (caller, limit) in [(a, MAX), (b, 2 * MAX), (c, 2 * MAX)] {
        let client = client::<u64, String>(caller, 1).await;
        let (items, end) = read_all(client.call(limit).await.unwrap()).await;
        assert_eq!(items, ["x"]);
        assert!(
            matches!(end, Err(CallError::AnswerTooLarge { max, .. }) if max == limit),
            "{end:?}"
        );

        let (items, end) = read_all(client.call(limit - 100).await.unwrap()).await;
        assert_eq!((items.len(), end), (3, Ok(())));
    }
}

#[tokio::test(start_paused = true)]
async fn an_item_of_another_type_ends_the_stream_and_its_handler() {
    let (_network, a, b) = two().await;
    let count = Count::default();
    let _server = serve_and_hang(&b, &count).await;

    for caller in [&a, &b] {
        // The numbers up to 255 can be converted.
        let mut stream = client::<u32, u8>(caller, 1).await.call(300).await.unwrap();
        for number in 0..=u8::MAX {
            assert_eq!(stream.recv().await, Ok(Some(number)));
        }
        for _ in 0..2 {
            assert_eq!(stream.recv().await, Err(CallError::WrongAnswer { is_encoded: true }));
        }
        all_is_over(&[&a, &b]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn items_that_are_written_with_names_keep_their_credit_in_step() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Token {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        even: Option<u32>,
    }
    let token = |number: u32| Token { even: number.is_multiple_of(2).then_some(number) };

    let (_network, a, b) = two().await;
    let handler = move |(), items: Items<Token>| async move {
        for number in 0..500 {
            items.send(token(number)).await?;
        }
        Ok::<_, ItemError>(())
    };
    let _server = b.serve_stream("n", handler).await.unwrap();

    for caller in [&a, &b] {
        let stream = client::<(), Token>(caller, 1).await.call(()).buffer(300).await.unwrap();
        assert_eq!(read_all(stream).await, ((0..500).map(token).collect(), Ok(())));
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_keeps_its_order_whatever_its_items_are_and_precedes_its_error() {
    #[derive(Serialize)]
    enum Sent {
        Text(String),
        Pair { left: u32, right: Option<u32> },
        Reply(Sender<u32>),
    }
    /// Another order of variants and fields, so that the items need their schema.
    #[derive(Deserialize)]
    enum Read {
        Reply(Sender<u32>),
        Pair { right: Option<u64>, left: u64 },
        Text(String),
    }
    const COUNT: u32 = 5050;

    let (_network, a, b) = two().await;
    let (sender, mut replies) = b.channel::<u32>();
    let handler = move |(), items: Items<Sent>| {
        let sender = sender.clone();
        async move {
            for number in 0..COUNT {
                let item = match number % 100 {
                    40 => Sent::Text("x".repeat(number as usize)),
                    80 => Sent::Reply(sender.clone()),
                    _ => Sent::Pair { left: number, right: (number > 3000).then_some(7) },
                };
                items.send(item).await.unwrap();
            }
            Err("no more")
        }
    };
    let server = b.serve_stream("n", handler).await.unwrap();

    let mut stream = client::<(), Read>(&a, 1).await.call(()).await.unwrap();
    for number in 0..COUNT {
        match stream.recv().await.unwrap().unwrap() {
            Read::Text(text) => assert_eq!(text.len(), number as usize),
            Read::Reply(sender) => sender.send(number).await.unwrap(),
            Read::Pair { left, right } => {
                assert_eq!((left, right), (number.into(), (number > 3000).then_some(7)))
            }
        }
    }
    assert!(matches!(stream.recv().await, Err(CallError::HandlerFailed { .. })));

    server.close().await;
    for number in (80..COUNT).step_by(100) {
        assert_eq!(replies.recv().await, Ok(Some(number)));
    }
    assert_eq!(replies.recv().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_whole_even_if_its_server_sends_only_small_messages() {
    let Cluster { a, b, .. } =
        &Cluster::start_with([|_| {}, |config| config.limits.message = 10_000, |_| {}]).await;
    let _server = b.serve_stream("n", count_up).await.unwrap();

    let stream = client::<u32, u32>(a, 1).await.call(8000).await.unwrap();
    assert_eq!(read_all(stream).await, (below(8000), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn the_last_items_of_a_burst_arrive_while_their_sender_waits() {
    let (_network, a, b) = two().await;
    let handler = async |in_task: bool, items: Items<u32>| {
        if in_task {
            tokio::spawn(count_up(100, items));
        } else {
            count_up(100, items).await?;
        }
        pending::<Result<(), ItemError>>().await
    };
    let _server = b.serve_stream("n", handler).await.unwrap();

    let client = client::<bool, u32>(&a, 1).await;
    for in_task in [false, true] {
        let mut stream = client.call(in_task).item_within(SECOND / 100).await.unwrap();
        for number in 0..100 {
            assert_eq!(stream.recv().await, Ok(Some(number)));
        }
    }
}

/// The nodes have a runtime each, or a task of the caller's could be stuck on the blocked thread too.
#[test]
fn the_last_items_of_a_burst_arrive_while_their_handler_blocks_its_thread() {
    let runtime = || Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (here, there) = (runtime(), runtime());
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = here.block_on(node(&network, &list, "a:1"));
    let b = there.block_on(node(&network, &list, "b:1"));

    let (has_read, wait_until_read) = std::sync::mpsc::sync_channel::<()>(1);
    let wait_until_read = Arc::new(Mutex::new(wait_until_read));
    let handler = move |count: u32, items: Items<u32>| {
        let wait_until_read = wait_until_read.clone();
        async move {
            count_up(count, items).await.unwrap();
            wait_until_read.lock().recv_timeout(60 * SECOND)
        }
    };
    let _server = there.block_on(b.serve_stream("n", handler).into_future()).unwrap();

    here.block_on(async {
        let client = client::<u32, u32>(&a, 1).await;
        // The second stream finds its lane open, and so never has to wait.
        for _ in 0..2 {
            let mut stream = client.call(50).within(60 * SECOND).await.unwrap();
            for number in 0..50 {
                assert_eq!(stream.recv().await, Ok(Some(number)));
            }
            has_read.send(()).unwrap();
            assert_eq!(stream.recv().await, Ok(None));
        }
    });
}

#[tokio::test(start_paused = true)]
async fn an_item_can_have_a_private_sender() {
    let (_network, a, b) = two().await;
    let host = b.clone();
    let handler = move |(), items: Items<Option<Sender<u32>>>| {
        let (sender, mut receiver) = host.channel::<u32>();
        async move {
            items.send(Some(sender)).await?;
            assert_eq!(receiver.recv().await, Ok(Some(7)));
            assert_eq!(receiver.recv().await, Ok(None));
            items.send(None).await
        }
    };
    let _server = b.serve_stream("n", handler).await.unwrap();

    for caller in [&a, &b] {
        let client = client::<(), Option<Sender<u32>>>(caller, 1).await;
        let mut stream = client.call(()).await.unwrap();
        sleep(SECOND).await;
        stream.recv().await.unwrap().unwrap().unwrap().send(7).await.unwrap();
        assert!(matches!(stream.recv().await, Ok(Some(None))));
        assert!(matches!(stream.recv().await, Ok(None)));
    }
}

#[tokio::test(start_paused = true)]
async fn items_that_outlive_their_handler_send_nothing() {
    let (_network, a, b) = two().await;
    let tasks = Arc::new(Mutex::new(Vec::new()));
    let spawned = tasks.clone();
    let handler = move |(), items: Items<u32>| {
        let (is_full, wait_until_full) = oneshot::channel();
        spawned.lock().push(tokio::spawn(async move {
            items.send(0).await.unwrap();
            is_full.send(()).unwrap();
            let waiting = items.send(1).await;
            items.closed().await;
            [waiting, items.send(2).await, items.ready().await]
        }));
        wait_until_full
    };
    let _server = b.serve_stream("n", handler).await.unwrap();

    for caller in [&a, &b] {
        let stream = client::<(), u32>(caller, 1).await.call(()).buffer(1).await.unwrap();
        let task = tasks.lock().pop().unwrap();
        assert_eq!(task.await.unwrap(), [const { Err(ItemError::Ended) }; 3]);
        assert_eq!(read_all(stream).await, (below(1), Ok(())));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_continues_the_trace_and_outlives_its_client_and_its_server() {
    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let (_network, a, b) = two().await;
    let handler = async |(), items: Items<String>| {
        sleep(100 * SECOND).await;
        let context = CallContext::current().unwrap();
        items.send(context.traceparent().unwrap().into()).await
    };
    let server = b.serve_stream("n", handler).await.unwrap();

    let call = client::<(), String>(&a, 1).await.call(()).traceparent(TRACE);
    let stream = call.await.unwrap();
    drop(server);
    assert_eq!(read_all(stream).await, (vec![TRACE.into()], Ok(())));
    until("the stream is forgotten", || a.inner().calls.count() == (0, 0)).await;
}
