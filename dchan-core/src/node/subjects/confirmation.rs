//! Asks the publishers of a name to confirm that they have lanes to a new receiver (protocol rule 89).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::{
    Namespace, NodeId, OpenError, ReceiverId, Version,
    backoff::Backoff,
    node::{Inner, node_service::VIEW_APPLIED},
    subjects::Unconfirmed,
};

/// How long an opening waits for the publishers, and how long one of them waits for a version before it declines.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

impl Inner {
    /// Offers the service that confirms a version of the view. A process can publish until its channels close, so it
    /// answers for as long.
    pub(super) fn serve_confirmations(self: &Arc<Self>) -> Result<(), OpenError> {
        let inner = Arc::downgrade(self);
        self.serve_nodes_to_the_end(VIEW_APPLIED, move |version: Version| {
            let inner = inner.upgrade();
            async move {
                let Some(inner) = inner else {
                    return false;
                };
                let applied = timeout(CONFIRMATION_TIMEOUT, inner.fetch_and_apply(version)).await;
                matches!(applied, Ok(Ok(())))
            }
        })
    }

    /// Waits until the routers have a version. The membership may hold it back, in order to send changes in batches.
    async fn fetch_and_apply(&self, version: Version) -> Result<(), OpenError> {
        let fetching = async {
            self.shared.fetch_view(version).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            applied = self.wait_until_applied(version) => applied,
            never = fetching => never,
        }
    }

    /// Waits until all routers have lanes to the receivers of this version of the view.
    pub(super) async fn wait_until_applied(&self, version: Version) -> Result<(), OpenError> {
        let applied = self.view_applied.wait_until(|| self.applied_view.lock().version >= version);
        self.closing.run_until_cancelled(applied).await.ok_or(OpenError::NodeStopped)
    }

    /// Asks the other publishers of a name to confirm this node's view, and waits a limited time for them.
    pub(super) async fn wait_for_confirmations(self: &Arc<Self>, name: &Namespace) -> Unconfirmed {
        let view = self.shared.view.borrow().clone();
        let channel = name.publishers();

        let mut nodes = BTreeSet::new();
        let mut resolved = FuturesUnordered::new();
        for (listing, node) in view.receivers_of(&channel) {
            if node != self.shared.me.id && nodes.insert(node) {
                let listing = (channel.clone(), listing);
                resolved.push(self.clone().ask_until_resolved(node, listing, view.version));
            }
        }

        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        while let Ok(Some(node)) = timeout_at(deadline, resolved.next()).await {
            nodes.remove(&node);
        }
        Unconfirmed { nodes, resolved: resolved.boxed() }
    }

    /// Returns a publisher's node once that has confirmed the version, or its listing has left the view.
    async fn ask_until_resolved(
        self: Arc<Self>,
        node: NodeId,
        listing: (Namespace, ReceiverId),
        version: Version,
    ) -> NodeId {
        let mut view = self.shared.view.clone();
        tokio::select! {
            biased;
            _ = view.wait_for(|view| !view.receivers.contains_key(&listing)) => {}
            () = self.ask_until_confirmed(node, version) => {}
        }
        node
    }

    async fn ask_until_confirmed(self: &Arc<Self>, node: NodeId, version: Version) {
        let (first, longest) = self.shared.config.times.redial;
        let mut backoff = Backoff::new(first, longest, self.shared.random());
        loop {
            let answer = self.ask_node(node, VIEW_APPLIED, version, 2 * CONFIRMATION_TIMEOUT).await;
            if matches!(answer, Ok(true)) {
                return;
            }
            sleep(backoff.next_wait()).await;
        }
    }
}
