//! Waits until receivers are ready for messages.
//!
//! The membership view lists a receiver before a lane to it is usable: its node must be dialled, and the receiver must
//! respond. A sender that started earlier would send a whole burst to the first receiver that responded.

use crate::router::{Route, Router};

impl Router {
    /// Waits until at least `count` receivers have answered this node. They may lack credit. Goes on waiting if the
    /// router is closed.
    pub(crate) async fn wait_for_receivers(&self, count: usize) {
        let are_enough = || {
            let routes = self.routes.load();
            routes.iter().filter(|route| route.is_answered_or_ask()).count() >= count
        };
        self.changes.wait_until(are_enough).await;
    }

    /// Waits until there are lanes to at least `listed` receivers, and each has answered or its node could not be
    /// reached. Use a timeout: if receivers leave the membership view, there may never be so many.
    pub(crate) async fn wait_for_listed(&self, listed: usize) {
        let is_open = |route: &&Route| !route.is_answered_or_ask() && !route.is_unreachable();
        let are_done = || {
            let routes = self.routes.load();
            // Counted, so that all receivers are asked at once.
            routes.iter().filter(is_open).count() == 0 && routes.len() >= listed
        };
        self.changes.wait_until(are_done).await;
    }
}

impl Route {
    /// Whether the receiver has answered in the current connection, and its node is not silent.
    pub(in crate::router) fn is_answered(&self) -> bool {
        match self {
            Self::Remote(lane) => lane.read(|out| out.is_answered()),
            Self::Local(lane) => lane.is_open(),
        }
    }

    /// As [`is_answered`](Self::is_answered), and requests an answer. An idle lane does not attach itself to a new
    /// connection, so its receiver would never answer in that one.
    fn is_answered_or_ask(&self) -> bool {
        if let Self::Remote(lane) = self
            && !lane.read(|out| out.lane.is_attached())
        {
            lane.update(|out| out.lane.request_credit());
        }
        self.is_answered()
    }

    /// Whether a dial of the receiver's node has failed, and there was no connection since.
    fn is_unreachable(&self) -> bool {
        matches!(self, Self::Remote(lane) if lane.is_unreachable())
    }
}
