//! Finds out whether the outboxes of a test cluster have rows that can be relayed.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Cluster, drain::PAUSE};
use crate::Node;

/// How long a relay that is not connected is waited for. It may just have started, or its fault may be over.
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);

/// The relays of a cluster, from one moment on.
pub(super) struct Outboxes {
    /// Those that run a relay.
    nodes: Vec<Node>,
    /// How often their relays had moved rows at that moment.
    moves: u64,
}

impl Outboxes {
    pub(super) fn of(cluster: &Cluster) -> Self {
        let mut nodes = cluster.nodes();
        nodes.retain(|node| !node.relays().is_empty());
        Self { moves: moves(&nodes), nodes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Waits for a fresh round of each relay. Says what is going on if a row has moved, or if the time is up.
    pub(super) async fn confirm_quiet(&self, time_left: Duration) -> Result<(), String> {
        for node in &self.nodes {
            node.relays().request_round();
        }

        let began = Instant::now();
        loop {
            sleep(PAUSE).await;

            // A relay counts its moves before it answers, so they are read after the answers.
            let outstanding: Vec<_> =
                self.nodes.iter().flat_map(|node| node.relays().outstanding()).collect();
            if moves(&self.nodes) != self.moves {
                return Err("an outbox still has rows to relay".into());
            }
            if outstanding.is_empty() {
                return Ok(());
            }

            let waited = began.elapsed();
            match outstanding.into_iter().find_map(|relay| relay.working_on) {
                Some(outbox) if waited >= time_left => {
                    return Err(format!("a relay of the outbox {outbox} has not finished a pass"));
                }
                None if waited >= time_left.min(CONNECT_PATIENCE) => return Ok(()),
                _ => {}
            }
        }
    }
}

fn moves(nodes: &[Node]) -> u64 {
    nodes.iter().map(|node| node.relays().moves()).sum()
}
