//! The routers of a node. A router distributes the messages of a channel among the lanes to its receivers. There is one
//! for each combination of a channel and a `Choice`, which is the way of choosing receivers: by tags (`only`), by
//! strategy (`pick`), or for a queue.
//!
//! Each sender *holds* its router. After the last one has released it, the router *retires*: it settles the remaining
//! messages, and is then removed from the table. Its *ledger*, which counts its messages by outcome, lives on in the
//! total of the node.

use std::{collections::BTreeMap, sync::Arc};

use super::Inner;
use crate::{
    Ledger, Namespace, View,
    channel::OpenError,
    lane::Lost,
    router::{Choice, Pick, Router, follow_round_trips},
};

/// The routers of a node, by channel and choice.
pub(super) type Routers = BTreeMap<(Namespace, Choice), Arc<Router>>;

/// The maximum number of ways of choosing receivers per channel on one node. Each has its own lanes, and a receiver
/// accepts at most 256 lanes from one node.
const MAX_CHOICES: usize = 64;

impl Inner {
    /// Returns the router of a channel for senders with the default choice of receivers. See
    /// [`acquire_router_with`](Self::acquire_router_with).
    pub(super) fn acquire_router(
        self: &Arc<Self>,
        namespace: Namespace,
    ) -> Result<Arc<Router>, OpenError> {
        self.acquire_router_with(namespace, Choice::default())
    }

    /// Returns the router of a channel for senders with this choice, and creates it if necessary. Increments the
    /// router's count of senders, which [`release_router`](Self::release_router) decrements.
    pub(super) fn acquire_router_with(
        self: &Arc<Self>,
        namespace: Namespace,
        choice: Choice,
    ) -> Result<Arc<Router>, OpenError> {
        // Locked, so that no change of the view is missed between creating the router and updating it.
        let applied_view = self.applied_view.lock();
        let router = self.hold_router(&applied_view, namespace, choice)?;

        // The channel may have been tapped before this router existed.
        if !router.namespace.is_internal() {
            self.update_tap(&applied_view, &router.namespace);
        }
        Ok(router)
    }

    /// Like [`acquire_router_with`](Self::acquire_router_with), for a caller that has locked the applied view.
    pub(super) fn hold_router(
        &self,
        view: &View,
        namespace: Namespace,
        choice: Choice,
    ) -> Result<Arc<Router>, OpenError> {
        let mut routers = self.routers.lock();
        if self.is_closing() {
            return Err(OpenError::NodeStopped);
        }

        let key = (namespace.clone(), choice.clone());
        if let Some(router) = routers.get(&key) {
            router.hold();
            return Ok(router.clone());
        }

        if routers_in(&routers, &namespace).count() >= MAX_CHOICES {
            return Err(OpenError::TooManyChoices { channel: namespace, max: MAX_CHOICES });
        }
        let router = Router::with_choice(namespace.clone(), choice, self.peers.clone());
        router.hold();
        routers.insert(key, router.clone());
        drop(routers);

        // Round-trip times change, and with them the receiver that is nearest.
        if router.choice.pick == Some(Pick::Nearest) {
            let followed = Arc::downgrade(&router);
            let shared = self.shared.clone();
            self.shared.spawn_until_stopped(async move {
                follow_round_trips(followed, &shared).await;
            });
        }

        // For a new router, all receivers in the view count as added.
        let receivers: Vec<_> = view.receivers_of(&namespace).collect();
        router.update(view, &receivers, &[]);
        Ok(router)
    }

    /// Decrements the router's count of senders. At zero, the router is removed once all messages are settled.
    pub(super) fn release_router(self: &Arc<Self>, router: &Arc<Router>) {
        // The shutdown has cancelled this sender's handler, or is about to close the sender. It stays counted, so that
        // the shutdown reports it as lost (rule `private-channel`).
        if router.namespace.is_private() && self.jobs_given_up.is_cancelled() {
            return;
        }

        let must_retire = router.release();
        if must_retire && !self.is_closing() {
            self.termination.announce_finished(router);

            let inner = self.clone();
            let router = router.clone();
            self.shared.spawn(async move { inner.retire_router(router).await });
        }
    }

