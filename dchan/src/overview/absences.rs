//! Measures for how long founders have been down, so that an observer that starts later can tell a restart from an outage.

use std::collections::BTreeMap;

use dchan_core::{Node, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// For each founder that is not in the view, when this node first noticed that.
#[derive(Default)]
pub(super) struct Absences(Mutex<BTreeMap<NodeId, Instant>>);

impl Absences {
    /// Looks at the founders, and returns those that are down, each with its seconds.
    pub(super) async fn review(&self, node: &Node) -> Vec<(NodeId, f64)> {
        // An error means that the membership has no voters, or that the node has stopped.
        let mut down = node.founders().await.unwrap_or_default();
        down.retain(|founder| !founder.listed);

        let mut noticed = self.0.lock();
        noticed.retain(|id, _| down.iter().any(|founder| founder.id == *id));
        for founder in down {
            noticed.entry(founder.id).or_insert_with(Instant::now);
        }
        noticed.iter().map(|(id, since)| (*id, since.elapsed().as_secs_f64())).collect()
    }
}
