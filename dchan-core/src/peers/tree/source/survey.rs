//! Collects what a source must know of its lanes and their connections, without holding its own lock.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use crate::{
    NodeId,
    link::Outbox,
    peers::{OutLane, OutLaneState},
    tree::{Load, NodeLoad},
    wire::{Features, ReceiverKind},
};

/// The nodes that have receivers for the broadcasts.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) nodes: BTreeMap<NodeId, Surveyed>,
}

#[derive(Debug)]
pub(super) struct Surveyed {
    /// `None` unless the node supports streams, is heard, and has a connection that is not relayed.
    pub(super) outbox: Option<Arc<Outbox>>,
    pub(super) lanes: usize,
    /// All its receivers may miss broadcasts.
    pub(super) may_miss: bool,
    /// The lowest offset of the stream that a lane to the node has yet to send.
    pub(super) needs: u64,
}

impl Survey {
    pub(super) fn of(lanes: &[Weak<OutLane>]) -> Self {
        let mut nodes = BTreeMap::new();
        for lane in lanes.iter().filter_map(Weak::upgrade) {
            let Some((may_miss, needs)) = lane.read(survey_lane) else {
                continue;
            };
            let node = nodes.entry(lane.node).or_insert_with(|| {
                let peer = lane.peer().filter(|peer| peer.is_heard());
                let outbox = peer.and_then(|peer| peer.direct_outbox());
                let outbox = outbox.filter(|outbox| outbox.features().has(Features::TREE));
                Surveyed { outbox, lanes: 0, may_miss, needs }
            });
            node.lanes += 1;
            node.may_miss &= may_miss;
            node.needs = node.needs.min(needs);
        }
        Self { nodes }
    }

    /// The load of the nodes that could follow a stream, if `waiting` bytes of it have not reached them.
    pub(super) fn load(&self, waiting: u64) -> Load {
        let load = |node: &Surveyed| {
            let (queued, rate) = node.outbox.as_ref()?.load();
            Some(NodeLoad { lanes: node.lanes, queued, rate })
        };
        Load { waiting, nodes: self.nodes.values().filter_map(load).collect() }
    }
}

/// Whether a lane's receiver may miss broadcasts, and the offset that the lane needs next. `None` if it gets none.
fn survey_lane(out: &OutLaneState) -> Option<(bool, u64)> {
    let kind = out.lane.kind().filter(|kind| *kind != ReceiverKind::Worker)?;
    let may_miss = kind == ReceiverKind::MayMiss;
    // Such a receiver may never take another message, and the stream must not be kept for it.
    let is_stuck = may_miss && out.lane.is_overdrawn();
    let next = out.lane.first_in_stream().filter(|_| !is_stuck);
    (!out.lane.has_ended()).then_some((may_miss, next.unwrap_or(u64::MAX)))
}