    /// Waits until all accepted messages are settled, then removes the router, unless a new sender was opened.
    async fn retire_router(self: &Arc<Self>, router: Arc<Router>) {
        loop {
            tokio::select! {
                biased;
                () = self.shared.stopping.cancelled() => return,
                () = router.drain() => {}
            }

            // New senders get the router under this lock, so none can appear between the checks and the removal.
            let mut routers = self.routers.lock();
            let is_unused = router.confirm_retirement();
            // A stopping node accounts for all of its routers at the end of the shutdown.
            if !is_unused || self.is_closing() {
                return;
            }
            let ledger = router.update_losses();
            if ledger.in_flight > 0 {
                // Messages were added after the router had drained.
                continue;
            }

            // Senders that came and went while the router was draining share one announcement.
            self.termination.announce_finished(&router);

            let mut retired = self.retired.lock();
            retired.add_losses(&router.losses);
            if counts_in_total_ledger(&router) {
                retired.ledger += ledger;
            }
            drop(retired);

            router.close();
            remove(&mut routers, &router);
            drop(routers);

            router.end_lanes();

            // The router has held other routers: those for its dead letters and for its taps.
            if let Some(policy) = router.policy.get() {
                self.release_dead_letter_router(policy);
            }
            if let Some(tap) = router.set_tap(None) {
                self.release_router(&tap);
            }
            return;
        }
    }

    /// Removes a closed router, so that the channel's next sender gets a new one.
    pub(super) fn forget_router(&self, router: &Arc<Router>) {
        remove(&mut self.routers.lock(), router);
    }

    /// Creates the router for a sender that is closed from the start. It is held for that sender, but is not in the
    /// node's table.
    pub(super) fn closed_router(&self, namespace: Namespace) -> Arc<Router> {
        let router = Router::new(namespace, self.peers.clone());
        router.hold();
        router.close();
        router
    }

    /// Returns the routers of a channel, one for each way of choosing receivers.
    pub(super) fn routers_of(&self, namespace: &Namespace) -> Vec<Arc<Router>> {
        let routers = self.routers.lock();
        routers_in(&routers, namespace).cloned().collect()
    }

    /// Returns the routers of all channels with local senders or messages in flight, excluding the routers for answers.
    pub(super) fn all_routers(&self) -> Vec<Arc<Router>> {
        self.routers.lock().values().cloned().collect()
    }

    /// Returns the routers of all channels with local senders or messages in flight, including the routers for answers.
    pub(super) fn routers_with_answers(&self) -> Vec<Arc<Router>> {
        [self.all_routers(), self.calls.routers()].concat()
    }

    /// Returns the outcomes of all messages that this node has accepted, excluding calls and private channels.
    pub(super) fn total_ledger(&self) -> Ledger {
        // Locked first, so that a retiring router is counted exactly once.
        let routers = self.routers.lock();
        let mut sum = self.retired.lock().ledger;
        for router in routers.values() {
            if counts_in_total_ledger(router) {
                sum += router.ledger();
            }
        }
        sum
    }

    /// Returns the lost messages of the application's senders that nothing has reported, for a caller that reports them.
    pub(super) fn take_unreported_losses(&self) -> Lost {
        // A router that retires meanwhile is found twice, and has its losses only the first time.
        let mut lost = Lost::default();
        for router in self.all_routers() {
            router.update_losses();
            lost += router.losses.take_unreported();
        }
        lost += self.retired.lock().take_unreported();
        lost
    }
}

/// Returns whether the messages of a router count in the node's ledger. The jobs of durable queues do not, because a
/// queue records their outcomes in its own files.
fn counts_in_total_ledger(router: &Router) -> bool {
    !router.namespace.is_internal() && !router.choice.is_for_queue()
}

/// Returns the routers of one channel in the table.
pub(super) fn routers_in<'a>(
    routers: &'a Routers,
    namespace: &'a Namespace,
) -> impl Iterator<Item = &'a Arc<Router>> {
    // The default choice sorts before all others.
    let first = (namespace.clone(), Choice::default());
    routers
        .range(first..)
        .take_while(move |((name, _), _)| name == namespace)
        .map(|(_, router)| router)
}

/// Removes a router from the map, unless another router has already replaced it.
fn remove(routers: &mut Routers, router: &Arc<Router>) {
    let key = (router.namespace.clone(), router.choice.clone());
    if routers.get(&key).is_some_and(|known| Arc::ptr_eq(known, router)) {
        routers.remove(&key);
    }
}
