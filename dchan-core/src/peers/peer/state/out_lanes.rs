//! The table of the lanes on which this node sends to a peer.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    Boot, Frame, LaneId, Namespace, ReceiverId,
    peers::OutLane,
    wire::{Attach, LaneFrame},
};

/// The lanes to the receivers of a peer, and those that this node has given up, until the peer confirms their end.
#[derive(Default)]
pub(in crate::peers) struct OutLanes {
    open: BTreeMap<LaneId, Arc<OutLane>>,
    /// The end of these lanes is sent again in each connection, as one may break before the frames arrive
    /// (rule `lane-confirm-end`).
    given_up: BTreeMap<LaneId, GivenUpLane>,
}

/// What this node needs to tell the peer that it has given up a lane.
#[derive(Clone)]
pub(in crate::peers) struct GivenUpLane {
    id: LaneId,
    namespace: Namespace,
    receiver: ReceiverId,
}

impl OutLanes {
    pub(super) fn insert(&mut self, lane: Arc<OutLane>) {
        self.open.insert(lane.id, lane);
    }

    pub(in crate::peers) fn get(&self, id: LaneId) -> Option<&Arc<OutLane>> {
        self.open.get(&id)
    }

    pub(super) fn remove(&mut self, id: LaneId) -> Option<Arc<OutLane>> {
        self.open.remove(&id)
    }

    /// The number of open lanes.
    pub(in crate::peers) fn len(&self) -> usize {
        self.open.len()
    }

    /// Whether no lane is open. Lanes that were given up do not count.
    pub(in crate::peers) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// The open lanes. They are copied, because their events must be called without the lock of the peer's state.
    pub(in crate::peers) fn all(&self) -> Vec<Arc<OutLane>> {
        self.open.values().cloned().collect()
    }

    /// The receivers of the open lanes.
    pub(in crate::peers) fn receivers(&self) -> impl Iterator<Item = ReceiverId> {
        self.open.values().map(|lane| lane.receiver)
    }

    /// The open lanes to receivers in `process`. The others lead to an earlier or a later process of the peer.
    pub(in crate::peers) fn to_process(&self, process: Option<Boot>) -> Vec<Arc<OutLane>> {
        let lanes = self.open.values().filter(|lane| Some(lane.receiver.boot) == process);
        lanes.cloned().collect()
    }

    /// Keeps the end of a lane until the peer [confirms](Self::confirm_given_up) it.
    pub(super) fn add_given_up(&mut self, lane: GivenUpLane) {
        self.given_up.insert(lane.id, lane);
    }

    /// Forgets a lane that was given up, as the peer has answered that the lane is closed or unknown.
    pub(super) fn confirm_given_up(&mut self, id: LaneId) {
        self.given_up.remove(&id);
    }

    /// Forgets the lanes that were given up, except those to `process`. No other process knows its lanes.
    pub(super) fn retain_given_up(&mut self, process: Option<Boot>) {
        self.given_up.retain(|_, lane| Some(lane.receiver.boot) == process);
    }

    /// The lanes that were given up, and whose end the peer has not confirmed.
    pub(in crate::peers) fn given_up(&self) -> impl ExactSizeIterator<Item = &GivenUpLane> {
        self.given_up.values()
    }
}

impl GivenUpLane {
    pub(in crate::peers) fn new(id: LaneId, namespace: Namespace, receiver: ReceiverId) -> Self {
        Self { id, namespace, receiver }
    }

    /// The frames that end the lane, and tell its receiver that messages may be lost.
    pub(in crate::peers) fn into_frames(self) -> impl Iterator<Item = Frame> {
        let Self { id, namespace, receiver } = self;
        let attach =
            Attach { namespace, receiver, fresh: false, settled: Attach::GIVEN_UP, wanting: false };
        [LaneFrame::Attach(attach), LaneFrame::Fin]
            .into_iter()
            .filter_map(move |frame| Some(Frame::new(id, frame.encode_plain()?)))
    }
}
