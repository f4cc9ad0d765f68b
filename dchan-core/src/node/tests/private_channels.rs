//! Private channels, whose senders travel in messages.

use std::{future::ready, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::node::{
    tests::{
        cluster::{kill, remove},
        jobs::soon,
    },
    tests::{node, two},
    *,
};
use crate::{
    Client, MemoryNetwork, Receiver, RecvError, SendError, Sender, StaticMembership, TrySendError,
};

#[derive(Serialize, Deserialize)]
struct Tail {
    from: u64,
    lines: Sender<u64>,
}

/// All that comes, until the end of the channel.
async fn rest(receiver: &mut Receiver<u64>) -> Vec<u64> {
    let mut all = Vec::new();
    while let Some(next) = soon("the next one", receiver.recv()).await.unwrap() {
        all.push(next);
    }
    all
}

/// No sender is kept, and no private channel is left.
async fn nothing_is_left(nodes: &[&Node]) {
    let is_clean = |node: &Node| {
        let routers = node.inner().all_routers();
        node.inner().calls.kept() == 0
            && !routers.iter().any(|router| router.namespace.is_unlisted())
    };
    soon("the end of all private channels", async {
        while !nodes.iter().all(|node| is_clean(node)) {
            sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_call_is_answered_by_a_stream() {
    let (_network, a, b) = two().await;
    // One server in another process, one in the client's.
    for at in [&b, &a] {
        let tail = |Tail { from, lines }: Tail| async move {
            for line in from..from + 10_000 {
                lines.send(line).await.unwrap();
            }
        };
        let server = at.serve("tail", tail).await.unwrap();
        let client: Client<Tail, ()> = a.client("tail").await.unwrap();
        let (lines, mut received) = a.channel();
        let call = tokio::spawn(client.call(Tail { from: 7, lines }));
        assert!(rest(&mut received).await.into_iter().eq(7..10_007));
        soon("the answer", call).await.unwrap().unwrap();
        drop((server, received));
        nothing_is_left(&[&a, &b]).await;
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// Within a process, a message is encoded only if sender and receiver have types of their own.
#[tokio::test(start_paused = true)]
async fn senders_pass_between_types_within_a_process() {
    #[derive(Serialize, Deserialize)]
    struct Other {
        lines: Sender<u64>,
        from: u64,
    }

    let (_network, a, b) = two().await;
    let (sender, mut uploads) = a.channel();
    let upload = move |from| ready(Tail { from, lines: sender.clone() });
    let upload = a.serve("upload", upload).await.unwrap();
    let client: Client<u64, Other> = a.client("upload").await.unwrap();
    let Other { lines, from } = soon("an answer", client.call(7)).await.unwrap();
    lines.send(from).await.unwrap();
    drop((lines, upload));
    assert_eq!(rest(&mut uploads).await, [7]);

    let tail = |Tail { from, lines }: Tail| async move { lines.send(from).await.unwrap() };
    let tail = a.serve("tail", tail).await.unwrap();
    let client: Client<Other, ()> = a.client("tail").await.unwrap();
    let (lines, mut received) = a.channel();
    soon("an answer", client.call(Other { lines, from: 8 })).await.unwrap();
    assert_eq!(rest(&mut received).await, [8]);

    let mut worker = a.worker::<Tail>("jobs").await.unwrap();
    let jobs = a.sender::<Other>("jobs").at_least_once().await.unwrap();
    let (lines, mut received) = a.channel();
    jobs.send(Other { lines, from: 9 }).await.unwrap();
    for attempt in 1..=3 {
        let job = soon("a job", worker.recv()).await.unwrap().unwrap();
        job.lines.send(job.from).await.unwrap();
        assert_eq!(job.attempt(), attempt);
        if attempt < 3 { job.retry() } else { drop(job.done()) }
    }
    assert_eq!(rest(&mut received).await, [9, 9, 9]);
    drop((tail, worker, jobs, uploads, received));
    nothing_is_left(&[&a, &b]).await;
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// However soon each process lets go of its sender: the end comes after all that was sent.
#[tokio::test(start_paused = true)]
async fn the_end_comes_after_the_last_message_of_the_last_process() {
    let (network, list) = (MemoryNetwork::new(7), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    let [a, b, c] = &nodes[..] else {
        unreachable!()
    };
    let mut at_b = b.receiver::<(u64, Sender<u64>)>("b").await.unwrap();
    let mut at_c = c.receiver::<(u64, Sender<u64>)>("c").await.unwrap();
    let (to_b, to_c) = (a.sender("b").await.unwrap(), b.sender("c").await.unwrap());
    let passes_on = tokio::spawn(async move {
        while let Some((number, sender)) = at_b.recv().await.unwrap() {
            if number % 3 > 0 {
                sender.send(number).await.unwrap();
            }
            to_c.send((number, sender)).await.unwrap();
        }
    });
    let sends_late = tokio::spawn(async move {
        while let Some((number, sender)) = at_c.recv().await.unwrap() {
            tokio::spawn(async move {
                sleep(Duration::from_millis(number % 7 * 100)).await;
                if number % 2 > 0 {
                    sender.send(number + 1000).await.unwrap();
                }
            });
        }
    });
    for number in 0..100 {
        let (sender, mut receiver) = a.channel();
        to_b.send((number, sender)).await.unwrap();
        let mut expected = Vec::new();
        expected.extend((number % 3 > 0).then_some(number));
        expected.extend((number % 2 > 0).then_some(number + 1000));
        assert_eq!(rest(&mut receiver).await, expected);
    }
    passes_on.abort();
    sends_late.abort();
    drop(to_b);
    nothing_is_left(&[a, b, c]).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_that_dies_looks_like_no_end() {
    let (_network, a, b) = two().await;
    let mut at_b = b.receiver::<Sender<u64>>("b").await.unwrap();
    let to_b = a.sender("b").await.unwrap();
    let (sender, mut receiver) = a.channel();
    to_b.send(sender).await.unwrap();
    let there = soon("the sender", at_b.recv()).await.unwrap().unwrap();
    there.send(1).await.unwrap();
    assert_eq!(soon("a message", receiver.recv()).await.unwrap(), Some(1));
    kill(&b).await;
    let lost = soon("the loss", receiver.recv()).await;
    assert_eq!(lost, Err(RecvError::SenderLost { from: b.id() }));
    assert_eq!(soon("the end", receiver.recv()).await, Ok(None));
    // One whose message never arrives is lost as well.
    let (sender, mut receiver) = a.channel::<u64>();
    assert!(timeout(Duration::from_secs(1), to_b.send(sender)).await.is_err());
    assert_eq!(
        soon("the end", receiver.recv()).await,
        Ok(None),
        "it was dropped before it was sent"
    );
    // The process has died before it acknowledged the first message.
    assert_eq!(soon("the flush", to_b.flush()).await.unwrap_err().unknown, 1);
    drop((to_b, there, at_b));
    a.shutdown().await.unwrap();
}

/// The receiver has never been connected to the process that is lost.
#[tokio::test(start_paused = true)]
async fn a_loss_is_known_though_another_process_had_passed_the_sender_on() {
    let (network, list) = (MemoryNetwork::new(3), StaticMembership::new());
    let [a, b, c] = [
        node(&network, &list, "a:1").await,
        node(&network, &list, "b:1").await,
        node(&network, &list, "c:1").await,
    ];
    let mut at_b = b.receiver::<Sender<u64>>("b").await.unwrap();
    let at_c = c.receiver::<Sender<u64>>("c").await.unwrap();
    let (to_b, to_c) = (a.sender("b").await.unwrap(), b.sender("c").await.unwrap());
    let (sender, mut receiver) = a.channel::<u64>();
    to_b.send(sender).await.unwrap();
    let there = soon("the sender", at_b.recv()).await.unwrap().unwrap();
    to_c.send(there).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    kill(&c).await;
    let lost = soon("the loss", receiver.recv()).await;
    assert_eq!(lost, Err(RecvError::SenderLost { from: b.id() }));
    assert_eq!(soon("the end", receiver.recv()).await, Ok(None));
    drop((at_c, receiver));
    nothing_is_left(&[&a, &b]).await;
}

#[tokio::test(start_paused = true)]
async fn senders_hear_that_the_receiver_is_gone() {
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        let mut received = at.receiver::<Sender<u64>>("there").await.unwrap();
        let to = a.sender("there").await.unwrap();
        let (sender, mut receiver) = a.channel();
        to.send(sender.clone()).await.unwrap();
        let there = soon("the sender", received.recv()).await.unwrap().unwrap();
        there.send(1).await.unwrap();
        assert_eq!(soon("a message", receiver.recv()).await.unwrap(), Some(1));
        let waiting = tokio::spawn({
            let there = there.clone();
            async move { there.closed().await }
        });
        drop(receiver);
        soon("the word", waiting).await.unwrap();
        soon("the word", sender.closed()).await;
        for sender in [sender, there] {
            let error = soon("the error", sender.send(2)).await.unwrap_err();
            assert!(matches!(error, SendError::Closed(2)), "{error}");
            soon("flush", sender.flush()).await.ok();
        }
        received.hand_back().await;
        drop(to);
        nothing_is_left(&[&a, &b]).await;
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_sender_travels_in_messages_of_dchan_only() {
    let (_network, a, b) = two().await;
    let (sender, mut receiver) = a.channel::<u64>();
    let error = postcard::to_vec(&sender).unwrap_err();
    assert!(matches!(error, postcard::SerializerError::Custom(_)), "{error}");
    drop(sender);
    assert_eq!(soon("the end", receiver.recv()).await, Ok(None));
    // One of a channel that others can find is opened there under its name.
    let mut numbers = a.receiver::<u64>("numbers").await.unwrap();
    let mut at_b = b.receiver::<Sender<u64>>("b").await.unwrap();
    let to_b = a.sender("b").await.unwrap();
    to_b.send(a.sender::<u64>("numbers").at_least_once().await.unwrap())
        .await
        .unwrap();
    let there = soon("the sender", at_b.recv()).await.unwrap().unwrap();
    there.send(7).await.unwrap();
    let delivery = soon("a message", numbers.recv_delivery()).await.unwrap().unwrap();
    assert_eq!((delivery.value, delivery.from), (7, b.id()));
    // A node that has stopped opens channels that have ended.
    let stopped = a.clone();
    drop((there, to_b, numbers, at_b));
    a.shutdown().await.unwrap();
    let (sender, mut receiver) = stopped.channel::<u64>();
    assert!(matches!(sender.send(1).await, Err(SendError::Closed(1))));
    assert_eq!(receiver.recv().await, Err(RecvError::NodeStopped));
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_message_has_its_time() {
    let (_network, a, b) = two().await;
    let (sender, mut receiver) = a.channel::<u64>();
    let within = Duration::from_secs(1);
    receiver.item_within(within);
    assert_eq!(receiver.recv().await, Err(RecvError::TimedOut { within }));
    for number in 0..5 {
        sender.send(number).await.unwrap();
        assert_eq!(receiver.recv().await, Ok(Some(number)));
        // What the application does meanwhile does not count.
        sleep(2 * within).await;
        let late = tokio::spawn({
            let sender = sender.clone();
            async move {
                sleep(within * 3 / 4).await;
                sender.send(7).await.unwrap();
            }
        });
        assert_eq!(receiver.recv().await, Ok(Some(7)));
        late.await.unwrap();
    }
    drop(sender);
    assert_eq!(receiver.recv().await, Ok(None));
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// Neither waits for ever nor dials without a pause.
#[tokio::test(start_paused = true)]
async fn a_sender_that_is_passed_on_hears_that_its_receiver_was_lost_before() {
    for is_listed in [true, false] {
        let (network, list) = (MemoryNetwork::new(7), StaticMembership::new());
        let a = node(&network, &list, "a:1").await;
        let b = node(&network, &list, "b:1").await;
        let mut at_b = b.receiver::<Sender<u64>>("b").await.unwrap();
        let to_b = a.sender("b").await.unwrap();
        let (sender, receiver) = a.channel::<u64>();
        to_b.send(sender).await.unwrap();
        let there = soon("the sender", at_b.recv()).await.unwrap().unwrap();
        kill(&a).await;
        if !is_listed {
            remove(&list, &a);
        }
        // This node was never connected to the receiver's.
        let c = node(&network, &list, "c:1").await;
        let mut at_c = c.receiver::<Sender<u64>>("c").await.unwrap();
        b.sender("c").await.unwrap().send(there).await.unwrap();
        let passed = soon("the sender", at_c.recv()).await.unwrap().unwrap();
        let error = soon("the error", passed.send(1)).await.unwrap_err();
        assert!(matches!(error, SendError::Closed(1)), "{error}");
        drop((receiver, to_b));
        b.shutdown().await.unwrap();
        c.shutdown().await.unwrap();
    }
}

/// The receiver must not end before the job has.
#[tokio::test(start_paused = true)]
async fn a_job_that_is_tried_again_can_still_answer() {
    let (_network, a, b) = two().await;
    let mut worker = b.worker::<Sender<u64>>("jobs").await.unwrap();
    let jobs = a.sender::<Sender<u64>>("jobs").at_least_once().await.unwrap();
    let (sender, mut receiver) = a.channel();
    soon("a worker", jobs.send(sender)).await.unwrap();
    let answers = tokio::spawn(async move { rest(&mut receiver).await });
    let job = soon("a job", worker.recv()).await.unwrap().unwrap();
    sleep(Duration::from_secs(1)).await;
    job.retry();
    let job = soon("the job again", worker.recv()).await.unwrap().unwrap();
    soon("room", job.send(7)).await.expect("it is open");
    job.done();
    assert_eq!(answers.await.unwrap(), [7]);
    drop((jobs, worker));
    nothing_is_left(&[&a, &b]).await;
}

/// Each is looked after by a task only until it has arrived.
#[tokio::test(start_paused = true)]
async fn senders_in_messages_leave_no_tasks_behind() {
    let (_network, a, b) = two().await;
    let answer = |lines: Sender<u64>| async move { lines.send(1).await.unwrap() };
    let _server = b.serve("n", answer).await.unwrap();
    let client: Client<Sender<u64>, ()> = a.client("n").await.unwrap();
    let call = async || {
        let (sender, mut receiver) = a.channel::<u64>();
        client.call(sender).await.unwrap();
        assert_eq!(rest(&mut receiver).await, [1]);
    };
    call().await;
    sleep(Duration::from_secs(60)).await;
    let before = a.tasks();
    for _ in 0..100 {
        call().await;
    }
    sleep(Duration::from_secs(2)).await;
    assert!(a.tasks() <= before + 2, "{} tasks, {before} before", a.tasks());
}

#[tokio::test(start_paused = true)]
async fn a_private_channel_without_room_is_full() {
    let (_network, a, _b) = two().await;
    let (sender, mut receiver) = a.channel::<u64>();
    let mut sent = 0;
    let error = loop {
        match sender.try_send(sent) {
            Ok(()) => sent += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, TrySendError::Full(number) if number == sent), "{error:?}");
    assert_eq!(soon("recv", receiver.recv()).await, Ok(Some(0)));
}
