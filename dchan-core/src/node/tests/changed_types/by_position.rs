//! A field is replaced by another one of its kind, which cannot be told from a renamed one.

use super::*;
use crate::{
    Namespace, StoredMessage,
    node::tests::{node_with, unreadable_log::Capture},
};

pub(super) const WARNING: &str = "sender and receiver have other names in their types";

#[derive(Serialize)]
#[serde(rename = "User")]
struct Subscriber {
    id: u32,
    newsletter: bool,
}

#[derive(Debug, PartialEq, Deserialize)]
struct User {
    id: u32,
    #[serde(default)]
    is_admin: bool,
}

const SUBSCRIBER: Subscriber = Subscriber { id: 1, newsletter: true };

/// A sender's node, and a receiver's with the default setting and one that matches by name only.
pub(super) async fn three() -> (MemoryNetwork, [Node; 3]) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (a, b) = (node(&network, &list, "a:1").await, node(&network, &list, "b:1").await);
    let strict = node_with(&network, &list, "c:1", |config| config.strict_field_names = true).await;
    (network, [a, b, strict])
}

async fn received(from: &Node, to: &Node, name: &str) -> Option<User> {
    let mut receiver = to.receiver::<User>(name).await.unwrap();
    let sender = from.sender(name).await.unwrap();
    let mut last = None;
    for _ in 0..3 {
        soon("send", sender.send(SUBSCRIBER)).await.unwrap();
        last = soon("recv", receiver.recv()).await.ok().flatten();
    }
    last
}

#[tokio::test(start_paused = true)]
async fn each_channel_has_its_warning_and_its_entry() {
    let (capture, _guard) = Capture::start();
    let (_network, [a, b, _]) = three().await;
    let why = "`User` has the fields (id, is_admin) here, and `User` (id, newsletter) there";
    for at in 0..30 {
        let (name, from) = (format!("users {at:02}"), if at % 2 == 0 { &a } else { &b });
        assert_eq!(received(from, &b, &name).await, Some(User { id: 1, is_admin: true }));
        assert_eq!(capture.lines(&name, WARNING, ["why"]), [[why]], "{name}");
        let found = b.positional_matches().remove(at);
        assert_eq!(found.channel.unwrap().as_str(), name);
        assert_eq!((&*found.description, found.from, found.messages), (why, from.id(), 3));
    }
}

#[tokio::test(start_paused = true)]
async fn the_setting_matches_by_name_only() {
    let (_network, [a, b, strict]) = three().await;
    let (queue, stored) =
        (Namespace::new("queue").unwrap(), StoredMessage::new(&SUBSCRIBER).unwrap());
    assert!(b.read_stored::<User>(&queue, &stored).unwrap().is_admin);
    assert_eq!(b.positional_matches()[0].channel.as_ref(), Some(&queue));

    let user = || User { id: 1, is_admin: false };
    assert_eq!(received(&a, &strict, "far").await, Some(user()));
    assert_eq!(received(&strict, &strict, "near").await, Some(user()));
    assert_eq!(strict.read_stored(&queue, &stored), Ok(user()));
    assert_eq!(strict.positional_matches(), []);
}

/// They send traces, by which only postcard can read a message.
#[tokio::test(start_paused = true)]
async fn messages_of_the_second_release_are_reported_or_refused() {
    let (_network, [old, b, strict]) = three().await;
    let second = Features::WORK | Features::CALL_BACK | Features::TYPES;
    for node in [&b, &strict] {
        node.inner().shared.features.set(second).expect("it has spoken to nobody yet");
    }
    assert_eq!(received(&old, &b, "users").await, Some(User { id: 1, is_admin: true }));
    assert_eq!(b.positional_matches()[0].messages, 3);
    assert_eq!(received(&old, &strict, "strict users").await, None);

    let _server = old.serve("user", |(): ()| async { SUBSCRIBER }).await.unwrap();
    for (node, fits) in [(&b, true), (&strict, false)] {
        let client: Client<(), User> = node.client("user").await.unwrap();
        for _ in 0..2 {
            assert_eq!(soon("a call", client.call(())).await.is_ok(), fits);
        }
    }
    assert_eq!(b.positional_matches().len(), 2);
}
