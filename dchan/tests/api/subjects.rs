//! Subjects in a cluster with Raft, and what a million subscriptions cost.

use std::{ops::Range, time::Duration};

use dchan::{Node, NotReady, Subjects, subjects::Subscription};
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

async fn publish(publisher: &Subjects<u64>, subject: &str, numbers: Range<u64>) {
    for number in numbers {
        publisher.publish(subject, number).await.unwrap();
    }
}

async fn expect(subscription: &mut Subscription<u64>, numbers: Range<u64>) {
    for number in numbers {
        let received = soon("the message", subscription.recv()).await;
        assert_eq!(received.map(|message| *message), Ok(number), "{subscription:?}");
    }
}

/// Opens a publisher, and waits until it sends nothing for a subject that nobody wants.
async fn filtering_publisher(node: &Node, name: &str) -> Subjects<u64> {
    let publisher = node.subjects(name).publish_only().await.unwrap();
    soon("the summary", async {
        loop {
            let before = node.ledger(name).accepted;
            publisher.publish("unwanted", 0).await.unwrap();
            publisher.flush().await.unwrap();
            if node.ledger(name).accepted == before {
                return;
            }
        }
    })
    .await;
    publisher
}

/// Subscribes in one of several ways. Returns the subscription, and a subject that it matches.
fn subscribe(events: &Subjects<u64>, round: u64) -> (Subscription<u64>, String) {
    let (pattern, subject) = match round % 8 {
        0 => (format!("room.{round}"), format!("room.{round}")),
        1 => (format!("room.{round}.*"), format!("room.{round}.text")),
        2 => (format!("old.{round}"), format!("old.{round}")),
        3 => ("old.*".to_owned(), format!("old.{round}")),
        4 => ("old.>".to_owned(), format!("old.{round}")),
        5 | 6 => ("again".to_owned(), "again".to_owned()),
        _ => {
            let inbox = events.inbox().unwrap();
            let subject = inbox.subject().to_owned();
            return (inbox, subject);
        }
    };
    (events.subscribe(&pattern).unwrap(), subject)
}

/// `DCHAN_ROUNDS` sets how often.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_published_right_after_a_subscription_arrives_once_and_in_order() {
    let rounds = std::env::var("DCHAN_ROUNDS").map_or(1000, |rounds| rounds.parse().unwrap());
    let founder = Node::builder("127.0.0.1:0").start().await.unwrap();
    let events = founder.subjects("events").await.unwrap();
    let mut older = events.subscribe("old.*").unwrap();
    let node = join(&founder).await;
    let publisher = filtering_publisher(&node, "events").await;

    for round in 0..rounds {
        let (mut subscription, subject) = subscribe(&events, round);

        // The last message is published when the publisher knows of the subscription.
        let first = 3 * round;
        publish(&publisher, &subject, first..first + 2).await;
        expect(&mut subscription, first..first + 1).await;
        publish(&publisher, &subject, first + 2..first + 3).await;
        expect(&mut subscription, first + 1..first + 3).await;
        if subject.starts_with("old.") {
            expect(&mut older, first..first + 3).await;
        }
        // The filter would end if it saved nothing.
        publish(&publisher, "unwanted", 0..1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_publisher_can_flush_and_exit_right_after_a_subscription() {
    let founder = Node::builder("127.0.0.1:0").start().await.unwrap();
    for round in 0..8 {
        // An aborted publisher causes a gap, so each one has a name of its own.
        let name = format!("events.{round}");
        let events = founder.subjects(&name).await.unwrap();
        let node = join(&founder).await;
        let publisher = filtering_publisher(&node, &name).await;

        let (mut subscription, subject) = subscribe(&events, round);
        publish(&publisher, &subject, 0..10).await;
        publisher.flush().await.unwrap();
        node.abort();
        expect(&mut subscription, 0..10).await;
    }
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
