//! Gives each server of a node a lane for its answers, so that services do not hold up each other
//! (rule `call-answer-lanes`).
//!
//! The lanes from this node to a calling process are numbered. Lane 0 is the *common* lane. It carries notifications
//! and the answers of node services. A lane is opened by its first message.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::config::SizeLimit;

/// The most lanes in which a node sends to one receiver for answers, including the common one. Receivers rely on this
/// number, so it is a part of the protocol.
pub(super) const LANES_OF_NODE: usize = 16;

/// One of the lanes from this node to the receivers for answers of any process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AnswerLane {
    /// Selects the receiver.
    pub(super) limit: SizeLimit,
    number: usize,
}

impl AnswerLane {
    /// The common lane to the ordinary receiver for answers.
    pub(super) const COMMON: Self = Self::common(SizeLimit::Configured);

    /// Returns the common lane to the receiver for answers with this limit.
    pub(super) const fn common(limit: SizeLimit) -> Self {
        Self { limit, number: 0 }
    }
}

/// Counts how many servers of the application use each lane.
#[derive(Default)]
pub(super) struct AnswerLanes {
    servers: Mutex<[usize; LANES_OF_NODE]>,
}

impl AnswerLanes {
    /// Gives a new server the lane that the fewest others use. That is never the common one.
    pub(super) fn lease(self: &Arc<Self>) -> LaneLease {
        let mut servers = self.servers.lock();
        let number = (1..LANES_OF_NODE).min_by_key(|number| servers[*number]).unwrap_or(1);
        servers[number] += 1;

        LaneLease { lanes: self.clone(), lane: AnswerLane { number, ..AnswerLane::COMMON } }
    }
}

/// Counts a server as using a lane, until it is dropped.
pub(super) struct LaneLease {
    lanes: Arc<AnswerLanes>,
    pub(super) lane: AnswerLane,
}

impl Drop for LaneLease {
    fn drop(&mut self) {
        self.lanes.servers.lock()[self.lane.number] -= 1;
    }
}
