//! Data directories that the first release (commit d53dd5f) wrote, in `tests/compat/directories`, open as if it had gone
//! on: each node is the same node, in the same cluster, and knows the same list.
//!
//! `cargo test -p dchan-compat --test directories -- --ignored` wrote them there, at that commit. The nodes are on a
//! network within the process, so that their addresses are free wherever this runs.

#![allow(clippy::unwrap_used)]

use std::{fs, path::Path, time::Duration};

use dchan::{MemoryNetwork, Node, View};
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(60);
const THREE: [&str; 3] = ["one:7001", "two:7001", "three:7001"];

/// A founder that stays on the list for a while when it is gone, and makes a snapshot soon.
async fn start(network: &MemoryNetwork, at: &str, founders: &[&str], dir: &Path) -> Node {
    let transport = network.transport(&at.parse().unwrap());
    let node = Node::builder(at).cluster("kept").tag("at", at).transport(transport);
    let node = node.peers(founders).data_dir(dir).raft(|raft| {
        raft.times.removal_after = PATIENCE;
        (raft.limits.log_entries, raft.limits.kept_entries) = (20, 5);
    });
    timeout(PATIENCE, node.start()).await.expect("the cluster comes together").unwrap()
}

async fn until(what: &str, is: impl Fn() -> bool) {
    let waits = async {
        while !is() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, waits).await.unwrap_or_else(|_| panic!("waited in vain until {what}"));
}

/// Receivers come and go, until the log was compacted.
async fn come_and_go(node: &Node) {
    for name in ["orders", "prices"].iter().cycle().take(30) {
        node.receiver::<u64>(name).await.unwrap().hand_back().await;
    }
}

/// What a directory is known by: the node, its cluster, and the last version of the list that was certainly there.
fn known(node: &Node) -> String {
    let view = node.view().borrow().clone();
    format!("{} {} {}\n", node.id(), view.cluster.unwrap(), view.version.0)
}

/// Copies a directory and what it is known by: opening it changes it.
fn copy(name: &str, to: &Path) -> [String; 3] {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("directories/0.1.0").join(name);
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
    let known = fs::read_to_string(to.join("known")).unwrap();
    let mut known = known.split_whitespace().map(str::to_owned);
    std::array::from_fn(|_| known.next().unwrap())
}

fn assert_same(node: &Node, [id, cluster, version]: &[String; 3]) {
    let view = node.view().borrow().clone();
    assert_eq!(
        (node.id().to_string(), view.cluster.unwrap().to_string()),
        (id.clone(), cluster.clone())
    );
    assert!(view.version.0 >= version.parse().unwrap(), "{} after {version}", view.version.0);
}

/// The receivers of that name, of nodes that have not come back.
fn left_behind(view: &View, name: &str) -> usize {
    view.receivers.iter().filter(|((namespace, _), _)| namespace.as_str() == name).count()
}

#[tokio::test]
async fn a_founder_of_one_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let before = copy("alone", dir.path());
    let network = MemoryNetwork::new(1);
    let node = start(&network, "alone:7001", &[], dir.path()).await;
    assert_same(&node, &before);
    // A guest that was there has not said goodbye.
    let view = node.view().borrow().clone();
    assert_eq!(left_behind(&view, "guests"), 1, "{view:?}");
    assert!(
        view.nodes.values().any(|entry| entry.tags.get("at").is_some_and(|at| at == "guest:7001"))
    );
    let mut orders = node.receiver::<u64>("orders").await.unwrap();
    node.sender("orders").await.unwrap().send(7u64).await.unwrap();
    assert_eq!(orders.recv().await, Ok(Some(7)));
    drop(orders);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn three_founders_go_on() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let network = MemoryNetwork::new(1);
    let before = THREE.map(|at| at.split(':').next().unwrap());
    let before: Vec<_> =
        before.iter().zip(&dirs).map(|(name, dir)| copy(name, dir.path())).collect();
    let nodes = THREE.iter().zip(&dirs).map(|(at, dir)| start(&network, at, &THREE, dir.path()));
    let nodes = futures::future::join_all(nodes).await;
    for (node, before) in nodes.iter().zip(&before) {
        assert_same(node, before);
    }
    let mut orders = nodes[2].receiver::<u64>("orders").await.unwrap();
    nodes[0].sender("orders").await.unwrap().send(7u64).await.unwrap();
    assert_eq!(orders.recv().await, Ok(Some(7)));
    // A shutdown of all would wait for a majority.
    drop((orders, nodes));
}

#[tokio::test]
#[ignore = "writes the directories: only the first release may"]
async fn write_the_directories() {
    let to = Path::new(env!("CARGO_MANIFEST_DIR")).join("directories/0.1.0");
    let network = MemoryNetwork::new(1);
    let note =
        |node: &Node, name: &str| fs::write(to.join(name).join("known"), known(node)).unwrap();
    let node = start(&network, "alone:7001", &[], &to.join("alone")).await;
    let transport = network.transport(&"guest:7001".parse().unwrap());
    let guest = Node::builder("guest:7001").cluster("kept").tag("at", "guest:7001");
    let guest = guest.transport(transport).peers(["alone:7001"]).join().start().await.unwrap();
    let guests = guest.receiver::<u64>("guests").await.unwrap();
    come_and_go(&node).await;
    until("it is compacted", || to.join("alone/snapshot").exists()).await;
    note(&node, "alone");
    // Both stop abruptly: the list keeps them.
    drop((guests, guest, node));
    let nodes = THREE.map(|at| (at, at.split(':').next().unwrap()));
    let all = nodes.map(|(at, name)| (to.join(name), at));
    let all = all.iter().map(|(dir, at)| start(&network, at, &THREE, dir));
    let all = futures::future::join_all(all).await;
    come_and_go(&all[1]).await;
    let version = all[1].view().borrow().version;
    for (node, (_, name)) in all.iter().zip(nodes) {
        until("it knows the list", || node.view().borrow().version >= version).await;
        until("it is compacted", || to.join(name).join("snapshot").exists()).await;
        note(node, name);
    }
}
