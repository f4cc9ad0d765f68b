//! Updates lanes after changes of the membership view, and corrects the view if it does not match the open receivers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::ordmap::DiffItem;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};
use tracing::{debug, warn};

use super::Inner;
use crate::{
    Backoff, Change, MembershipError, Namespace, NodeId, ReceiverId, View, inbox::Inbox,
    peers::LATE_JOBS_KEPT,
};

/// The changes of the view for one channel.
#[derive(Default)]
struct Difference {
    added: Vec<(ReceiverId, NodeId)>,
    removed: Vec<ReceiverId>,
}

/// The pending requests to compare this node's state with the membership view.
#[derive(Default)]
pub(super) struct PendingReconcile {
    scope: Mutex<ReconcileScope>,
    requested: Notify,
}

#[derive(Default)]
struct ReconcileScope {
    /// Whether to compare all receivers of this node.
    all: bool,
    /// Receivers that were closed and may still be in the view.
    closed: BTreeSet<(Namespace, ReceiverId)>,
}

impl PendingReconcile {
    /// Extends the scope of the next comparison, and wakes the reconciler task.
    fn request(&self, extend: impl FnOnce(&mut ReconcileScope)) {
        extend(&mut self.scope.lock());
        self.requested.notify_one();
    }
}

impl Inner {
    /// Passes each new membership view on to routers and peers, until the node stops. Requests a correction if the view
    /// may not match this node's receivers, and removes unused peers.
    pub(super) async fn follow_view(self: Arc<Self>) {
        let mut view = self.shared.view.clone();
        let stopping = self.shared.stopping.clone();
        loop {
            let new = view.borrow_and_update().clone();
            if self.apply_view(&new) {
                self.request_reconcile();
            }
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = self.forget_peers() => {}
                changed = view.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Removes unused peers whenever there may be some.
    async fn forget_peers(&self) {
        let soon = self.shared.config.times.heartbeat;
        loop {
            if self.peers.forget_idle() {
                tokio::time::sleep(soon).await;
            } else {
                // Peers that are kept for late jobs become unused without an event.
                let _late = timeout(LATE_JOBS_KEPT, self.shared.idle.notified()).await;
            }
        }
    }

    /// Propagates a new membership view to the routers whose receivers changed and to the peers whose entries changed.
    /// Returns whether the view may differ from this node's open receivers.
    fn apply_view(self: &Arc<Self>, new: &Arc<View>) -> bool {
        let (me, boot) = (self.shared.me.id, self.shared.me.boot);
        let mut differs = false;
        let mut applied_view = self.applied_view.lock();
        let mut differences: BTreeMap<Namespace, Difference> = BTreeMap::new();
        for item in applied_view.receivers.diff(&new.receivers) {
            match item {
                DiffItem::Add((name, id), node) => {
                    differs |= id.boot == boot && self.open_inbox(id).is_none();
                    differences.entry(name.clone()).or_default().added.push((*id, *node));
                }
                DiffItem::Remove((name, id), _) => {
                    differs |= id.boot == boot && self.open_inbox(id).is_some();
                    differences.entry(name.clone()).or_default().removed.push(*id);
                }
                DiffItem::Update { .. } => {}
            }
        }
        let mut with_new_tags = Vec::new();
        for item in applied_view.nodes.diff(&new.nodes) {
            if let DiffItem::Update { old: (id, old), new: (_, entry) } = &item
                && old.tags != entry.tags
            {
                with_new_tags.push(**id);
            }
            if let DiffItem::Add(id, entry) | DiffItem::Update { new: (id, entry), .. } = item {
                if *id == me {
                    differs = true;
                } else {
                    self.peers.peer(*id, Some(&entry.addr)).on_listed(entry);
                }
            }
        }
        *applied_view = new.clone();
        for (name, Difference { added, removed }) in differences {
            if let Some(tapped) = name.tapped() {
                self.update_tap(new, &tapped);
            }
            for router in self.routers_of(&name) {
                router.update(new, &added, &removed);
            }
        }
        if !with_new_tags.is_empty() {
            for router in self.all_routers().iter().filter(|router| router.choice.has_tags()) {
                with_new_tags.iter().for_each(|node| router.on_tags_changed(new, *node));
            }
        }
        self.shared.view_sync.on_applied(new.version);
        differs
    }

    /// The inbox of a receiver that is open or being opened.
    fn open_inbox(&self, id: &ReceiverId) -> Option<Arc<Inbox>> {
        self.shared.inbox(id).filter(|inbox| inbox.is_open())
    }

    /// Takes the pending requests, and returns the changes that correct the membership view. They cover either all
    /// receivers and tags of this node, or only some closed receivers. Returns no changes if this process is not in the
    /// view.
    fn changes_due(&self) -> Vec<Change> {
        // Take the requests before reading the view. A request that arrives later is handled in the next round.
        let ReconcileScope { all, closed } =
            std::mem::take(&mut *self.pending_reconcile.scope.lock());
        let view = self.shared.view.borrow().clone();
        let (me, boot) = (self.shared.me.id, self.shared.me.boot);
        let Some(entry) = view.nodes.get(&me).filter(|entry| entry.boot == boot) else {
            // The membership adds the node first.
            return Vec::new();
        };
        let gone = |(namespace, id)| Change::ReceiverGone { namespace, id };
        if !all {
            let listed = closed.into_iter().filter(|key| view.receivers.contains_key(key));
            return listed.map(gone).collect();
        }
        let registered = self.registered.lock();
        // Tags come first, so that a sender that selects by tag never sees a new receiver with outdated tags. A node
        // that is leaving must not be added again.
        let tags = self.tags.change_due(me, entry).filter(|_| !self.is_closing());
        let mut changes = Vec::from_iter(tags);
        for id in registered.iter() {
            if let Some(inbox) = self.open_inbox(id)
                && !view.receivers.contains_key(&inbox.key())
            {
                let namespace = inbox.namespace.clone();
                changes.push(Change::Receiver { namespace, id: *id, node: me });
            }
        }
        for (namespace, id) in view.receivers_on(me) {
            // A receiver that is being opened has an inbox before it is in the view.
            if id.boot == boot && self.open_inbox(id).is_none() {
                changes.push(gone((namespace.clone(), *id)));
            }
        }
        changes
    }

    /// Requests that the tags and all receivers of this node are compared with the membership view, in the background.
    pub(super) fn request_reconcile(&self) {
        self.pending_reconcile.request(|scope| scope.all = true);
    }

    /// Requests that a receiver is removed from the membership view, in the background. Does not compare the others, as
    /// thousands may be closed one by one.
    pub(super) fn request_unregister(&self, inbox: &Inbox) {
        self.pending_reconcile.request(|scope| {
            scope.closed.insert(inbox.key());
        });
    }

    /// Applies changes in batches that are as large as the membership allows. After an error, some of the changes may
    /// have been applied.
    async fn apply_in_parts(&self, mut changes: &[Change]) -> Result<(), MembershipError> {
        let mut most = changes.len();
        while !changes.is_empty() {
            let (part, rest) = changes.split_at(most.min(changes.len()));
            match self.membership.apply(part.to_vec()).await {
                Ok(_) => changes = rest,
                Err(MembershipError::TooLarge { .. }) if part.len() > 1 => most = part.len() / 2,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Corrects the membership view when that is requested, until the node stops.
    pub(super) async fn reconcile_until_stopped(self: Arc<Self>) {
        let (first, most) = self.shared.config.times.redial;
        let fresh = || Backoff::new(first, most, self.shared.random());
        let mut backoff = fresh();
        let mend = async {
            loop {
                self.pending_reconcile.requested.notified().await;
                let changes = self.changes_due();
                if changes.is_empty() {
                    continue;
                }
                debug!(changes = changes.len(), "correcting the membership view");
                match self.apply_in_parts(&changes).await {
                    Ok(()) => backoff = fresh(),
                    // A node that is shutting down is removed from the view with all of its receivers.
                    Err(error) if self.is_closing() => {
                        debug!(%error, "membership view not corrected: the node is leaving the cluster");
                        return std::future::pending().await;
                    }
                    Err(error) => {
                        if let Some(held) = self.shared.log.pass("mending") {
                            let suppressed = held.lines();
                            warn!(%error, suppressed, "cannot correct the membership view yet");
                        }
                        tokio::time::sleep(backoff.next_wait()).await;
                        self.request_reconcile();
                    }
                }
            }
        };
        self.shared.stopping.run_until_cancelled(mend).await;
    }
}

#[cfg(test)]
mod tests;
