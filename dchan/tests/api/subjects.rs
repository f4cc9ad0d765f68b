//! Subjects in a cluster with Raft, and what a million subscriptions cost.

use std::time::Duration;

use dchan::{Node, NotReady, Subjects};
use dchan_test_support::{Wait, soon};

async fn join(founder: &Node) -> Node {
    Node::builder("127.0.0.1:0")
        .peers([founder.addr()])
        .join()
        .start()
        .await
        .unwrap()
}

/// Subscribes, has the publishers publish in turn at once, and expects each message.
async fn race(events: &Subjects<u64>, publishers: &[Subjects<u64>], rounds: u64) {
    for (number, publisher) in (0..rounds).zip(publishers.iter().cycle()) {
        let mut inbox = events.inbox().unwrap();
        publisher.publish(inbox.subject(), number).await.unwrap();
        assert_eq!(*soon("the message", inbox.recv()).await.unwrap(), number);
    }
}

#[tokio::test]
async fn subscriptions_miss_nothing_right_after_the_opening_or_without_a_quorum() {
    let founder = Node::builder("127.0.0.1:0").start().await.unwrap();
    let subscriber = join(&founder).await;
    let publishers = [
        join(&founder).await.subjects("events").await.unwrap(),
        join(&founder).await.subjects("events").publish_only().await.unwrap(),
    ];

    for _ in 0..100 {
        race(&subscriber.subjects("events").await.unwrap(), &publishers, 2).await;
    }

    let events = subscriber.subjects("events").await.unwrap();
    founder.abort();
    let has_no_quorum = || subscriber.health().reasons.contains(&NotReady::NoQuorum);
    Wait::at_most(Duration::from_secs(60))
        .until("the quorum is lost", has_no_quorum)
        .await;
    race(&events, &publishers, 10_000).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "measures time and memory: run it alone, in an optimised build"]
async fn the_cost_of_subscriptions() {
    use tokio::time::Instant;

    const COUNT: usize = 1_000_000;

    fn resident_bytes() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<usize>().unwrap() * 1024
    }

    // A tenth has wildcards, and each subject matches one pattern.
    let mut patterns = Vec::with_capacity(COUNT);
    for number in 0..COUNT {
        patterns.push(match number % 20 {
            0 => format!("room.{number}.*"),
            1 => format!("*.{number}.>"),
            _ => format!("room.{number}.text"),
        });
    }
    let subjects: Vec<_> = (0..COUNT).map(|number| format!("room.{number}.text")).collect();
    // A stride without a common factor visits all, in an order that no cache foresees.
    let scattered = || (0..COUNT).map(|step| (step as u64 * 617_237 % COUNT as u64) as usize);

    let node = Node::builder("127.0.0.1:0").start().await.unwrap();
    let events = node.subjects::<usize>("events").await.unwrap();
    let version = node.view().borrow().version;
    let memory = resident_bytes();

    let began = Instant::now();
    let mut subscriptions = Vec::with_capacity(COUNT);
    for pattern in &patterns {
        subscriptions.push(events.subscribe(pattern).ok());
    }
    eprintln!("to subscribe: {:?}", began.elapsed() / COUNT as u32);
    let bytes = (resident_bytes() - memory) / COUNT;
    eprintln!("memory: {bytes} bytes each");

    let began = Instant::now();
    let mut numbers = scattered().peekable();
    while numbers.peek().is_some() {
        let burst: Vec<usize> = numbers.by_ref().take(100).collect();
        for &number in &burst {
            events.publish(&subjects[number], number).await.unwrap();
        }
        for &number in &burst {
            assert_eq!(*subscriptions[number].as_mut().unwrap().recv().await.unwrap(), number);
        }
    }
    eprintln!("to publish, match and receive: {:?}", began.elapsed() / COUNT as u32);

    let began = Instant::now();
    for number in scattered() {
        subscriptions[number] = None;
    }
    eprintln!("to drop: {:?}", began.elapsed() / COUNT as u32);

    assert!(bytes <= 500);
    assert_eq!(node.view().borrow().version, version);
    node.shutdown().await.unwrap();
}
