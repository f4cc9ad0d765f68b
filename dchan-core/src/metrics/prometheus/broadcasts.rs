//! The metrics of broadcasts that pass through other nodes.

use super::text::{Labelled, Text, counter, gauge};
use crate::BroadcastMetrics;

impl Text {
    /// Writes what this node does as a relay of broadcasts, and as their sender.
    pub(super) fn broadcasts(&mut self, metrics: &BroadcastMetrics) {
        let family = counter(
            "dchan_broadcast_relayed_bytes_total",
            "Bytes of other nodes' broadcasts that this node has relayed.",
        );
        self.single(family, metrics.relayed_bytes);

        let family = gauge(
            "dchan_broadcast_held_bytes",
            "Memory for other nodes' broadcasts, held for receivers here and for relaying.",
        );
        self.single(family, metrics.held_bytes);

        let family = counter(
            "dchan_broadcast_referred_bytes_total",
            "Bytes of broadcasts that were not sent, because the receiving node had them.",
        );
        self.single(family, metrics.referred_bytes);

        let family = gauge(
            "dchan_broadcast_trees",
            "Channels whose broadcasts this node is sending through a tree.",
        );
        self.single(family, metrics.trees);

        let family = counter(
            "dchan_broadcast_moves_total",
            "Times that a node in one of this node's trees got another parent.",
        );
        self.single(family, metrics.moves);

        let family = counter(
            "dchan_broadcast_evictions_total",
            "Times that a node fell back to direct copies of broadcasts.",
        );
        self.counts(family, &[Labelled::bare(metrics)], "reason", |metrics| &metrics.evictions);
    }
}
