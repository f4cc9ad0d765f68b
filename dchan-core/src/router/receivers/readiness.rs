//! Waits until receivers are ready for messages.
//!
//! The membership view lists a receiver before a lane to it is usable: its node must be dialled, and the receiver must
//! respond. A sender that started earlier would send a whole burst to the first receiver that responded.

use crate::router::{Route, Router};

impl Router {
    /// Waits until at least `count` receivers have answered this node. They may lack credit. Goes on waiting if the
    /// router is closed.
    pub(crate) async fn wait_for_receivers(&self, count: usize) {
        let are_enough =
            || self.routes.load().iter().filter(|route| route.is_answered()).count() >= count;
        self.changes.wait_until(are_enough).await;
    }

    /// Waits until there are lanes to at least `listed` receivers, and each has answered or its node could not be
    /// reached. Use a timeout: if receivers leave the membership view, there may never be so many.
    pub(crate) async fn wait_for_listed(&self, listed: usize) {
        let is_done = |route: &Route| route.is_answered() || route.is_unreachable();
        let are_done = || {
            let routes = self.routes.load();
            routes.len() >= listed && routes.iter().all(is_done)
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

    /// Whether a dial of the receiver's node has failed, and there was no connection since.
    fn is_unreachable(&self) -> bool {
        matches!(self, Self::Remote(lane) if lane.is_unreachable())
    }
}
