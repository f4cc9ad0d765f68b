//! How a private channel ends: with `None` alone if its senders have finished, and with an error before if one is lost.

use std::{
    convert::Infallible,
    future::{pending, poll_fn, ready},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use dchan_conformance::{
    cluster::{Cluster, soon, stop},
    cluster_tests, tests_over,
};
use dchan_core::{
    Client, Faults, Items, Job, Node, Receiver, RecvError, Sender, StreamClient, TrySendError,
};
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep};

cluster_tests![a_shutdown_loses_the_sender_of_a_task, a_panic_loses_a_clone_while_others_go_on];

tests_over!(
    virtual_time,
    (start_paused = true),
    Memory,
    dchan_conformance::tcp::TcpTransport,
    a_shutdown_loses_the_sender_of_a_handler_that_it_cancels,
    a_shutdown_loses_the_sender_of_a_job_that_it_cancels,
    a_handler_that_ends_during_the_shutdown_loses_nothing,
    a_sender_that_was_dropped_before_the_shutdown_is_not_lost,
    a_reader_that_outwaits_the_shutdown_gets_the_true_end,
    a_sender_that_has_just_arrived_ends_truthfully,
    a_sender_that_was_passed_on_outlives_the_shutdown,
    a_sender_that_waits_in_an_inbox_is_lost_with_it,
    a_sender_that_cannot_reach_its_receiver_is_lost,
    a_panic_loses_the_sender_of_a_task,
    a_panic_loses_the_sender_of_a_handler,
    a_panic_loses_the_sender_of_a_job,
    a_loss_is_reported_once_while_connections_break,
    batches_and_streams_report_a_loss_after_the_items,
    other_drops_are_clean,
    the_capacity_makes_a_sender_wait
);

/// What a call of `recv` has returned, other than `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Got {
    Item(u32),
    Lost,
}

const WHOLE: &[Got] = &[Got::Item(0), Got::Item(1), Got::Item(2)];
const CUT: &[Got] = &[Got::Item(0), Got::Item(1), Got::Item(2), Got::Lost];

const LATENCY: Duration = Duration::from_millis(20);

async fn a_shutdown_loses_the_sender_of_a_task(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    let writer = cluster.node().await;
    let (sender, mut items) = reader.channel();
    let sender = pass(sender, &reader, &writer).await;
    send_three(&sender).await;
    let task = tokio::spawn(async move { sender.closed().await });

    let from = writer.id();
    let shutdown = tokio::spawn(stop(writer));
    for number in 0..3 {
        assert_eq!(soon("an item", items.recv()).await, Ok(Some(number)));
    }
    assert_eq!(soon("the loss", items.recv()).await, Err(RecvError::SenderLost { from }));
    assert_eq!(soon("the end", items.recv()).await, Ok(None));
    task.await.unwrap();
    shutdown.await.unwrap();
}

async fn a_panic_loses_a_clone_while_others_go_on(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    for writer in [cluster.node().await, reader.clone()] {
        let (sender, mut items) = reader.channel();
        let sender = pass(sender, &reader, &writer).await;

        for number in 0..2 {
            let clone = sender.clone();
            let task = tokio::spawn(async move {
                clone.send(number).await.unwrap();
                panic!("on purpose");
            });
            task.await.unwrap_err();
            assert_eq!(next(&mut items).await, Some(Got::Item(number)));
            assert_eq!(next(&mut items).await, Some(Got::Lost));
        }

        sender.send(2).await.unwrap();
        drop(sender);
        assert_eq!(rest(&mut items).await, [Got::Item(2)]);
    }
}

async fn a_shutdown_loses_the_sender_of_a_handler_that_it_cancels(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    let writer = cluster.node().await;
    let handler = async |sender: Sender<u32>| {
        send_three(&sender).await;
        pending::<()>().await;
    };
    let _server = writer.serve("count", handler).await.unwrap();
    let client: Client<Sender<u32>, ()> = reader.client("count").await.unwrap();
    let (sender, mut items) = reader.channel();
    let call = tokio::spawn(client.call(sender).within(Duration::from_secs(60)));
    assert_eq!(next(&mut items).await, Some(Got::Item(0)));

    let (got, ()) = tokio::join!(rest(&mut items), stop(writer));
    assert_eq!(got, CUT[1..]);
    call.await.unwrap().unwrap_err();
}

