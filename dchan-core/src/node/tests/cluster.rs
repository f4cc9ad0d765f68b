//! Starts, kills and watches the nodes of this crate's tests, on a network in memory.

use std::{cell::Cell, sync::Arc, time::Duration};

use dchan_test_support::Wait;

use crate::{
    Change, Config, MemoryNetwork, Namespace, Node, NodeEntry, NodeOptions, StaticMembership,
};

thread_local! {
    static EXPECTS_VIOLATIONS: Cell<bool> = const { Cell::new(false) };
}

/// Three nodes that are not connected. Tests that need other nodes start them with [`two`] or [`node`].
pub(super) struct Cluster {
    pub(super) network: MemoryNetwork,
    pub(super) list: Arc<StaticMembership>,
    pub(super) a: Node,
    pub(super) b: Node,
    pub(super) c: Node,
}

impl Cluster {
    pub(super) async fn start() -> Self {
        Self::start_with([|_| {}; 3]).await
    }

    /// Starts each node with its own settings.
    pub(super) async fn start_with([a, b, c]: [fn(&mut Config); 3]) -> Self {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let a = node_with(&network, &list, "a:1", a).await;
        let b = node_with(&network, &list, "b:1", b).await;
        let c = node_with(&network, &list, "c:1", c).await;
        Self { network, list, a, b, c }
    }

    pub(super) fn nodes(&self) -> [&Node; 3] {
        [&self.a, &self.b, &self.c]
    }
}

/// Two nodes that are not connected.
pub(crate) async fn two() -> (MemoryNetwork, Node, Node) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (a, b) = (node(&network, &list, "a:1").await, node(&network, &list, "b:1").await);
    (network, a, b)
}

/// Starts a node at the address `name`.
pub(crate) async fn node(
    network: &MemoryNetwork,
    list: &Arc<StaticMembership>,
    name: &str,
) -> Node {
    node_with(network, list, name, |_| {}).await
}

/// Starts a node with other settings.
pub(crate) async fn node_with(
    network: &MemoryNetwork,
    list: &Arc<StaticMembership>,
    name: &str,
    set: impl FnOnce(&mut Config),
) -> Node {
    let mut options = NodeOptions::new(name.parse().unwrap());
    options.config.seed = 7;
    set(&mut options.config);
    let transport = network.transport(&options.listen);
    Node::start(options, transport, list.member()).await.unwrap()
}

/// Ends all tasks of a node without telling its peers.
pub(super) async fn kill(node: &Node) {
    node.inner().stop_writers();
    let shared = &node.inner().shared;
    shared.stopping.cancel();
    shared.tasks.close();
    shared.tasks.wait().await;
}

/// Removes a node from the membership view, as the end of its lease would. Returns its entry.
pub(super) fn remove(list: &Arc<StaticMembership>, node: &Node) -> NodeEntry {
    let entry = list.member().view().borrow().nodes[&node.id()].clone();
    list.change(&[Change::NodeGone { id: node.id(), incarnation: entry.incarnation }]);
    entry
}

/// Waits until the node's membership view has `count` receivers of the channel. They need not be reachable.
pub(crate) async fn listed(node: &Node, namespace: &Namespace, count: usize) {
    let wait = Wait::at_most(Duration::from_secs(3600)).every(Duration::from_millis(1));
    wait.until("the receivers are listed", || {
        node.metrics().namespaces[namespace].receivers >= count
    })
    .await;
}

/// Lets the test on this thread provoke violations of the protocol.
pub(crate) fn expect_violations() {
    EXPECTS_VIOLATIONS.set(true);
}

/// Fails each test of this crate in which a node sees a violation of the protocol, unless it
/// [expects](expect_violations) that.
impl Drop for Node {
    fn drop(&mut self) {
        if !std::thread::panicking() && !EXPECTS_VIOLATIONS.get() {
            let violations = self.violations()();
            assert!(
                violations.is_empty(),
                "a peer of {self:?} has violated the protocol: {violations:?}"
            );
        }
    }
}
