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
    wire::ReceiverKind,
};

/// The nodes that have receivers for the broadcasts.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) nodes: BTreeMap<NodeId, Surveyed>,
}

/// What the lanes to one node say together.
#[derive(Debug)]
pub(super) struct Surveyed {
    /// `None` unless the node supports streams, is heard, and has a connection that is not relayed.
    pub(super) outbox: Option<Arc<Outbox>>,
    /// The number of lanes to the node that get broadcasts.
    pub(super) lanes: usize,
    /// All its receivers may miss broadcasts.
    pub(super) may_miss: bool,
    /// The lowest offset of the stream that a lane to the node has yet to send, or `u64::MAX` if there is none.
    pub(super) needs: u64,
}

impl Survey {
    /// Reads the lanes, one after the other. The source must not be locked, as the lock of a lane comes first.
    pub(super) fn of(lanes: &[Weak<OutLane>]) -> Self {
        let mut nodes = BTreeMap::new();
        for lane in lanes.iter().filter_map(Weak::upgrade) {
            let Some((may_miss, needs)) = lane.read(survey_lane) else {
                continue;
            };

            let node = nodes.entry(lane.node).or_insert_with(|| Surveyed {
                outbox: outbox_for_stream(&lane),
                lanes: 0,
                may_miss,
                needs,
            });
            node.lanes += 1;
            node.may_miss &= may_miss;
            node.needs = node.needs.min(needs);
        }
        Self { nodes }
    }

    /// The load of the nodes that could follow a stream, if `waiting` bytes of it have not reached them.
    pub(super) fn load(&self, waiting: u64) -> Load {
        let mut nodes = Vec::new();
        for node in self.nodes.values() {
            if let Some(outbox) = &node.outbox {
                let load = outbox.load();
                nodes.push(NodeLoad { lanes: node.lanes, queued: load.queued, rate: load.rate });
            }
        }
        Load { waiting, nodes }
    }
}

/// The connection to the node of a lane, if that node could follow a stream in it.
fn outbox_for_stream(lane: &OutLane) -> Option<Arc<Outbox>> {
    let peer = lane.peer().filter(|peer| peer.is_heard())?;
    peer.direct_outbox()
}

/// Returns whether a lane's receiver may miss broadcasts, and the offset that the lane needs next. `None` if the lane
/// gets no broadcasts: its receiver has not answered yet or is a worker, or the lane has ended.
fn survey_lane(out: &OutLaneState) -> Option<(bool, u64)> {
    let kind = out.lane.kind()?;
    if kind == ReceiverKind::Worker || out.lane.has_ended() {
        return None;
    }

    // A receiver that may miss broadcasts and grants no credit may never take another message. The stream must not be
    // kept for it.
    let may_miss = kind == ReceiverKind::MayMiss;
    let is_stuck = may_miss && out.lane.is_overdrawn();
    let needs = match out.lane.first_in_stream() {
        Some(offset) if !is_stuck => offset,
        _ => u64::MAX,
    };
    Some((may_miss, needs))
}
