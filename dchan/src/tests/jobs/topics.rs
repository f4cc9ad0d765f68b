//! Events for several queues.

use dchan_core::{JobId, Namespace};
use futures::future::{join_all, try_join_all};
use tempfile::NamedTempFile;

use super::*;
use crate::{JobState, OpenQueueError, PushError, Topic};

async fn subscribe(node: &Node, queue: &str, pattern: &str) -> ReplicatedQueue<u32> {
    node.jobs(queue).subscribe(pattern).await.unwrap()
}

async fn topic(node: &Node, name: &str) -> Topic<u32> {
    node.topic(name).await.unwrap()
}

async fn waiting(queue: &ReplicatedQueue<u32>) -> Vec<JobId> {
    let jobs = queue.jobs(JobState::Waiting, None, 1000).await.unwrap();
    jobs.iter().map(|job| job.id).collect()
}

#[tokio::test(start_paused = true)]
async fn an_event_reaches_each_matching_queue_once() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    assert_eq!(topic(&node, "a").await.publish(0).await.unwrap().queues(), 0);

    let cases = [
        ("a", vec!["a"]),
        ("*", vec!["a"]),
        ("a.*", vec!["a.b"]),
        ("*.b", vec!["a.b", "ab.b"]),
        ("a.>", vec!["a.b", "a.b.c"]),
        ("*.*.>", vec!["a.b.c"]),
        ("a.b a.* >", vec!["a", "a.b", "ab.b", "a.b.c"]),
    ];
    for (queue, (patterns, _)) in cases.iter().enumerate() {
        for pattern in patterns.split(' ') {
            subscribe(&node, &queue.to_string(), pattern).await;
        }
    }
    for name in ["a", "a.b", "ab.b", "a.b.c"] {
        topic(&node, name).await.publish(1).id(JobId(7)).await.unwrap();
    }
    for (queue, (patterns, topics)) in cases.iter().enumerate() {
        let expected: Vec<_> = topics.iter().map(|topic| JobId(7).child(topic)).collect();
        assert_eq!(
            waiting(&node.jobs(&queue.to_string()).await.unwrap()).await,
            expected,
            "{patterns}"
        );
    }

    // Of the three subscribers of "a", one unsubscribes and one is deleted. A repeat serves only the new one.
    assert!(node.jobs::<u32>("0").await.unwrap().unsubscribe("a").await.unwrap());
    node.replicated().client().delete(&Namespace::new("1").unwrap()).await.unwrap();
    subscribe(&node, "late", "a").await;
    let repeat = topic(&node, "a").await.publish(1).id(JobId(7)).await.unwrap();
    assert_eq!((repeat.queues(), repeat.known()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn a_full_subscriber_refuses_the_event_for_all_unless_it_may_miss() {
    let (cluster, large) = start().await;
    let node = cluster.node(CLIENT);
    let open = subscribe(&node, "open", "t").await;
    let bounded = node.jobs::<u32>("bounded").at_most(1).subscribe("t").await.unwrap();
    let topic = topic(&node, "t").await;
    topic.publish(1).id(JobId(1)).await.unwrap();

    let error = topic.publish(2).await.unwrap_err();
    assert!(
        matches!(&error, PushError::Full { reason, .. } if reason.contains("\"bounded\"")),
        "{error}"
    );
    assert_eq!(topic.publish(1).id(JobId(1)).await.unwrap().known(), 2);
    assert_eq!(waiting(&open).await.len(), 1);

    node.jobs::<u32>("bounded").subscribe("t").may_miss().await.unwrap();
    let published = topic.publish(3).id(JobId(3)).await.unwrap();
    assert_eq!((published.queues(), published.missed()), (1, 1));
    assert_eq!(topic.publish(3).id(JobId(3)).await.unwrap().known(), 1);

    subscribe(&node, "q", "t").await;
    overload::limit_memory(&cluster, 0).await;
    overload::fill(&large, 0).await;
    subscribe(&node, "q", "t").await;
    let error = topic.publish(4).await.unwrap_err();
    assert!(
        matches!(&error, PushError::Disk { reason, .. } if reason.contains("subscriber \"q\"")),
        "{error}"
    );
    assert_eq!(waiting(&open).await.len(), 2);
    assert_eq!(bounded.subscriptions().await.unwrap()[0].missed, 1);
}

#[tokio::test(start_paused = true)]
async fn a_runaway_topic_with_many_subscribers_leaves_room_for_other_queues() {
    let (cluster, mails) = start().await;
    let node = cluster.node(CLIENT);
    for queue in 0..30 {
        subscribe(&node, &queue.to_string(), "t").await;
    }
    overload::limit_memory(&cluster, 0).await;

    let topic = topic(&node, "t").await;
    let mut published = 0;
    while topic.publish(0).group("g".repeat(256)).await.is_ok() {
        published += 1;
        assert!(published < 200, "no event was refused");
    }
    overload::shown(&cluster, "memory-full").await;

    let (pushed, _) = overload::fill(&mails, 0).await;
    assert!(pushed > 5, "only {pushed} jobs had room after {published} events");
}

#[tokio::test(start_paused = true)]
async fn commands_of_one_bundle_keep_their_order_around_changes_of_subscriptions() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    let first = subscribe(&node, "first", "t").await;
    let second = node.jobs("second").await.unwrap();
    let topic = topic(&node, "t").await;
    let publish = async |id| topic.publish(0).id(JobId(id)).await.unwrap().id();

    let (one, subscribed, two, unsubscribed, three, pushed) = tokio::join!(
        biased;
        publish(1),
        node.replicated().client().subscribe(second.name(), "t", false),
        publish(2),
        first.unsubscribe("t"),
        publish(3),
        second.push(0).into_future(),
    );
    assert_eq!((subscribed, unsubscribed), (Ok(()), Ok(true)));
    assert_eq!(waiting(&first).await, [one, two]);
    assert_eq!(waiting(&second).await, [two, three, pushed.unwrap().id()]);
}

#[tokio::test(start_paused = true)]
async fn a_stored_pattern_that_is_refused_as_a_new_one_matches_restores_and_can_be_removed() {
    let patterns = ["a.+.b", "a/+/b", "a/#", "a. b", "a "];
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    for pattern in patterns {
        let opened = node.jobs::<u32>("q").subscribe(pattern).await;
        assert!(matches!(opened, Err(OpenQueueError::Limit(_))), "{pattern:?}");

        // This goes around the check of the opening, and stores what earlier releases have accepted.
        let client = node.replicated().client();
        client.subscribe(queue.name(), pattern, false).await.unwrap();
    }
    let file = NamedTempFile::new().unwrap().into_temp_path();
    node.backup(&file).await.unwrap();

    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    node.restore(&file).await.unwrap();
    node.resume_restored().await.unwrap();
    for pattern in patterns {
        let topic = topic(&node, pattern).await;
        assert_eq!(topic.publish(1).await.unwrap().queues(), 1, "{pattern:?}");
        assert_eq!(queue.unsubscribe(pattern).await, Ok(true), "{pattern:?}");
        assert_eq!(topic.publish(2).await.unwrap().queues(), 0, "{pattern:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wildcard_matches_a_topic_that_is_named_like_an_inbox() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    subscribe(&node, "q", "inbox.*").await;

    let topic = topic(&node, "inbox.0123456789abcdef0123456789abcdef").await;
    assert_eq!(topic.publish(1).await.unwrap().queues(), 1);
}

#[tokio::test(start_paused = true)]
async fn what_exceeds_a_limit_is_refused_and_adds_nothing() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    for pattern in ["", "a..b", "a.", "a*", ">.a", "a.#", "a\r", &"a".repeat(256)] {
        let opened = node.jobs::<u32>("bad").subscribe("t").subscribe(pattern).await;
        assert!(matches!(opened, Err(OpenQueueError::Limit(_))), "{pattern:?}");
    }
    assert!(node.jobs::<u32>("bad").may_miss().subscribe("t").await.is_err());
    assert!(node.topic::<u32>("a.*").await.is_err());
    assert_eq!(node.replicated().client().queues().await.unwrap().len(), 1);

    // These events make more jobs than one entry takes.
    let names: Vec<_> = (0..256).map(|queue| queue.to_string()).collect();
    let queues = join_all(names.iter().map(|name| subscribe(&node, name, "t"))).await;
    let topic = node.topic::<String>("t").await.unwrap();
    let publishes = (0..3).map(|_| topic.publish("x".repeat(20_000)).into_future());
    let published = try_join_all(publishes).await.unwrap();

    let large = topic.publish("x".repeat(256 << 10)).await;
    assert!(matches!(large, Err(PushError::TooLarge { limit: 262_144, .. })));

    let ids: Vec<_> = published.iter().map(|event| event.id()).collect();
    assert_eq!(waiting(&queues[255]).await, ids);
}

#[tokio::test(start_paused = true)]
async fn the_subscription_that_would_stop_a_topic_is_refused() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    let names: Vec<_> = (0..260).map(|number| format!("pod{number}")).collect();
    let subscribing = names
        .iter()
        .map(|name| node.jobs::<u32>(name.as_str()).subscribe("order.*").into_future());
    let subscribed = join_all(subscribing).await;
    assert_eq!(subscribed.iter().flatten().count(), 256);

    for pattern in ["order.placed", "*.placed", "order.>", ">"] {
        let error = node.jobs::<u32>("debug").subscribe(pattern).await.unwrap_err();
        assert!(error.to_string().contains("256"), "{error}");
    }
    subscribe(&node, "debug", "order.*.late").await;
    subscribe(&node, "pod0", ">").await;
    // The leader's work must not double with each star.
    subscribe(&node, "debug", &["*"; 60].join(".")).await;
    subscribe(&node, "pod1", &["*"; 60].join(".")).await;

    assert_eq!(topic(&node, "order.placed").await.publish(0).await.unwrap().queues(), 256);
}

#[tokio::test(start_paused = true)]
async fn first_publishes_beside_a_silent_founder_succeed_and_hold_up_no_push() {
    let (cluster, queue) = start().await;
    let topic = topic(&cluster.node(CLIENT), "t").await;
    cluster.isolate((leader(&cluster, &queue).await + 1) % FOUNDERS.len());

    let rounds = (0..20).map(async |job| tokio::join!(topic.publish(job), queue.push(job)));
    let rounds = timeout(SECOND * 3, join_all(rounds)).await.expect("the pushes were held up");
    for (published, pushed) in rounds {
        published.unwrap();
        pushed.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_has_got_too_many_subscribers_is_named() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    let patterns = ["a.*.*", "*.b.*", "*.*.c"];
    let subscribing = (0..257)
        .map(async |number| subscribe(&node, &format!("pod{number}"), patterns[number % 3]).await);
    let queues = join_all(subscribing).await;

    let topic = topic(&node, "a.b.c").await;
    assert!(matches!(topic.publish(0).await, Err(PushError::Refused { .. })));
    let trouble = overload::shown(&cluster, "too-many-subscribers").await;
    assert!(trouble.what.contains("a.b.c") && trouble.todo.ends_with("1 queue."), "{trouble:?}");

    queues[0].unsubscribe(patterns[0]).await.unwrap();
    topic.publish(0).await.unwrap();
}
