//! What the patterns of subjects match, and which ones are refused.

use dchan::{
    Node, Subjects,
    subjects::{SubscribeError, Subscription, literal_part},
};
use dchan_test_support::soon;

/// Opens a name on two nodes.
async fn open_twice() -> (Node, Subjects<usize>, Subjects<usize>) {
    let founder = Node::builder("127.0.0.1:0").start().await.unwrap();
    let other = Node::builder("127.0.0.1:0").peers([founder.addr()]).join();
    let other = other.start().await.unwrap();

    let here = founder.subjects("chat").await.unwrap();
    let there = other.subjects("chat").await.unwrap();
    (founder, here, there)
}

async fn next(subscription: &mut Subscription<usize>) -> usize {
    *soon("a message", subscription.recv()).await.unwrap()
}

#[tokio::test]
async fn no_wildcard_matches_an_inbox() {
    let (_node, here, there) = open_twice().await;
    let mut inbox = here.inbox().unwrap();
    let id = inbox.subject().strip_prefix("inbox.").unwrap();
    let mut by_id = here.subscribe(&format!("*.{id}")).unwrap();
    let similar = format!("outbox.{id}");

    let mut wildcards = Vec::new();
    for pattern in [">", "*.*", "*.>", "inbox.*", "inbox.>"] {
        wildcards.push(here.subscribe(pattern).unwrap());
        wildcards.push(there.subscribe(pattern).unwrap());
    }

    // The messages of a publisher arrive in order, so the reply would come first.
    there.publish(inbox.subject(), 1).await.unwrap();
    there.publish("inbox.ann", 2).await.unwrap();
    assert_eq!(next(&mut inbox).await, 1);
    for subscription in &mut wildcards {
        assert_eq!(next(subscription).await, 2, "{subscription:?}");
    }

    there.publish(&similar, 3).await.unwrap();
    assert_eq!(next(&mut by_id).await, 3);
}

#[tokio::test]
async fn a_tap_and_a_plain_receiver_get_the_replies_to_an_inbox() {
    let (node, here, there) = open_twice().await;
    let tap = node.tap::<usize>("chat").await.unwrap();
    let plain = node.receiver::<usize>("chat").await.unwrap();

    let inbox = there.inbox().unwrap();
    here.publish(inbox.subject(), 1).await.unwrap();
    for mut receiver in [tap, plain] {
        assert_eq!(soon("the reply", receiver.recv()).await.unwrap(), Some(1));
    }
}

#[tokio::test]
async fn a_pattern_that_would_miss_in_silence_is_refused_with_one_that_matches() {
    let (_node, here, there) = open_twice().await;
    for (pattern, spelling, subject) in [
        ("sensor.+.heat", "sensor.*.heat", "sensor.7.heat"),
        ("+", "*", "sensor"),
        ("sensor/+/heat", "sensor.*.heat", "sensor.7.heat"),
        ("sensor/#", "sensor.>", "sensor.7.heat"),
        ("/sensor/+/#", "sensor.*.>", "sensor.7.heat"),
        ("order.placed ", "order.placed", "order.placed"),
        (" order.*", "order.*", "order.placed"),
        ("order.\u{a0}a/b", "order.a/b", "order.a/b"),
    ] {
        let Err(SubscribeError::Pattern { reason }) = here.subscribe(pattern) else {
            panic!("{pattern:?} is not refused");
        };
        assert!(reason.ends_with(&format!("expected {spelling:?}")), "{reason}");

        let mut subscription = here.subscribe(spelling).unwrap();
        there.publish(subject, 1).await.unwrap();
        assert_eq!(next(&mut subscription).await, 1);
    }

    // Nobody can tell what these mean, so the error names no pattern.
    for pattern in ["a. .b", "a/#/b"] {
        let reason = here.subscribe(pattern).unwrap_err().to_string();
        assert!(reason.contains("expected names between dots"), "{reason}");
    }
}

#[tokio::test]
async fn signs_and_spaces_within_a_part_are_literal() {
    let (_node, here, there) = open_twice().await;
    for subject in ["sms.+15550100", "language.c++", "irc.#rust", "file.a/b", "city.New York"] {
        let mut subscription = here.subscribe(subject).unwrap();
        there.publish(subject, 1).await.unwrap();
        assert_eq!(next(&mut subscription).await, 1);
    }
}

#[tokio::test]
async fn a_user_of_any_name_gets_only_the_messages_for_that_name() {
    let (_node, here, there) = open_twice().await;
    let inbox = here.inbox().unwrap();
    let id = inbox.subject().strip_prefix("inbox.").unwrap();
    let long = "ü".repeat(1000);
    let longer = format!("{long}!");
    let names = ["*", ">", "", "a", "a ", "a.b", "+", "#", "a/#", "\n", "~2A", id, &long, &longer];
    let subjects = names.map(|name| format!("inbox.{}", literal_part(name)));

    let mut everybody = here.subscribe("inbox.*").unwrap();
    let mut users = subjects.each_ref().map(|subject| here.subscribe(subject).unwrap());
    there.publish(inbox.subject(), usize::MAX).await.unwrap();
    for (number, subject) in subjects.iter().enumerate() {
        there.publish(subject, number).await.unwrap();
    }

    for (number, user) in users.iter_mut().enumerate() {
        assert_eq!(next(user).await, number, "{:?}", names[number]);
        assert_eq!(next(&mut everybody).await, number);
    }
}
