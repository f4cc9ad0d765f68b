//! What the node calls to keep a lane to each receiver in the membership view, and what senders ask about these lanes.
//! It opens and stops lanes through the dispatcher, reads `routes` and `receivers`, and sends no message.
//!
//! The view lists a receiver before a lane to it is usable: its node must be dialled, and the receiver must respond. A
//! sender can wait for that, or it would send a whole burst to the first receiver that responded.
//!
//! A receiver has *answered* once it has responded to the opening of its lane. A lane that is *stopped* accepts no more
//! messages, and is *draining* until its sent messages are settled.
//!
//! The router of a durable queue sends only to workers. It opens a lane to each receiver (`state.lanes`), but only the
//! receiver's answer shows whether it is a worker. Only then does the lane join the `routes`, from which messages
//! choose.

use std::{sync::Weak, time::Duration};

use tokio::time::sleep;
use tracing::debug;

use super::{Router, dispatch::Dispatch};
use crate::{
    NodeId, ReceiverId, View,
    peers::{OutLane, OutLaneState, Shared, StreamPart},
    router::{LaneSnapshot, LocalLane, Route},
};

/// The minimum interval between two checks of the round-trip times. Heartbeats measure them about as often.
const REORDER_INTERVAL: Duration = Duration::from_millis(250);

impl Router {
    // ---- opening and ending lanes ----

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
        self.receivers.set_listed(self.chosen(view).count());

        // The senders of a closed router have no more messages anyway, so receivers need not learn why lanes end.
        if !self.is_closed() {
            self.state.lock().lanes.mark_unlisted(removed);
        }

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

        // A closed receiver has no lane left whose end would wake those that wait for its answer.
        if !removed.is_empty() {
            self.changes.on_change();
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
    /// this router. If that lane ends, the receiver counts as gone (rule `private-channel`).
    pub(crate) fn connect(&self, receiver: ReceiverId, node: NodeId) {
        let is_first_call = self.receivers.set_only(receiver, node);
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
        if !dispatch.state.lanes.may_open(receiver) {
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
                self.receivers.on_worker();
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

        self.change(|dispatch| dispatch.end_lanes());
    }

    /// Ends all lanes to receivers in this process, as the node stops, and settles their messages in flight: the
    /// receivers may never do so.
    pub(crate) fn give_up_local(&self) {
        self.change(|dispatch| {
            let routes: Vec<_> = dispatch.state.lanes.all().cloned().collect();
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

    /// Publishes the lanes again if their order by round trips has changed, or if a queue may use other lanes than
    /// before.
    fn reorder(&self) {
        self.change(|dispatch| {
            let routes = dispatch.state.lanes.ordered(&self.choice);
            if !self.routes.are(&routes) {
                dispatch.on_lanes_changed();
            }
        });
    }

    /// Adds a lane to the routes of a queue, if its receiver's answer shows that the queue may use it.
    /// Returns whether the lane is among the routes.
    pub(super) fn try_add_worker(&self, route: &Route) -> bool {
        let is_added =
            || self.routes.with_snapshot(|routes| routes.iter().any(|added| added.is(route)));
        if !is_added() {
            // This publishes the routes again, with each lane that the queue may use by now.
            self.reorder();
        }
        is_added()
    }

    // ---- what senders ask ----

    /// Whether the membership view has receivers of the namespace that the senders choose from. Always `true` for a
    /// private channel: without its receiver, the router is closed.
    pub(crate) fn has_receivers(&self) -> bool {
        self.receivers.listed() > 0 || self.only_receiver().is_some()
    }

    /// The only receiver, if the router was [connected](Self::connect) to one.
    pub(crate) fn only_receiver(&self) -> Option<(ReceiverId, NodeId)> {
        self.receivers.only()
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

    /// Whether this node or a peer has ever given up a lane of the router: has ended it although its receiver may still
    /// exist.
    pub(crate) fn has_given_up(&self) -> bool {
        self.receivers.has_given_up()
    }

    /// Returns the present lanes, without locking any of them.
    pub(crate) fn lane_snapshot(&self) -> LaneSnapshot {
        self.routes.lane_snapshot()
    }

    /// Waits until the router has no lanes, except ones that it has ended itself.
    pub(crate) async fn wait_until_no_lane_is_left(&self) {
        self.changes.wait_until(|| !self.has_lanes()).await;
    }

    // ---- waiting until receivers are ready ----

    /// Waits until at least `count` receivers have answered this node. They may lack credit. Goes on waiting if the
    /// router is closed.
    pub(crate) async fn wait_for_receivers(&self, count: usize) {
        self.changes.wait_until(|| self.routes.count_answered_or_ask() >= count).await;
    }

    /// Waits until a receiver has answered its lane, or gets nothing from this router: the view lacks it, or the router
    /// is closed.
    pub(crate) async fn wait_for_answer(&self, receiver: ReceiverId) {
        let key = (self.namespace.clone(), receiver);
        self.changes
            .wait_until(|| {
                let is_listed = self.peers.shared.view.borrow().receivers.contains_key(&key);
                !is_listed || self.is_closed() || self.routes.has_answered_or_ask(receiver)
            })
            .await;
    }

    /// Waits until there are lanes to at least `listed` receivers, and each has answered or its node could not be
    /// reached. Use a timeout: if receivers leave the membership view, there may never be so many.
    pub(crate) async fn wait_for_listed(&self, listed: usize) {
        self.changes.wait_until(|| self.routes.are_known_or_ask(listed)).await;
    }

    /// Waits until each receiver is known to be a worker, to be no worker, or to be unreachable. Does not wait if there
    /// are fewer than two receivers, and so nothing to balance.
    pub(crate) async fn wait_for_workers(&self) {
        self.changes
            .wait_until(|| {
                let lanes: Vec<_> = self.state.lock().lanes.active().cloned().collect();
                lanes.len() < 2 || lanes.iter().all(|route| self.is_classified(route))
            })
            .await;
    }

    /// Whether a lane is among the routes of a queue, or is known not to get there for the time being.
    fn is_classified(&self, route: &Route) -> bool {
        if !route.has_ever_answered() {
            return route.is_unreachable();
        }
        !self.choice.may_use(route) || self.routes.load().iter().any(|added| added.is(route))
    }

    /// Asks each worker for slots, and waits until all have lent some. Does not wait if there are fewer than two
    /// workers, and so nothing to balance. A slot is a worker's credit for one job.
    pub(crate) async fn wait_for_slots(&self) {
        self.changes.wait_until(|| self.routes.have_all_lent_or_ask()).await;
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