async fn a_shutdown_loses_the_sender_of_a_job_that_it_cancels(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    let writer = cluster.node().await;
    let handler = async |job: Job<Sender<u32>>| {
        send_three(&job).await;
        pending::<Result<(), Infallible>>().await
    };
    let worker = tokio::spawn(writer.worker("count").run(handler));
    let (sender, mut items) = reader.channel::<u32>();
    reader.sender("count").await.unwrap().send(sender).await.unwrap();
    assert_eq!(next(&mut items).await, Some(Got::Item(0)));

    let (got, ()) = tokio::join!(rest(&mut items), stop(writer));
    assert_eq!(got, CUT[1..]);
    worker.await.unwrap().unwrap();
}

async fn a_handler_that_ends_during_the_shutdown_loses_nothing(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    let writer = cluster.node().await;
    let handler = async |sender: Sender<u32>| {
        for number in 0..3 {
            sender.send(number).await.unwrap();
            sleep(Duration::from_secs(1)).await;
        }
    };
    let _server = writer.serve("count", handler).await.unwrap();
    let client: Client<Sender<u32>, ()> = reader.client("count").await.unwrap();
    let (sender, mut items) = reader.channel();
    let call = tokio::spawn(client.call(sender));
    assert_eq!(next(&mut items).await, Some(Got::Item(0)));

    let (got, ()) = tokio::join!(rest(&mut items), stop(writer));
    assert_eq!(got, WHOLE[1..]);
    call.await.unwrap().unwrap();
}

async fn a_sender_that_was_dropped_before_the_shutdown_is_not_lost(cluster: Arc<Cluster>) {
    delay(&cluster);
    let reader = cluster.node().await;
    let writer = cluster.node().await;
    let (sender, mut items) = reader.channel();
    let sender = pass(sender, &reader, &writer).await;
    send_three(&sender).await;
    drop(sender);

    let (got, ()) = tokio::join!(rest(&mut items), stop(writer));
    assert_eq!(got, WHOLE);
}

async fn a_reader_that_outwaits_the_shutdown_gets_the_true_end(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    let writer = cluster.node().await;
    let (finished, mut whole) = reader.channel();
    let finished = pass(finished, &reader, &writer).await;
    let (open, mut cut) = reader.channel();
    let open = pass(open, &reader, &writer).await;
    send_three(&finished).await;
    send_three(&open).await;
    drop(finished);

    // The writer cannot know whether the items will be taken.
    writer.shutdown().await.unwrap_err();
    assert_eq!(rest(&mut whole).await, WHOLE);
    assert_eq!(rest(&mut cut).await, CUT);
}

/// The shutdown begins before the receiver knows of the writer.
async fn a_sender_that_has_just_arrived_ends_truthfully(cluster: Arc<Cluster>) {
    delay(&cluster);
    let reader = cluster.node().await;
    for is_kept in [false, true] {
        let writer = cluster.node().await;
        let (sender, mut items) = reader.channel();
        let sender = pass(sender, &reader, &writer).await;
        let _kept = is_kept.then_some(sender);

        let began = Instant::now();
        stop(writer).await;
        let expected: &[Got] = if is_kept { &[Got::Lost] } else { &[] };
        assert_eq!(rest(&mut items).await, expected);
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    }
}

async fn a_sender_that_was_passed_on_outlives_the_shutdown(cluster: Arc<Cluster>) {
    delay(&cluster);
    let reader = cluster.node().await;
    let middle = cluster.node().await;
    let writer = cluster.node().await;
    let mut arrivals = writer.receiver::<Sender<u32>>("count").await.unwrap();
    let (sender, mut items) = reader.channel::<u32>();
    let sender = pass(sender, &reader, &middle).await;
    middle.sender("count").await.unwrap().send(sender).await.unwrap();

    let writing = async {
        sleep(Duration::from_secs(1)).await;
        let sender = arrivals.recv().await.unwrap().unwrap();
        send_three(&sender).await;
    };
    let (got, (), ()) = tokio::join!(rest(&mut items), writing, stop(middle));
    assert_eq!(got, WHOLE);
}

async fn a_sender_that_waits_in_an_inbox_is_lost_with_it(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    let other = cluster.node().await;
    let _elsewhere = other.receiver::<Sender<u32>>("elsewhere").await.unwrap();

    // A message within a process holds the sender itself, and one to another process holds it encoded.
    for inbox in ["here", "elsewhere"] {
        let middle = cluster.node().await;
        let _here = middle.receiver::<Sender<u32>>("here").await.unwrap();
        let (sender, mut items) = reader.channel::<u32>();
        let sender = pass(sender, &reader, &middle).await;
        middle.sender(inbox).await.unwrap().send(sender).await.unwrap();

        let (got, stopped) = tokio::join!(rest(&mut items), middle.shutdown());
        assert_eq!(got, [Got::Lost], "{inbox}");
        stopped.unwrap_err();
    }
}

