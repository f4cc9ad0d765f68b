//! Tags that a node changes while it runs.

use std::{collections::BTreeSet, time::Duration};

use crate::node::{
    tests::{jobs::soon, two},
    *,
};
use crate::{Change, NodeEntry, StaticMembership, TagError};

/// Waits until the view of `node` has these tags for the node `of`, and no others.
pub(super) async fn has_tags(node: &Node, of: NodeId, tags: &[(&str, &str)]) {
    let tags: OrdMap<String, String> = tags
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();
    let mut view = node.view();
    let has = |view: &Arc<View>| view.nodes.get(&of).is_some_and(|entry| entry.tags == tags);
    soon("the tags", view.wait_for(has)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn other_nodes_see_all_changes_of_a_call_or_none() {
    let (_network, a, b) = two().await;
    let (mut view, id) = (b.view(), a.id());
    let seen = tokio::spawn(async move {
        let mut seen = BTreeSet::new();
        while view.changed().await.is_ok() {
            let entry = view.borrow_and_update().nodes.get(&id).cloned();
            seen.extend(entry.map(|entry| entry.tags.into_iter().collect::<Vec<_>>()));
        }
        seen
    });
    let receiver = a.receiver::<u64>("n").await.unwrap();
    for round in ["1", "2"] {
        soon("the tags", a.set_tags([("role", "gpu"), ("round", round)])).await.unwrap();
        has_tags(&b, a.id(), &[("role", "gpu"), ("round", round)]).await;
    }
    assert_eq!((b.nodes_with("role", "gpu"), b.nodes_with("role", "cpu")), (vec![a.id()], vec![]));
    soon("fewer tags", a.remove_tags(["role", "unknown"])).await.unwrap();
    has_tags(&b, a.id(), &[("round", "2")]).await;
    assert_eq!(b.view().borrow().receivers_on(a.id()).count(), 1, "it has kept its receiver");
    drop(receiver);
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
    let seen = seen.await.unwrap();
    let tag = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    for round in ["1", "2"] {
        assert!(seen.contains(&vec![tag("role", "gpu"), tag("round", round)]), "{seen:?}");
    }
    let is_whole = |tags: &Vec<_>| tags.is_empty() || tags.iter().any(|(key, _)| key == "round");
    assert!(seen.iter().all(is_whole), "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn calls_at_the_same_time_undo_nothing() {
    let (_network, a, b) = two().await;
    let keys: Vec<_> = (0..50).map(|n| format!("key{n:02}")).collect();
    let set = keys.iter().map(|key| a.set_tags([(key.as_str(), "x")]));
    let set = soon("all tags", futures::future::join_all(set)).await;
    assert!(set.iter().all(Result::is_ok), "{set:?}");
    let tags: Vec<_> = keys.iter().map(|key| (key.as_str(), "x")).collect();
    has_tags(&b, a.id(), &tags).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_added_again_has_its_latest_tags() {
    let (network, list) = (crate::MemoryNetwork::new(1), StaticMembership::new());
    let a = super::node(&network, &list, "a:1").await;
    let b = super::node(&network, &list, "b:1").await;
    let first: NodeEntry = b.view().borrow().nodes[&a.id()].clone();
    a.set_tags([("role", "gpu")]).await.unwrap();
    list.change(&[Change::NodeGone { id: a.id(), incarnation: first.incarnation }]);
    assert!(!b.view().borrow().nodes.contains_key(&a.id()));
    list.change(&[Change::Node { id: a.id(), entry: first }]);
    has_tags(&b, a.id(), &[("role", "gpu")]).await;
}

#[tokio::test(start_paused = true)]
async fn tags_that_cannot_be_set_change_nothing() {
    let (_network, a, _b) = two().await;
    let long = "k".repeat(256);
    for key in ["", "dchan.version", "a=b", "a b", "a\n", &long] {
        let error = a.set_tags([("role", "gpu"), (key, "1")]).await.unwrap_err();
        assert!(matches!(&error, TagError::Key { key: named, .. } if named == key), "{error}");
        assert!(error.to_string().starts_with(&format!("the key of tag {key:?} ")), "{error}");
        assert_eq!(a.remove_tags([key]).await.unwrap_err(), error);
    }
    let error = a.set_tags([("role", "x".repeat(16 << 10))]).await.unwrap_err();
    assert_eq!(error, TagError::TooLarge { len: 4 + (16 << 10), max: 16 << 10 });
    // What was refused is not announced later either.
    tokio::time::sleep(Duration::from_secs(1)).await;
    a.set_tags([("zone", "a")]).await.unwrap();
    has_tags(&a, a.id(), &[("zone", "a")]).await;
    a.clone().shutdown().await.unwrap();
    assert_eq!(a.set_tags([("zone", "b")]).await, Err(TagError::NodeStopped));
}
