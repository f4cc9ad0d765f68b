//! The routers of a node. There is one for each combination of a channel and a way of choosing its receivers.

use std::{collections::BTreeMap, sync::Arc};

use super::Inner;
use crate::{
    Namespace, View,
    channel::OpenError,
    router::{Choice, Pick, Router, follow_round_trips},
};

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
    /// router's count of senders, which [`release`](Self::release) decrements.
    pub(super) fn acquire_router_with(
        self: &Arc<Self>,
        namespace: Namespace,
        choice: Choice,
    ) -> Result<Arc<Router>, OpenError> {
        // Locked, so that no change of the view is missed between creating the router and updating it.
        let applied_view = self.applied_view.lock();
        let router = self.hold_router(&applied_view, namespace, choice)?;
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
        let first = (namespace.clone(), Choice::default());
        let known = routers.range(first..).take_while(|((name, _), _)| *name == namespace).count();
        if known >= MAX_CHOICES {
            return Err(OpenError::TooManyChoices { channel: namespace, max: MAX_CHOICES });
        }
        let router = Router::with_choice(namespace.clone(), choice, self.peers.clone());
        router.hold();
        routers.insert(key, router.clone());
        drop(routers);
        if router.choice.pick == Some(Pick::Nearest) {
            let (followed, shared) = (Arc::downgrade(&router), self.shared.clone());
            self.shared.spawn_until_stopped(async move {
                follow_round_trips(followed, &shared).await;
            });
        }
        let receivers: Vec<_> = view.receivers_of(&namespace).collect();
        router.update(view, &receivers, &[]);
        Ok(router)
    }

    /// Waits until all accepted messages are settled, then removes the router, unless a new sender was opened.
    pub(super) async fn retire_router(self: &Arc<Self>, router: Arc<Router>) {
        loop {
            tokio::select! {
                biased;
                () = self.shared.stopping.cancelled() => return,
                () = router.drain() => {}
            }
            let mut routers = self.routers.lock();
            // A stopping node accounts for all of its routers at the end of the shutdown.
            if !router.retires() || self.is_closing() {
                return;
            }
            let ledger = router.ledger();
            if ledger.in_flight == 0 {
                if !router.namespace.is_internal() && !router.choice.is_for_queue() {
                    *self.retired.lock() += ledger;
                }
                router.close();
                remove(&mut routers, &router);
                drop(routers);
                router.end_lanes();
                router.policy.get().inspect(|policy| self.release_dead_letter_router(policy));
                router.set_tap(None).inspect(|tap| self.release(tap));
                return;
            }
        }
    }

    /// Removes a closed router, so that the channel's next sender gets a new one.
    pub(super) fn forget_router(&self, router: &Arc<Router>) {
        remove(&mut self.routers.lock(), router);
    }
}

/// Removes a router from the map, unless another router has already replaced it.
fn remove(routers: &mut BTreeMap<(Namespace, Choice), Arc<Router>>, router: &Arc<Router>) {
    let key = (router.namespace.clone(), router.choice.clone());
    if routers.get(&key).is_some_and(|known| Arc::ptr_eq(known, router)) {
        routers.remove(&key);
    }
}
