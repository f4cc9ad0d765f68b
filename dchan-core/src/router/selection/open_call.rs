//! Counts the unanswered calls of each lane, so that clients can choose the less busy server.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::{lane::Target, router::Route};

/// A request that is in a lane. Its call counts as open there until this value is dropped.
pub(crate) struct OpenCall {
    pub(crate) target: Target,
    route: Route,
}

impl OpenCall {
    /// Counts one more unanswered call in the lane, until the returned value is dropped.
    pub(in crate::router) fn begin(route: &Route, target: Target) -> Self {
        route.calls().fetch_add(1, Ordering::Relaxed);
        Self { target, route: route.clone() }
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.route.calls().fetch_sub(1, Ordering::Relaxed);
    }
}

impl Route {
    /// How many calls in this lane are not answered.
    pub(super) fn open_calls(&self) -> usize {
        self.calls().load(Ordering::Relaxed)
    }

    fn calls(&self) -> &AtomicUsize {
        match self {
            Self::Remote(lane) => &lane.open_calls,
            Self::Local(lane) => &lane.open_calls,
        }
    }
}
