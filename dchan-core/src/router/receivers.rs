//! Follows the membership view, and maintains a lane to each of the namespace's receivers.
//!
//! The view lists a receiver before a lane to it is usable: its node must be dialled, and the receiver must respond. A
//! sender can wait for that, or it would send a whole burst to the first receiver that responded.
//!
//! A receiver has *answered* once it has responded to the opening of its lane. A lane that is *stopped* accepts no more
//! messages, and is *draining* until its sent messages are settled.

mod routes;

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use tokio::time::sleep;
use tracing::debug;

pub(super) use self::routes::Routes;
use super::{LocalLane, Route, Router, State, dispatch::Dispatch};
use crate::{
    Boot, NodeId, Pick, ReceiverId, View,
    peers::{OutLane, OutLaneState, Shared, StreamPart},
};

/// The minimum interval between two checks of the round-trip times. Heartbeats measure them about as often.
const REORDER_INTERVAL: Duration = Duration::from_millis(250);

/// The lanes that a router had at some moment. They may have ended since.
pub(crate) struct LaneSnapshot(Arc<[Route]>);

impl LaneSnapshot {
    /// The receivers that have answered by now, and so know of the router's senders.
    pub(crate) fn into_answered(self) -> BTreeSet<ReceiverId> {
        let answered = self.0.iter().filter(|route| route.has_ever_answered());
        answered.map(Route::receiver).collect()
    }
}

impl Router {
    /// Opens lanes to the receivers that were added to the view, and stops the lanes to those that were removed.
    /// Ignores added receivers that the senders do not choose from.
    pub(crate) fn update(
        &self,
        view: &View,
        added: &[(ReceiverId, NodeId)],
        removed: &[ReceiverId],
    ) {
        // The count comes first. Otherwise a sender that fills a new lane at once would be told that there is no
        // receiver.
        self.listed_receivers.store(self.chosen(view).count(), Ordering::Relaxed);
        self.mark_unlisted(removed);

        self.change(|dispatch| {
            for &(receiver, node) in added {
                if self.choice.includes(view, node) {
                    self.add_lane(dispatch, view, (receiver, node), None);
                }
            }
            for &receiver in removed {
                dispatch.stop_lane(receiver);
            }
        });
    }

    /// Marks the lanes to these receivers, so that each tells its receiver why it ends: the receiver has left the view.
    /// Does nothing if the router is closed, because its senders have no more messages anyway.
    fn mark_unlisted(&self, removed: &[ReceiverId]) {
        if self.is_closed() {
            return;
        }

        let state = self.state.lock();
        for receiver in removed {
            match state.lanes.get(receiver) {
                Some(Route::Remote(lane)) => lane.update(|out| out.is_unlisted = true),
                Some(Route::Local(lane)) => lane.mark_unlisted(),
                None => {}
            }
        }
    }

    /// The receivers in the view that the senders choose from, and their nodes.
    pub(crate) fn chosen(&self, view: &View) -> impl Iterator<Item = (ReceiverId, NodeId)> {
        let all = view.receivers_of(&self.namespace);
        all.filter(|(_, node)| self.choice.includes(view, *node))
    }

    /// Opens or ends the lanes to receivers on a node whose tags have changed, if the senders choose by tags.
    pub(crate) fn on_tags_changed(&self, view: &View, node: NodeId) {
        let receivers: Vec<_> = view
            .receivers_on(node)
            .filter(|(namespace, _)| *namespace == self.namespace)
            .map(|(_, receiver)| (*receiver, node))
            .collect();

        if self.choice.includes(view, node) {
            self.update(view, &receivers, &[]);
        } else {
            let removed: Vec<_> = receivers.iter().map(|(receiver, _)| *receiver).collect();
            self.update(view, &[], &removed);
        }
    }

    /// Opens the lane to the receiver of a private channel, which is not in the membership view and the only one of
    /// this router. If that lane ends, the receiver counts as gone (protocol rule 37).
    pub(crate) fn connect(&self, receiver: ReceiverId, node: NodeId) {
        let is_first_call = self.only_receiver.set((receiver, node)).is_ok();
        if !is_first_call {
            return;
        }

        self.open_lane(receiver, None, |_| Some(node));
        // No change of the view will end this lane if its receiver is gone already. So it is given up if it gets no
        // connection within `times.lane`.
        if let Some(Route::Remote(lane)) = self.routes.load().first() {
            lane.give_up_without_connection();
        }
    }

    /// The only receiver, if the router was [connected](Self::connect) to one.
    pub(crate) fn only_receiver(&self) -> Option<(ReceiverId, NodeId)> {
        self.only_receiver.get().copied()
    }

