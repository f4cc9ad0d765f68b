//! Fails a test in which a node has violated the protocol.

use std::{collections::BTreeMap, fmt};

use dchan_core::{Node, NodeId};
use parking_lot::Mutex;

type Counts = Box<dyn Fn() -> BTreeMap<&'static str, u64> + Send + Sync>;

/// The violations that the nodes of a test have seen, also those nodes that are gone. `None` while they are not checked:
/// tests that measure leaks must not find a counter for each node.
#[derive(Default)]
pub(super) struct Violations(Mutex<Option<Vec<(NodeId, Counts)>>>);

impl Violations {
    /// Watches the nodes that start from now on.
    pub(super) fn begin(&self) {
        *self.0.lock() = Some(Vec::new());
    }

    /// Allows all violations, before and after this call.
    pub(super) fn expect(&self) {
        *self.0.lock() = None;
    }

    pub(super) fn watch(&self, node: &Node) {
        if let Some(nodes) = &mut *self.0.lock() {
            nodes.push((node.id(), node.violations()));
        }
    }

    /// Panics if a node has seen a violation.
    pub(super) fn check(&self) {
        for (node, counts) in self.0.lock().iter().flatten() {
            let counts = counts();
            assert!(
                counts.is_empty(),
                "a peer of node {node} has violated the protocol: {counts:?}"
            );
        }
    }
}

impl fmt::Debug for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Violations").finish_non_exhaustive()
    }
}