async fn a_sender_that_cannot_reach_its_receiver_is_lost(cluster: Arc<Cluster>) {
    delay(&cluster);
    let reader = cluster.node().await;
    let middle = cluster.node().await;
    let writer = cluster.node_with(|config| config.times.lane = Duration::from_secs(5)).await;
    let (sender, mut items) = reader.channel::<u32>();
    let sender = pass(sender, &reader, &middle).await;
    let sender = pass(sender, &middle, &writer).await;

    // The node in the middle would relay. It can be reached again in time to be told of an arrival.
    for other in [0, 1] {
        cluster.black_hole(2, other);
        cluster.black_hole(other, 2);
    }
    soon("the error", sender.send(0)).await.unwrap_err();
    cluster.heal(1, 2);
    assert_eq!(rest(&mut items).await, [Got::Lost]);
}

async fn a_panic_loses_the_sender_of_a_task(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    for writer in [cluster.node().await, reader.clone()] {
        // It has sent nothing, and its clone makes no second error.
        let (sender, mut items) = reader.channel::<u32>();
        let sender = pass(sender, &reader, &writer).await;
        let task = tokio::spawn(async move {
            let _both = (sender.clone(), sender);
            panic!("on purpose");
        });
        task.await.unwrap_err();
        assert_eq!(rest(&mut items).await, [Got::Lost]);

        let (sender, mut items) = reader.channel();
        let sender = pass(sender, &reader, &writer).await;
        send_three(&sender).await;
        tokio::spawn(panic_beside(sender)).await.unwrap_err();
        assert_eq!(rest(&mut items).await, CUT);
    }
}

async fn a_panic_loses_the_sender_of_a_handler(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    for writer in [cluster.node().await, reader.clone()] {
        let in_block = async |sender: Sender<u32>| {
            send_three(&sender).await;
            panic_beside(sender).await;
        };
        let in_call = |sender: Sender<u32>| {
            assert!(sender.is_closed(), "on purpose");
            ready(())
        };
        let servers = [
            (writer.serve("block", in_block).await.unwrap(), CUT),
            (writer.serve("call", in_call).await.unwrap(), &[Got::Lost][..]),
            (writer.serve("field", panic_beside).await.unwrap(), &[Got::Lost][..]),
        ];

        for (server, expected) in servers {
            let client: Client<Sender<u32>, ()> = reader.client(server.name()).await.unwrap();
            let (sender, mut items) = reader.channel();
            client.call(sender).await.unwrap_err();
            assert_eq!(rest(&mut items).await, expected, "{}", server.name());
            server.close().await;
        }

        let of_stream = |sender, _: Items<()>| panic_beside(sender).map(Ok::<(), Infallible>);
        let server = writer.serve_stream("stream", of_stream).await.unwrap();
        let client: StreamClient<Sender<u32>, ()> = reader.stream_client("stream").await.unwrap();
        let (sender, mut items) = reader.channel();
        client.call(sender).await.unwrap().recv().await.unwrap_err();
        assert_eq!(rest(&mut items).await, [Got::Lost]);
        server.close().await;
    }
}

async fn a_panic_loses_the_sender_of_a_job(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    for (writer, name) in [(cluster.node().await, "remote"), (reader.clone(), "local")] {
        let handler = async |job: Job<Sender<u32>>| -> Result<(), Infallible> {
            send_three(&job).await;
            panic!("on purpose");
        };
        let worker = tokio::spawn(writer.worker(name).run(handler));
        let (sender, mut items) = reader.channel::<u32>();
        reader.sender(name).await.unwrap().send(sender).await.unwrap();
        assert_eq!(rest(&mut items).await, CUT, "{name}");
        worker.abort();
    }
}

async fn a_loss_is_reported_once_while_connections_break(cluster: Arc<Cluster>) {
    delay(&cluster);
    let reader = cluster.node().await;
    let writer = cluster.node().await;
    let (sender, mut items) = reader.channel();
    let sender = pass(sender, &reader, &writer).await;

    // The first connection loses the items and the notice, and the later ones repeat the notice.
    send_three(&sender).await;
    tokio::spawn(panic_beside(sender.clone())).await.unwrap_err();
    sleep(LATENCY / 2).await;
    cluster.cut(0, 1);
    for expected in CUT {
        assert_eq!(next(&mut items).await, Some(*expected));
    }
    for number in 3..6 {
        cluster.cut(0, 1);
        sender.send(number).await.unwrap();
        assert_eq!(next(&mut items).await, Some(Got::Item(number)));
    }

    drop(sender);
    assert_eq!(rest(&mut items).await, []);
}

