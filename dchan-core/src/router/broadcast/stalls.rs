//! Tracks the slow receivers that block broadcasts, for the cluster overview (`dchan top`).

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::{
    ReceiverId,
    lane::Target,
    router::{Route, Router},
};

/// The receivers that are blocking the current broadcast. It is empty once that broadcast has been sent.
#[derive(Default)]
pub(super) struct Stalls(BTreeMap<ReceiverId, Stall>);

/// A receiver that has made no progress since a broadcast first waited for it.
#[derive(Clone, Copy)]
struct Stall {
    since: Instant,
    progress: Progress,
}

/// How many messages of a lane are settled. `None` before its receiver has answered.
type Progress = Option<u64>;

impl Stalls {
    /// Records the lanes for which a broadcast waits now.
    pub(super) fn update<'a>(&mut self, blocking: impl Iterator<Item = &'a Route>) {
        let before = std::mem::take(&mut self.0);
        self.0.extend(blocking.filter_map(|route| {
            let progress = progress_if_busy(route)?;
            let known = before.get(&route.receiver()).filter(|known| known.progress == progress);
            let since = known.map_or_else(Instant::now, |known| known.since);
            Some((route.receiver(), Stall { since, progress }))
        }));
    }
}

impl Router {
    /// The receivers that hold up broadcasts, and for how long each has taken nothing meanwhile.
    pub(crate) fn stalls(&self) -> Vec<(Target, Duration)> {
        let state = self.state.lock();
        let lasting = |(receiver, stall): (&ReceiverId, &Stall)| {
            let route = state.lanes.get(receiver).filter(|route| route.is_open())?;
            let lasts = progress_if_busy(route) == Some(stall.progress);
            lasts.then(|| (self.target(route), stall.since.elapsed()))
        };
        state.broadcasts.stalls.0.iter().filter_map(lasting).collect()
    }
}

/// The progress of a lane. `None` if its receiver has taken everything: the lane lacks memory or room in its connection.
fn progress_if_busy(route: &Route) -> Option<Progress> {
    if !route.has_answered() {
        return Some(None);
    }
    let (settled, open) = route.settled();
    (open > 0).then_some(Some(settled))
}
