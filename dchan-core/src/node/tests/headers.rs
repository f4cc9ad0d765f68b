//! Headers and the ids of jobs stay with their message, wherever it goes.

use std::{collections::HashSet, pin::pin, time::Duration};

use futures::poll;
use tokio::time::sleep;

use crate::{
    DeadLetter, Headers, MemoryNetwork, Node, SendError, Sender, StaticMembership, TrySendError,
    in_trace,
    node::tests::{
        jobs::{kill, next, soon},
        node, node_with,
        taps::tapped,
        two,
    },
};

/// More than fits into one frame.
const LARGE: usize = 200 * 1024;

fn headers<const N: usize>(all: [(&str, &str); N]) -> Headers {
    Headers::from_iter(all)
}

async fn send(sender: &Sender<Vec<u8>>, value: Vec<u8>, header: &str) {
    let permit = soon("room", sender.reserve()).await.unwrap();
    permit.header("shop", "eu").header("order", header).send(value).unwrap();
}

/// Waits until the node has forgotten the channel, so that the next sender begins anew.
async fn forgotten(node: &Node, channel: &str) {
    while node.ledger(channel).accepted > 0 {
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn headers_arrive_with_their_message_and_use_its_room() {
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        // Room for three of the large ones: if some were not returned, the last messages would find none.
        let mut receiver = at.receiver::<Vec<u8>>("n").capacity_bytes(3 * LARGE).await.unwrap();
        let sender = a.sender::<Vec<u8>>("n").await.unwrap();
        for round in 0..200u8 {
            let len = if round % 4 == 3 { LARGE } else { 16 };
            let order = round.to_string().repeat(500);
            send(&sender, vec![round; len], &order).await;
            sender.send(vec![round; 2]).await.unwrap();
            let delivery = soon("a message", receiver.recv_delivery()).await.unwrap().unwrap();
            assert_eq!(delivery.headers(), &headers([("shop", "eu"), ("order", &order)]));
            assert!(delivery.value == vec![round; len], "{round}");
            let plain = soon("a message", receiver.recv_delivery()).await.unwrap().unwrap();
            assert!(plain.headers().is_empty() && plain.value == [round; 2]);
            send(&sender, vec![round; len], "").await;
            assert!(soon("a message", receiver.recv()).await.unwrap().unwrap() == vec![round; len]);
        }
        soon("flush", sender.flush()).await.unwrap();
        assert!(sender.ledger().balances() && sender.ledger().taken == 600, "{}", sender.ledger());
        drop((sender, receiver));
        forgotten(&a, "n").await;
    }
    assert!(b.metrics().breaches.is_empty(), "{:?}", b.metrics().breaches);
}

#[tokio::test(start_paused = true)]
async fn headers_go_along_to_another_receiver() {
    let (_network, a, b) = two().await;
    for [first, second] in [[&a, &b], [&b, &a], [&b, &b], [&a, &a]] {
        for len in [16, LARGE] {
            let unused = first.receiver::<Vec<u8>>("n").await.unwrap();
            let sender = a.sender::<Vec<u8>>("n").await.unwrap();
            for order in ["1", "2", "3"] {
                send(&sender, vec![7; len], order).await;
            }
            sleep(Duration::from_secs(1)).await;
            let mut receiver = second.receiver::<Vec<u8>>("n").await.unwrap();
            unused.hand_back().await;
            for order in ["1", "2", "3"] {
                let delivery = soon("a message", receiver.recv_delivery()).await.unwrap().unwrap();
                assert!(delivery.rerouted && delivery.value == vec![7; len]);
                assert_eq!(delivery.headers(), &headers([("shop", "eu"), ("order", order)]));
            }
            soon("flush", sender.flush()).await.unwrap();
            drop((sender, receiver));
            forgotten(&a, "n").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_attempt_of_a_job_has_its_id_and_headers_and_so_has_the_dead_letter() {
    let (_network, a, b) = two().await;
    let mut ids = HashSet::new();
    for at in [&b, &a] {
        let mut worker = at.worker::<u64>("jobs").await.unwrap();
        let mut letters = at.worker::<DeadLetter<u64>>("failed").await.unwrap();
        let opening = a.sender::<u64>("jobs").at_least_once().attempts(4);
        let sender = opening.dead_letters("failed").await.unwrap();
        for number in 0..3 {
            let permit = soon("a worker", sender.reserve()).await.unwrap();
            permit.header("shop", "eu").send(number).unwrap();
            let first = next(&mut worker).await;
            let id = first.id();
            assert!(ids.insert(id), "it is unique");
            first.hand_back();
            for attempt in 1..=4 {
                let job = next(&mut worker).await;
                assert_eq!((*job, job.attempt(), job.id()), (number, attempt, id));
                assert_eq!(job.headers(), &headers([("shop", "eu")]));
                job.retry();
            }
            let letter = soon("a letter", letters.recv()).await.unwrap().unwrap();
            assert_eq!((letter.message, letter.id()), (number, id));
            assert_eq!(letter.headers(), &headers([("shop", "eu")]));
            letter.done();
        }
        drop((worker, letters, sender));
        forgotten(&a, "jobs").await;
        forgotten(&a, "failed").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_keeps_its_id_when_its_worker_is_lost() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let from = node(&network, &list, "p:1").await;
    let sender = from.sender::<u64>("jobs").at_least_once().await.unwrap();
    let mut seen = Vec::new();
    let mut workers = Vec::new();
    for name in ["a:1", "b:1", "c:1"] {
        let at = node(&network, &list, name).await;
        let mut worker = at.worker::<u64>("jobs").await.unwrap();
        if seen.is_empty() {
            soon("a worker", sender.send(7)).await.unwrap();
        }
        let job = next(&mut worker).await;
        seen.push((*job, job.id()));
        kill(&at).await;
        workers.push((at, worker, job));
    }
    assert!(seen.iter().all(|job| *job == seen[0]), "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn messages_that_another_node_hands_back_keep_their_headers() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (there, here) = (node(&network, &list, "t:1").await, node(&network, &list, "h:1").await);
    let unused = there.receiver::<Vec<u8>>("n").capacity(2).await.unwrap();
    let sender = here.sender::<Vec<u8>>("n").await.unwrap();
    send(&sender, vec![7; 16], "1").await;
    send(&sender, vec![7; LARGE], "2").await;
    sleep(Duration::from_secs(1)).await;

    let mut receiver = here.receiver::<Vec<u8>>("n").await.unwrap();
    unused.hand_back().await;
    for (order, len) in [("1", 16), ("2", LARGE)] {
        let delivery = soon("a message", receiver.recv_delivery()).await.unwrap().unwrap();
        assert!(delivery.value == vec![7; len]);
        assert_eq!(delivery.headers().get("order"), Some(order));
    }
}

#[tokio::test(start_paused = true)]
async fn headers_that_are_not_valid_are_an_error_and_use_no_room() {
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        let mut receiver = at.receiver::<u64>("n").capacity(1).await.unwrap();
        let sender = a.sender::<u64>("n").await.unwrap();
        for (key, len, why) in
            [("k", 9000, "9004 bytes: expected at most 8192"), ("dchan.x", 1, "reserved")]
        {
            let permit = soon("room", sender.reserve()).await.unwrap();
            let error = permit.header(key, "x".repeat(len)).send(7).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
            assert!(matches!(error, TrySendError::Never(SendError::Encode { value: 7, .. })));
        }
        let permit = soon("room", sender.clone().reserve_owned()).await.unwrap();
        permit.header("k", "x".repeat(8000)).send(8).unwrap();
        let delivery = soon("a message", receiver.recv_delivery()).await.unwrap().unwrap();
        assert_eq!((delivery.value, delivery.headers().get("k").map(str::len)), (8, Some(8000)));
        drop((sender, receiver));
        forgotten(&a, "n").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_trace_goes_through_messages_jobs_and_calls() {
    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let (_network, a, b) = two().await;
    let trace = |headers: &Headers| headers.get("traceparent").map(String::from);
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    let mut receiver = a.receiver::<u64>("done").await.unwrap();
    let (jobs, done) = (a.sender("jobs").await.unwrap(), b.sender("done").await.unwrap());
    let _server = b
        .serve("price", move |number: u64| {
            let jobs = jobs.clone();
            async move { jobs.send(number).await.is_ok() }
        })
        .await;
    let client = a.client::<u64, bool>("price").await.unwrap();
    for expected in [Some(TRACE), None] {
        // From the call to the handler, to the job that it sends, and to the message that the worker sends.
        assert!(soon("an answer", in_trace(expected, client.call(7))).await.unwrap());
        let job = next(&mut worker).await;
        assert_eq!(trace(job.headers()).as_deref(), expected);
        let sent = in_trace(job.headers().get("traceparent"), done.send(*job));
        soon("room", sent).await.unwrap();
        job.done();
        let delivery = soon("a message", receiver.recv_delivery()).await.unwrap().unwrap();
        assert_eq!(trace(delivery.headers()).as_deref(), expected);
    }
    let send = async {
        done.reserve().await.unwrap().header("traceparent", "another").send(1).unwrap();
        let _receipt = done.send_tracked(2).await.unwrap();
        done.try_send(3).unwrap();
    };
    in_trace(Some(TRACE), send).await;
    for expected in ["another", TRACE, TRACE] {
        let delivery = soon("a message", receiver.recv_delivery()).await.unwrap().unwrap();
        assert_eq!(trace(delivery.headers()).as_deref(), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_of_the_largest_size_has_another_attempt_with_its_headers_and_id() {
    const LIMIT: usize = 100_000;
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let limited =
        |name| node_with(&network, &list, name, |config| config.limits.message = LIMIT as u64);
    let (a, b) = (limited("a:1").await, limited("b:1").await);
    let mut worker = b.worker::<Vec<u8>>("jobs").await.unwrap();
    let sender = a.sender::<Vec<u8>>("jobs").at_least_once().await.unwrap();
    // The length of the value has 3 bytes, and that of the headers 1.
    let headers = headers([("shop", "eu")]);
    let largest = LIMIT - 3 - 1 - "1shop1eu".len();
    let error = sender.send_with(headers.clone(), vec![7; largest + 1]).await.unwrap_err();
    assert!(matches!(error, SendError::TooLarge { limit: 100_000, size: 100_001, .. }), "{error}");
    soon("a worker", sender.send_with(headers.clone(), vec![7; largest]))
        .await
        .unwrap();
    let mut ids = HashSet::new();
    for _ in 0..3 {
        let job = soon("a job", worker.recv()).await.unwrap().unwrap();
        assert!(job.headers() == &headers && job.len() == largest);
        ids.insert(job.id());
        job.retry();
    }
    assert_eq!(ids.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn all_receivers_of_a_broadcast_get_its_headers() {
    let (_network, a, b) = two().await;
    let mut receivers = [a.receiver("n").await.unwrap(), b.receiver::<Vec<u8>>("n").await.unwrap()];
    let sender = a.sender::<Vec<u8>>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    for len in [16, LARGE] {
        let sent =
            in_trace(Some("1"), sender.broadcast_with(headers([("shop", "eu")]), vec![7; len]));
        assert_eq!(soon("a broadcast", sent).await.unwrap(), 2);
        for receiver in &mut receivers {
            let delivery = soon("a copy", receiver.recv_delivery()).await.unwrap().unwrap();
            assert!(delivery.value == vec![7; len]);
            assert_eq!(delivery.headers(), &headers([("shop", "eu"), ("traceparent", "1")]));
        }
    }
    let error = sender.broadcast_with(headers([("dchan.x", "")]), Vec::new()).await.unwrap_err();
    assert!(error.to_string().contains("reserved"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn those_who_tap_a_channel_see_headers() {
    let (_network, a, b) = two().await;
    let mut receiver = b.receiver::<Vec<u8>>("n").await.unwrap();
    let sender = a.sender::<Vec<u8>>("n").await.unwrap();
    let mut taps = [a.tap("n").await.unwrap(), b.tap::<Vec<u8>>("n").await.unwrap()];
    tapped(&sender, 2).await;
    for (len, order) in [(16, "1"), (LARGE, "2")] {
        send(&sender, vec![7; len], order).await;
        for receiver in taps.iter_mut().chain([&mut receiver]) {
            let delivery = soon("a copy", receiver.recv_delivery()).await.unwrap().unwrap();
            assert!(delivery.value == vec![7; len]);
            assert_eq!(delivery.headers(), &headers([("shop", "eu"), ("order", order)]));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_a_message_with_headers_that_moves_to_another_node() {
    let (_network, a, b) = two().await;
    let here = a.receiver::<u8>("n").await.unwrap();
    let sender = a.sender::<u8>("n").await.unwrap();
    sender.send_with(Headers::from_iter([("shop", "eu")]), 1).await.unwrap();
    let mut flushed = pin!(sender.flush());
    assert!(poll!(&mut flushed).is_pending());
    let mut there = b.receiver::<u8>("n").await.unwrap();
    here.hand_back().await;
    // Long enough for the message to arrive there.
    sleep(Duration::from_secs(5)).await;
    assert!(poll!(&mut flushed).is_pending());
    let delivery = soon("a message", there.recv_delivery()).await.unwrap().unwrap();
    assert_eq!((delivery.value, delivery.headers().get("shop")), (1, Some("eu")));
    soon("flush", flushed).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_largest_headers_stay_with_keyed_and_retained_messages() {
    let largest = headers([("k", &"x".repeat(8 * 1024 - 4))]);
    for is_local in [false, true] {
        let (_network, a, b) = two().await;
        let publisher = a.sender::<u64>("n").keep_last().await.unwrap();
        publisher.broadcast_with(largest.clone(), 0).await.unwrap();

        // With so little room, keyed messages pass through the backlog.
        let at = if is_local { &a } else { &b };
        let mut receiver = at.receiver::<u64>("n").capacity(1).await.unwrap();
        let retained = soon("the value", receiver.recv_delivery()).await.unwrap().unwrap();
        assert!(retained.headers() == &largest);

        let keyed = a.sender::<u64>("n").keyed(|_| 7).await.unwrap();
        let sent = largest.clone();
        tokio::spawn(async move {
            for number in 1..5 {
                keyed.send_with(sent.clone(), number).await.unwrap();
            }
        });
        for number in 1..5 {
            let delivery = soon("a message", receiver.recv_delivery()).await.unwrap().unwrap();
            assert!(delivery.value == number && delivery.headers() == &largest, "{number}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn messages_that_the_application_hands_back_keep_their_headers() {
    for is_local in [false, true] {
        let (_network, a, b) = two().await;
        let at = if is_local { &a } else { &b };
        let mut first = at.receiver::<Vec<u8>>("n").settle_on_next().await.unwrap();
        let sender = a.sender::<Vec<u8>>("n").await.unwrap();
        for order in ["1", "2", "3"] {
            send(&sender, vec![7], order).await;
        }
        dchan_test_support::until("all have arrived", || first.len() == 3).await;

        let mut batch = Vec::new();
        first.recv_many(&mut batch, 3).await.unwrap();
        first.hand_back_with(batch.split_off(1)).await;

        let mut second = b.receiver::<Vec<u8>>("n").await.unwrap();
        for order in ["2", "3"] {
            let delivery = soon("a message", second.recv_delivery()).await.unwrap().unwrap();
            assert_eq!(delivery.headers().get("order"), Some(order), "local: {is_local}");
        }
    }
}