async fn batches_and_streams_report_a_loss_after_the_items(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    for writer in [cluster.node().await, reader.clone()] {
        let lost = RecvError::SenderLost { from: writer.id() };
        let cut_channel = async || {
            let (sender, items) = reader.channel();
            let sender = pass(sender, &reader, &writer).await;
            send_three(&sender).await;
            tokio::spawn(panic_beside(sender)).await.unwrap_err();
            // The loss has arrived before the first item is taken.
            sleep(Duration::from_secs(1)).await;
            items
        };

        let mut items = cut_channel().await;
        let mut batch = Vec::new();
        let end = loop {
            match items.recv_many(&mut batch, 10).await {
                Ok(1..) => {}
                end => break end,
            }
        };
        assert_eq!(end.as_ref(), Err(&lost));
        assert_eq!(items.recv_many(&mut batch, 10).await, Ok(0));
        assert_eq!(batch, [0, 1, 2]);

        let all: Vec<_> = cut_channel().await.collect().await;
        assert_eq!(all, [Ok(0), Ok(1), Ok(2), Err(lost)]);
    }
}

async fn other_drops_are_clean(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    let writer = cluster.node().await;
    let handler = async |sender: Sender<u32>| {
        send_three(&sender).await;
        pending::<()>().await;
    };
    let _server = writer.serve("count", handler).await.unwrap();
    let client: Client<Sender<u32>, ()> = reader.client("count").await.unwrap();
    let (sender, mut items) = reader.channel();
    client.call(sender).within(Duration::from_secs(1)).await.unwrap_err();
    assert_eq!(rest(&mut items).await, WHOLE);

    // A named channel has only lost processes.
    let mut named = reader.receiver::<u32>("named").await.unwrap();
    named.close_when_done();
    let sender = writer.sender("named").await.unwrap();
    send_three(&sender).await;
    tokio::spawn(panic_beside(sender)).await.unwrap_err();
    assert_eq!(rest(&mut named).await, WHOLE);
}

async fn the_capacity_makes_a_sender_wait(cluster: Arc<Cluster>) {
    let reader = cluster.node().await;
    for writer in [cluster.node().await, reader.clone()] {
        let (sender, mut items) = reader.channel_with_capacity(8);
        let sender = pass(sender, &reader, &writer).await;
        for number in 0..8 {
            soon("room", sender.send(number)).await.unwrap();
        }
        sleep(Duration::from_secs(1)).await;
        assert!(matches!(sender.try_send(8), Err(TrySendError::Full(8))));

        let sending = async move { sender.send(8).await.unwrap() };
        let (got, ()) = tokio::join!(rest(&mut items), sending);
        assert_eq!(got, (0..9).map(Got::Item).collect::<Vec<_>>());
    }
}

fn delay(cluster: &Cluster) {
    cluster.set_faults(Faults { delay: LATENCY..LATENCY, ..Faults::default() });
}

/// Sends a sender in a message, and returns it as soon as it is decoded.
async fn pass(sender: Sender<u32>, from: &Node, to: &Node) -> Sender<u32> {
    let name = format!("senders-{}", fastrand::u64(..));
    let mut arrivals = to.receiver::<Sender<u32>>(&name).await.unwrap();
    from.sender(&name).await.unwrap().send(sender).await.unwrap();
    soon("the sender", arrivals.recv()).await.unwrap().unwrap()
}

async fn send_three(sender: &Sender<u32>) {
    for number in 0..3 {
        soon("room", sender.send(number)).await.unwrap();
    }
}

/// Returns a future that panics, and has the sender in a field, which unwinding does not drop.
fn panic_beside(sender: Sender<u32>) -> impl Future<Output = ()> {
    poll_fn(move |_| -> Poll<()> { panic!("on purpose, beside {sender:?}") })
}

async fn next(items: &mut Receiver<u32>) -> Option<Got> {
    match soon("an item, a loss or the end", items.recv()).await {
        Ok(item) => item.map(Got::Item),
        Err(RecvError::SenderLost { .. }) => Some(Got::Lost),
        Err(error) => panic!("{error}"),
    }
}

async fn rest(items: &mut Receiver<u32>) -> Vec<Got> {
    let mut all = Vec::new();
    while let Some(got) = next(items).await {
        all.push(got);
    }
    all
}