    /// Whether the router has a lane to any receiver, also to one that is closing. Lanes that the router has ended
    /// itself do not count, even if they have unsettled messages.
    pub(crate) fn has_lanes(&self) -> bool {
        self.routes.with_snapshot(|routes| !routes.is_empty())
    }

    /// Whether the receiver of any lane has yet to answer for the first time.
    pub(crate) fn is_opening(&self) -> bool {
        self.routes.load().iter().any(|route| !route.has_ever_answered())
    }

    /// Returns the present lanes, without locking any of them.
    pub(crate) fn lane_snapshot(&self) -> LaneSnapshot {
        LaneSnapshot(self.routes.load_all())
    }

    /// Waits until the router has no lanes, except ones that it has ended itself.
    pub(crate) async fn wait_until_no_lane_is_left(&self) {
        self.changes.wait_until(|| !self.has_lanes()).await;
    }

    /// Opens another lane to a receiver whose lane has ended, if the membership view still has the receiver and the
    /// senders choose from it. [`update`](Self::update) does that only when the view changes.
    pub(super) fn reopen(&self, ended: &OutLane) {
        let key = (self.namespace.clone(), ended.receiver);
        self.open_lane(ended.receiver, ended.read(OutLaneState::stream), |view| {
            let node = *view.receivers.get(&key)?;
            self.choice.includes(view, node).then_some(node)
        });
    }

    /// Opens a lane to a receiver that has none, unless the router is closed. `find_node` finds the receiver's node in
    /// the membership view, or returns `None` if no lane must be opened. `earlier` is the stream of a lane that it replaces.
    fn open_lane(
        &self,
        receiver: ReceiverId,
        earlier: Option<StreamPart>,
        find_node: impl FnOnce(&View) -> Option<NodeId>,
    ) {
        self.change(|dispatch| {
            // The view is read under the lock, so that `update` applies any later change of it after this one.
            let view = self.peers.shared.view.borrow().clone();
            if let Some(node) = find_node(&view)
                && !self.is_closed()
            {
                self.add_lane(dispatch, &view, (receiver, node), earlier);
            }
        });
    }

    /// Opens a lane to a receiver on `node`, if it may have one.
    fn add_lane(
        &self,
        dispatch: &mut Dispatch<'_>,
        view: &View,
        (receiver, node): (ReceiverId, NodeId),
        earlier: Option<StreamPart>,
    ) {
        if !dispatch.state.may_open(receiver) {
            return;
        }
        let Some(route) = self.create_lane(view, receiver, node) else {
            return;
        };

        debug!(namespace = %self.namespace, %receiver, peer = %node, "lane opened");
        if !self.namespace.is_unlisted() && !self.namespace.is_service() {
            dispatch.state.broadcasts.begin_lane(&route, earlier);
        }
        dispatch.add_lane(route);
    }

    /// Creates the lane to a receiver, in this process or through the peer `node`. `None` if the receiver is in this
    /// process and accepts no lanes.
    fn create_lane(&self, view: &View, receiver: ReceiverId, node: NodeId) -> Option<Route> {
        if receiver.boot == self.peers.shared.me.boot {
            let inbox = self.peers.shared.inbox(&receiver)?;
            let lane = LocalLane::open(inbox, self.me.clone(), node)?;
            if lane.leads_to_worker() {
                self.has_workers.store(true, Ordering::Relaxed);
            }
            return Some(Route::Local(lane));
        }

        let addr = view.nodes.get(&node).map(|entry| &entry.addr);
        let peer = self.peers.peer(node, addr);
        let lane = peer.open(&self.namespace, receiver, self.me.clone());
        peer.dial_if_wanted();
        Some(Route::Remote(lane))
    }

    /// Ends all lanes and opens no more. Call this when the router is closed and its messages are settled: unsent ones
    /// would get no other lane.
    pub(crate) fn end_lanes(&self) {
        // The last acknowledgement has let the router get here, and may not have led to this yet.
        for route in self.routes.load_all().iter() {
            self.catch_up(route);
        }

        self.change(|dispatch| {
            dispatch.state.ended = true;
            let receivers: Vec<_> = dispatch.state.lanes.keys().copied().collect();
            for receiver in receivers {
                dispatch.stop_lane(receiver);
            }
        });
    }

    /// Ends all lanes to receivers in this process, as the node stops, and settles their messages in flight: the
    /// receivers may never do so.
    pub(crate) fn give_up_local(&self) {
        self.change(|dispatch| {
            let routes: Vec<_> = dispatch.state.all_lanes().cloned().collect();
            for route in routes {
                let Route::Local(lane) = &route else {
                    continue;
                };

                dispatch.remove_lane(&route);
                let (ledger, given_up) = lane.give_up();
                dispatch.state.retired += ledger;
                for message in &given_up {
                    message.settle_receipt();
                }
            }
        });
    }

