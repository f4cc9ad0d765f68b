//! The data directories of 0.1, which have only the membership. Each founder is the same node as before, in the same
//! cluster, and knows the same list.

use std::{fs, path::Path};

use dchan::{MemoryNetwork, Node};
use dchan_test_support::{PATIENCE, soon};
use futures::future::join_all;

use crate::support::{builder, copy_of};

#[tokio::test]
async fn a_founder_of_one_goes_on() {
    let dir = copy_of("0.1.0/alone");
    let node = start(&MemoryNetwork::new(1), "alone:7001", &[], dir.path()).await;
    assert_is_known(&node, dir.path());

    // A guest with a receiver has stopped without a goodbye.
    let view = node.view().borrow().clone();
    let guests = view.receivers.keys().filter(|(name, _)| name.as_str() == "guests");
    assert_eq!(guests.count(), 1, "{view:?}");
    let mut tags = view.nodes.values().filter_map(|node| node.tags.get("at"));
    assert!(tags.any(|at| at == "guest:7001"), "{view:?}");

    assert_delivers(&node, &node).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn three_founders_go_on() {
    let addrs = ["one:7001", "two:7001", "three:7001"];
    let dirs = ["0.1.0/one", "0.1.0/two", "0.1.0/three"].map(copy_of);
    let network = MemoryNetwork::new(1);
    let starts = (0..3).map(|at| start(&network, addrs[at], &addrs, dirs[at].path()));
    let nodes = join_all(starts).await;

    for (node, dir) in nodes.iter().zip(&dirs) {
        assert_is_known(node, dir.path());
    }
    assert_delivers(&nodes[0], &nodes[2]).await;
}

/// Starts a founder that keeps absent nodes on the list for the whole test, and soon compacts its log.
async fn start(network: &MemoryNetwork, addr: &str, founders: &[&str], dir: &Path) -> Node {
    let node = builder(network, addr, founders, dir).raft(|raft| {
        raft.times.removal_after = PATIENCE;
        raft.limits.log_entries = 20;
        raft.limits.kept_entries = 5;
    });
    soon("the start", node.start()).await.unwrap()
}

/// The file `known` has the ids of the node and its cluster, and a version of the list that the node had.
fn assert_is_known(node: &Node, dir: &Path) {
    let known = fs::read_to_string(dir.join("known")).unwrap();
    let known: Vec<_> = known.split_whitespace().collect();
    let view = node.view().borrow().clone();

    assert_eq!(node.id().to_string(), known[0]);
    assert_eq!(view.cluster.unwrap().to_string(), known[1]);
    assert!(view.version.0 >= known[2].parse().unwrap(), "{view:?}");
}

async fn assert_delivers(from: &Node, to: &Node) {
    let mut orders = to.receiver::<u64>("orders").await.unwrap();
    from.sender("orders").await.unwrap().send(7_u64).await.unwrap();
    assert_eq!(soon("the message", orders.recv()).await, Ok(Some(7)));
}
