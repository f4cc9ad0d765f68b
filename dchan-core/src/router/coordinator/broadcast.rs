//! What senders call to put a copy of a message into every lane: a broadcast, or the copy for the taps of a channel.
//!
//! `broadcast_turns` says when a broadcast may go, and `state.broadcasts` fills the lanes: see
//! [`router::broadcast`](crate::router::broadcast) for the rules. This file waits, and takes the lock of the state so
//! that no `Clone` or `Drop` of the application runs under it.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use serde::Serialize;
use tracing::warn;

use super::{Router, State, send::WaitingSender};
use crate::{
    LaneId,
    base::Erased,
    lane::Target,
    peers::{AwaitedView, Source},
    router::{
        Outgoing, Route, Unassigned,
        broadcast::{Cloned, Measured, Origin, PendingBroadcast, only_awaits_copies},
        taps::TapCopy,
    },
    timers::in_runtime,
};

impl Router {
    /// Puts a copy of the message into the lane to each receiver, and returns the number of copies. Waits until all
    /// lanes may accept one. Broadcasts go in the order in which they came, and each router sends one at a time.
    ///
    /// With `keeps_last`, the broadcast is retained: receivers that come later get it too, until a newer one is
    /// retained.
    pub(crate) async fn broadcast<T: Serialize + Clone + Send + 'static>(
        &self,
        message: &mut Outgoing<Option<T>>,
        keeps_last: bool,
    ) -> Result<usize, Unassigned> {
        message.check_not_encoding()?;
        let measured = Measured::of(message, self.max_message()).ok_or(Unassigned::Faulty)?;

        // The broadcast waits only for the receivers that are known as it begins. While receivers keep arriving, there
        // is always one that has not responded yet.
        let shared = &self.peers.shared;
        let current = shared.view.borrow().version;
        let awaited = shared.view_sync.awaited(current).filter(|_| !self.choice.is_for_subjects());
        // Lane ids only grow, so all lanes that are opened from here on have at least this id.
        let mut first_new_lane = shared.peek_lane();

        let _turn = self.broadcast_turns.wait_until_next().await.map_err(|_| Unassigned::Closed)?;
        if let Some(awaited) = awaited {
            // This node knows of a newer view than its routers have, and the receivers of that view count too.
            in_runtime(&shared.runtime, self.wait_for_view(awaited)).await;
            first_new_lane = shared.peek_lane();
        }

        let mut copies = None;
        let mut value = Cloned::new(message);
        let mut broadcast = PendingBroadcast::new(&mut value, measured);
        // As a waiting sender, the broadcast makes other senders leave credit for it, and lanes ask for more.
        let _waiting = WaitingSender::begin(self);
        self.changes
            .wait_until(|| {
                if self.broadcast_turns.may_go(&self.line, &self.gate) {
                    copies = self.put_copies(&mut broadcast, keeps_last, first_new_lane);
                }
                copies.is_some() || self.is_closed()
            })
            .await;
        self.broadcast_turns.on_gone(&self.line);

        match copies {
            None => Err(Unassigned::Closed),
            Some(_) if broadcast.has_fault() => Err(Unassigned::Faulty),
            Some(copies) => Ok(copies),
        }
    }

    /// Waits until the router has lanes to the receivers of a version of the membership view, or is closed. Logs if the
    /// version does not come in time.
    fn wait_for_view(&self, awaited: AwaitedView) -> Erased<'_, ()> {
        Erased::new(async move {
            let shared = &self.peers.shared;
            // The membership may hold back changes for a while, in order to send them in batches.
            let fetching = async {
                shared.fetch_view(awaited.version).await;
                std::future::pending().await
            };
            let is_in_time = tokio::select! {
                biased;
                is_in_time = shared.view_sync.wait_for(awaited) => is_in_time,
                () = self.wait_until_closed() => true,
                never = fetching => never,
            };

            if !is_in_time && let Some(held) = shared.log.pass("view behind") {
                let version = awaited.version.0;
                let suppressed = held.lines();
                warn!(namespace = %self.namespace, version, suppressed, "the membership view is behind that of a peer: broadcasts leave out its newest receivers");
            }
        })
    }

    /// Puts a copy into each lane, and returns the number of copies. Returns `None` if any lane cannot accept one yet.
    /// Lanes with an id from `first_new_lane` on are left out until their receivers have answered.
    fn put_copies(
        &self,
        broadcast: &mut PendingBroadcast<'_>,
        keeps_last: bool,
        first_new_lane: LaneId,
    ) -> Option<usize> {
        // The user's `Clone` may send messages, and so must not run with the state locked. The lock is taken again after
        // the clones are made, and more are made if receivers have been added meanwhile.
        let mut local_copies = 0;
        let mut state = loop {
            broadcast.clone_for(local_copies)?;

            let mut state = self.state.lock();
            let State { broadcasts, lanes, .. } = &mut *state;
            local_copies = broadcasts.plan_local_copies(lanes, broadcast);
            if broadcast.has_clones_for(local_copies) {
                break state;
            }
        };

        let State { broadcasts, lanes, .. } = &mut *state;
        let time = keeps_last.then(|| broadcasts.next_retained_time());
        let mark = broadcasts.next_mark(time);
        let origin =
            Origin { namespace: &self.namespace, peers: &self.peers, writer: &self.writer };
        let copies = broadcasts.put_all(origin, lanes, broadcast, mark, first_new_lane);

        let mut replaced = None;
        let mut unkept = Vec::new();
        if copies.is_some() && !broadcast.has_fault() {
            broadcasts.on_sent(mark);
            if let Some(subjects) = broadcasts.subjects()
                && subjects.keeps_messages()
                && let Some(kept) = broadcast.take_kept()
            {
                self.keep(subjects, kept, broadcast.has_private_sender(), &mut unkept);
            }
            if keeps_last && let Some(retained) = broadcast.take_retained(mark) {
                self.has_retained.store(true, Ordering::Release);
                replaced = broadcasts.retain(retained);
            }
        }

        // The user's `Drop` must not run with the state locked either.
        drop(state);
        broadcast.write();
        drop(replaced);
        drop(unkept);
        if local_copies > 0 {
            self.routes.run_deferred_effects();
        }
        copies
    }

    /// The `Source` that decides whether the broadcasts that were encoded once travel directly or through relays.
    /// `None` until a broadcast has gone to several lanes.
    pub(crate) fn source(&self) -> Option<Arc<Source>> {
        self.state.lock().broadcasts.source()
    }

    /// The receivers that hold up broadcasts, and for how long each has taken nothing meanwhile.
    pub(crate) fn stalls(&self) -> Vec<(Target, Duration)> {
        let state = self.state.lock();
        state.broadcasts.stalls(&state.lanes, &self.peers.shared)
    }

    // ---- receivers that are new, or may miss broadcasts ----

    /// Delivers the retained broadcast to receivers that are new or have missed it, if they have buffer capacity.
    /// Called without any lock.
    pub(super) fn deliver_retained(&self) {
        if !self.has_retained.load(Ordering::Acquire) {
            return;
        }

        loop {
            let state = self.state.lock();
            let retained = state.broadcasts.retained().cloned();
            let count = state.broadcasts.ready_for_retained(&state.lanes).count();
            drop(state);
            let Some(retained) = retained.filter(|_| count > 0) else {
                break;
            };

            // The user's `Clone` and `Drop` may send messages. So the copies are made before the lock is taken again,
            // and both lists are declared before its guard, to be dropped after it.
            let mut copies: Vec<_> = (0..count).map(|_| retained.copy()).collect();
            let mut spent = Vec::new();
            let mut state = self.state.lock();

            let newest = state.broadcasts.retained();
            if !newest.is_some_and(|newest| Arc::ptr_eq(newest, &retained)) {
                // Another broadcast was retained while the copies were made.
                continue;
            }

            let adopted = state.broadcasts.put_retained(
                &state.lanes,
                retained.mark(),
                &mut copies,
                &mut spent,
                self.max_message(),
            );
            // A lane does not count a message that it adopts as accepted.
            state.retired.accepted += adopted;
            break;
        }

        self.routes.run_deferred_effects();
    }

    /// Gives the retained broadcast to a receiver that has missed the last broadcasts, or tells it how many it has
    /// missed (rules `broadcast-gaps` and `broadcast-retained`). Called without any lock when its lane has credit or
    /// has settled messages.
    #[inline]
    pub(super) fn catch_up(&self, route: &Route) {
        if route.ahead().has_missed.load(Ordering::Acquire) {
            self.catch_up_missed(route);
        }
    }

    #[cold]
    fn catch_up_missed(&self, route: &Route) {
        if self.state.lock().broadcasts.lacks_retained(route) {
            self.deliver_retained();
        }

        let state = self.state.lock();
        if state.broadcasts.lacks_retained(route) {
            // The notice must wait, because the receiver would discard a retained broadcast that it has counted as
            // missed.
            return;
        }

        state.broadcasts.tell_missed(route);
        drop(state);
        route.run_deferred_effects();
    }

    /// Ends the lanes within this process whose only unsettled messages are copies. Their receivers have stopped with the node,
    /// but one that is not polled keeps the rest of its batch.
    pub(crate) fn abandon_local_copies(&self) {
        self.change(|dispatch| {
            let routes: Vec<_> = dispatch.state.lanes.all().cloned().collect();
            for route in routes {
                if let Route::Local(lane) = &route
                    && lane.awaits_only_copies()
                {
                    dispatch.remove_lane(&route);
                    let (mut ledger, _without_receipts) = lane.give_up();
                    ledger.dropped.left += std::mem::take(&mut ledger.dropped.no_receiver);
                    dispatch.state.retired += ledger;
                }
            }
        });
    }

    /// Gives up the lanes to other processes whose only unsettled messages are copies that their receivers may miss, so
    /// that a shutdown need not wait for them. A lane to subscribers stays while they can be reached. Copies that have
    /// arrived are still delivered. Returns how many messages the ledgers of these lanes count as unknown.
    pub(crate) fn abandon_missable(&self) -> u64 {
        let mut lanes = Vec::new();
        for route in self.state.lock().lanes.all() {
            if let Route::Remote(lane) = route
                && route.may_miss()
                && (!route.takes_only_broadcasts() || route.is_out_of_reach())
                && lane.read(only_awaits_copies)
            {
                lanes.push(lane.clone());
            }
        }

        // The lock is released, because a lane that is given up reports to this router.
        let mut unknown = 0;
        for lane in &lanes {
            if let Some(peer) = lane.peer() {
                peer.give_up_lane(lane);
            }
            unknown += lane.read(|out| out.lane.ledger().unknown);
        }
        unknown
    }

    // ---- taps ----

    /// Sets the router that gets copies of all messages. Returns the previous router, which the caller must release.
    pub(crate) fn set_tap(&self, to: Option<Arc<Router>>) -> Option<Arc<Router>> {
        let before = self.taps.replace(to);
        self.changes.on_change();
        before
    }

    /// Whether anyone taps the channel.
    #[inline]
    pub(crate) fn is_tapped(&self) -> bool {
        self.taps.exist()
    }

    /// The router that gets copies of all messages.
    pub(crate) fn tap(&self) -> Option<Arc<Self>> {
        self.taps.router()
    }

    /// Waits until the channel is tapped, and returns the router that gets copies.
    pub(crate) async fn wait_for_tap(&self) -> Arc<Self> {
        loop {
            if let Some(tap) = self.tap() {
                return tap;
            }
            self.changes.wait_until(|| self.is_tapped()).await;
        }
    }

    /// Encodes a copy of a message that is about to be sent, if the channel is tapped. If it cannot be encoded, the
    /// taps miss it.
    #[inline]
    pub(crate) fn copy_for_taps(&self, message: &Outgoing) -> Option<Box<TapCopy>> {
        if self.is_tapped() {
            TapCopy::encode(message)
        } else {
            None
        }
    }

    /// Sends the copy of an accepted message to all taps. A tap with a full buffer misses it.
    #[inline]
    pub(crate) fn send_to_taps(&self, copy: Option<Box<TapCopy>>) {
        if let Some(copy) = copy
            && let Some(router) = self.tap()
        {
            router.copy_to_all(&copy);
        }
    }

    /// Broadcasts a copy on the channel of the taps, without waiting: it goes into the lane of each receiver that has
    /// buffer capacity.
    #[cold]
    fn copy_to_all(&self, copy: &TapCopy) {
        let mut state = self.state.lock();
        // Each copy uses up a number, so that a tap can tell how many it has missed. `None`: it is not retained.
        let mark = state.broadcasts.next_mark(None);
        state.broadcasts.on_sent(mark);

        let adopted = copy.put_all(&state.lanes, mark, self.max_message());
        // A lane does not count a message that it adopts as accepted.
        state.retired.accepted += adopted;

        drop(state);
        self.routes.run_deferred_effects();
    }
}