    // ---- the order of the lanes ----

    /// The lanes that accept new messages, in the order in which senders see them.
    pub(super) fn ordered(&self, state: &State) -> Vec<Route> {
        let mut routes: Vec<Route> =
            state.lanes.values().filter(|route| self.may_use(route)).cloned().collect();
        if self.choice.pick == Some(Pick::Nearest) {
            routes.sort_by_cached_key(Route::distance);
        }
        routes
    }

    /// Publishes the lanes again if their order by round trips has changed, or if a queue may use other lanes than
    /// before.
    pub(super) fn reorder(&self) {
        self.change(|dispatch| {
            let routes = self.ordered(&dispatch.state);
            let before = self.routes.load_all();
            let is_same = routes.len() == before.len()
                && routes.iter().zip(before.iter()).all(|(new, old)| new.is(old));
            if !is_same {
                dispatch.on_lanes_changed();
            }
        });
    }

    // ---- waiting until receivers are ready ----

    /// Waits until at least `count` receivers have answered this node. They may lack credit. Goes on waiting if the
    /// router is closed.
    pub(crate) async fn wait_for_receivers(&self, count: usize) {
        self.changes
            .wait_until(|| {
                let routes = self.routes.load_all();
                routes.iter().filter(|route| route.is_answered_or_ask()).count() >= count
            })
            .await;
    }

    /// Waits until all receivers that the view has of a process have answered their lanes.
    pub(crate) async fn wait_for_process(&self, process: Boot) {
        self.changes
            .wait_until(|| {
                let view = self.peers.shared.view.borrow().clone();
                let routes = self.routes.load_all();
                let mut have_all_answered = true;
                for (receiver, _) in self.chosen(&view).filter(|(id, _)| id.boot == process) {
                    let route = routes.iter().find(|route| route.receiver() == receiver);
                    have_all_answered &= route.is_some_and(Route::is_answered_or_ask);
                }
                have_all_answered
            })
            .await;
    }

    /// Waits until there are lanes to at least `listed` receivers, and each has answered or its node could not be
    /// reached. Use a timeout: if receivers leave the membership view, there may never be so many.
    pub(crate) async fn wait_for_listed(&self, listed: usize) {
        self.changes
            .wait_until(|| {
                let routes = self.routes.load_all();
                // The loop does not end early, so that all receivers are asked at once.
                let mut are_all_known = true;
                for route in routes.iter() {
                    are_all_known &= route.is_answered_or_ask() || route.is_unreachable();
                }
                are_all_known && routes.len() >= listed
            })
            .await;
    }
}

impl State {
    /// Whether a lane to this receiver may be opened.
    fn may_open(&self, receiver: ReceiverId) -> bool {
        if self.ended || self.lanes.contains_key(&receiver) {
            return false;
        }

        // A receiver in another process that has left the view and come back gets a new lane only after its old lane
        // has ended, so that earlier messages arrive first. A worker gets one at once: jobs have no order, and one job
        // may take an hour.
        let has_earlier_messages = self.draining.iter().any(|route| match route {
            Route::Remote(lane) => {
                lane.receiver == receiver && !lane.read(|out| out.lane.leads_to_worker())
            }
            Route::Local(_) => false,
        });
        !has_earlier_messages
    }

    /// All lanes, including those that are draining.
    pub(super) fn all_lanes(&self) -> impl Iterator<Item = &Route> {
        self.lanes.values().chain(&*self.draining)
    }
}

impl Route {
    /// Whether the lane leads to the receiver of subjects, which would drop a message or a job.
    pub(super) fn takes_only_broadcasts(&self) -> bool {
        self.receiver().takes_only_broadcasts()
    }

    /// The round trip to the receiver, which is zero within this process. A node that has not answered is the farthest.
    fn distance(&self) -> Duration {
        match self {
            Self::Local(_) => Duration::ZERO,
            Self::Remote(lane) => {
                lane.peer().and_then(|peer| peer.round_trip()).unwrap_or(Duration::MAX)
            }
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
}

/// Keeps the lanes of a router in the order of their round trips, until the router is dropped.
pub(crate) async fn follow_round_trips(router: Weak<Router>, shared: &Shared) {
    let mut links = shared.links.subscribe();
    while links.changed().await.is_ok() {
        let Some(router) = router.upgrade() else {
            return;
        };
        router.reorder();

        // The task must not keep the router alive while it waits.
        drop(router);
        sleep(REORDER_INTERVAL).await;
    }
}
