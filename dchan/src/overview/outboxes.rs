//! Merges what the relays of each outbox report.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::parts::Parts;

/// A table in PostgreSQL whose rows are relayed as jobs and events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct OutboxRow {
    /// The table, as `host:port/database/table`.
    pub name: String,
    /// The addresses of the nodes that run a relay.
    pub relays: Vec<String>,
    /// The addresses of those that cannot relay, each with the reason.
    pub faults: BTreeMap<String, String>,
    /// The number of rows that these relays have turned into jobs or events.
    pub relayed: u64,
    /// The number of rows that have added nothing, because their id or their unique key was taken.
    pub duplicates: u64,
    /// The age of the oldest row without an error, or 0.
    pub oldest: f64,
    /// The number of rows that have an error, up to 100,000.
    pub failed: u64,
    /// The error of one of those rows.
    pub failure: Option<String>,
    /// Some of the queues and topics whose rows must wait, as `queue NAME` or `topic NAME`, each with the reason.
    pub held: BTreeMap<String, String>,
}

/// Returns the outboxes, sorted by name.
pub(super) fn rows(parts: &Parts<'_>) -> Vec<OutboxRow> {
    let mut relays: Vec<_> = (parts.nodes.iter())
        .flat_map(|(node, report)| report.outboxes.iter().map(move |relay| (*node, relay)))
        .collect();
    relays.sort_by_key(|(node, relay)| (relay.fault.is_some(), *node));

    let mut rows: BTreeMap<&str, OutboxRow> = BTreeMap::new();
    for (node, relay) in relays {
        let row = rows.entry(&relay.name).or_default();
        row.name.clone_from(&relay.name);
        row.relays.push(node.into());
        row.relayed = row.relayed.saturating_add(relay.relayed);
        row.duplicates = row.duplicates.saturating_add(relay.duplicates);

        // What a relay with a fault knows of the table may be old. It comes last, and counts only if no other one works.
        if let Some(fault) = &relay.fault {
            row.faults.insert(node.into(), fault.clone());
            if row.faults.len() < row.relays.len() {
                continue;
            }
        }

        row.oldest = row.oldest.max(relay.oldest.as_secs_f64());
        row.held.extend(relay.held.clone());
        if relay.failed > row.failed {
            row.failed = relay.failed;
            row.failure.clone_from(&relay.failure);
        }
    }
    rows.into_values().collect()
}
