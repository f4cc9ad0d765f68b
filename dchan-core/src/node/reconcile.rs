//! Updates lanes after changes of the membership view, and corrects the view if it does not match the open receivers.
//!
//! Each direction has its own task. `follow_view` applies each new view to routers and peers. On request, the
//! *reconciler* (`reconcile_until_stopped`) compares this node's receivers and tags with the view, and proposes the
//! changes that make the view match them.
//!
//! `follow_view` may skip views, and notices only what differs between the two that it applies. So the reconciler reads
//! the applied view, and rests only when that is right: a correction that was undone in a skipped view is no difference.
//!
//! A *peer* is this node's state for one other node, with its connection and lanes. A node keeps its id across
//! restarts, so a receiver belongs to this process if its id has this process's `boot` id.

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
    Change, MembershipError, Namespace, NodeEntry, NodeId, ReceiverId, Version, View,
    backoff::Backoff, inbox::Inbox, peers::LATE_JOBS_KEPT,
};

/// The receivers of one channel that a new view has added or removed.
#[derive(Default)]
struct ReceiverChanges {
    added: Vec<(ReceiverId, NodeId)>,
    removed: Vec<ReceiverId>,
}

/// The pending requests to compare this node's state with the membership view.
#[derive(Default)]
pub(super) struct PendingReconcile {
    scope: Mutex<ReconcileScope>,
    requested: Notify,
    /// The new receivers whose first view has not been applied yet, each with the version of that view.
    opened: Mutex<Vec<((Namespace, ReceiverId), Version)>>,
    /// The open receivers that the view has lost, until they are added again.
    unlisted: Mutex<BTreeSet<ReceiverId>>,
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

    /// Adds a closed receiver to the next comparison.
    fn request_removal(&self, receiver: (Namespace, ReceiverId)) {
        self.request(|scope| {
            scope.closed.insert(receiver);
        });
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
            self.apply_view(&new);

            // `forget_peers` starts afresh for each view, because a peer that has left the view may be unused now.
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

    /// Removes unused peers whenever there may be some. Never returns.
    async fn forget_peers(&self) {
        let retry_delay = self.shared.config.times.heartbeat;
        loop {
            // An unused peer stays for as long as another task refers to it.
            let must_retry = self.peers.forget_idle();
            if must_retry {
                tokio::time::sleep(retry_delay).await;
            } else {
                // A peer that has left the view is kept for a while, so that jobs which were finished while it was cut
                // off can still be reported. No event marks the end of that time.
                let _late = timeout(LATE_JOBS_KEPT, self.shared.may_forget_peer.notified()).await;
            }
        }
    }

    /// Propagates a new membership view to the routers whose receivers changed and to the peers whose entries changed.
    /// Wakes the reconciler if the view may differ from this node's open receivers or tags.
    fn apply_view(self: &Arc<Self>, new: &Arc<View>) {
        let me = &self.shared.me;
        let mut applied_view = self.applied_view.lock();
        let mut needs_reconcile = false;

        // Group the changed receivers by channel, so that each router is updated once. The view needs a correction if
        // it has gained a closed receiver of this process, or lost an open one. The first is common, because a receiver
        // can close before its view is applied, so it must not cause a comparison of all receivers.
        let mut by_channel: BTreeMap<Namespace, ReceiverChanges> = BTreeMap::new();
        for item in applied_view.receivers.diff(&new.receivers) {
            match item {
                DiffItem::Add((name, id), node) => {
                    if id.boot == me.boot && self.inbox_if_open(id).is_none() {
                        self.pending_reconcile.request_removal((name.clone(), *id));
                    }
                    by_channel.entry(name.clone()).or_default().added.push((*id, *node));
                }
                DiffItem::Remove((name, id), _) => {
                    needs_reconcile |= id.boot == me.boot && self.inbox_if_open(id).is_some();
                    by_channel.entry(name.clone()).or_default().removed.push(*id);
                }
                // A receiver never moves to another node.
                DiffItem::Update { .. } => {}
            }
        }

        // The only views that had a new receiver may have been skipped.
        self.pending_reconcile.opened.lock().retain(|(key @ (_, id), version)| {
            let is_due = *version <= new.version;
            if is_due && !new.receivers.contains_key(key) {
                needs_reconcile |= self.inbox_if_open(id).is_some();
            }
            !is_due
        });

        let mut with_new_tags = Vec::new();
        for item in applied_view.nodes.diff(&new.nodes) {
            let (id, entry) = match item {
                DiffItem::Add(id, entry) => (*id, entry),
                DiffItem::Update { old: (_, old), new: (id, entry) } => {
                    if old.tags != entry.tags {
                        with_new_tags.push(*id);
                    }
                    (*id, entry)
                }
                DiffItem::Remove(id, _) => {
                    self.peers.on_unlisted(*id);
                    continue;
                }
            };

            if id == me.id {
                // A node that rejoins after its removal lacks its receivers, and the tags that were set at run time.
                needs_reconcile = true;
            } else {
                // This closes a connection to an earlier process of that node.
                self.peers.on_listed(id, entry);
            }
        }
        *applied_view = new.clone();

        for (name, ReceiverChanges { added, removed }) in by_channel {
            // Taps are the receivers of a second channel. If they have changed, the tapped channel may have to start or
            // stop sending copies.
            if let Some(tapped) = name.tapped() {
                self.update_tap(new, &tapped);
            }
            for router in self.routers_of(&name) {
                // The router opens lanes to the added receivers, and stops those to the removed ones.
                router.update(new, &added, &removed);
            }
        }

        if !with_new_tags.is_empty() {
            for router in self.all_routers().iter().filter(|router| router.choice.has_tags()) {
                for node in &with_new_tags {
                    router.on_tags_changed(new, *node);
                }
            }
        }

        // A node that has opened a receiver tells its peers the version of the view that has it, and their broadcasts
        // wait for that version. They may go on only now, when all routers have their new lanes.
        self.shared.view_sync.on_applied(new.version);
        drop(applied_view);
        self.view_applied.on_change();

        if needs_reconcile {
            self.request_reconcile();
        }
    }

    /// Returns the inbox of a receiver that is open or being opened.
    fn inbox_if_open(&self, id: &ReceiverId) -> Option<Arc<Inbox>> {
        self.shared.inbox(id).filter(|inbox| inbox.is_open())
    }

    /// Takes the pending requests, and returns the changes that correct the membership view. They cover either all
    /// receivers and tags of this node, or only some closed receivers. Returns no changes if this process is not in the
    /// view.
    async fn take_corrections(&self) -> Vec<Change> {
        // Take the requests before reading the view. A request that arrives later is handled in the next round.
        let ReconcileScope { all, closed } =
            std::mem::take(&mut *self.pending_reconcile.scope.lock());
        // A receiver that is registered later may be missing from the view without having been lost.
        let registered = all.then(|| self.registered.lock().clone());
        let view = self.latest_applied_view().await;

        let me = self.shared.me.id;
        let boot = self.shared.me.boot;
        let Some(entry) = view.nodes.get(&me).filter(|entry| entry.boot == boot) else {
            // The membership adds the node first. The view that has it then leads to another request.
            return Vec::new();
        };

        match registered {
            Some(registered) => self.all_corrections(&view, entry, &registered),
            None => removals(&view, closed),
        }
    }

    /// Waits until the view that the membership shows now, or a later one, has been applied, and returns it.
    async fn latest_applied_view(&self) -> Arc<View> {
        let shown = self.shared.view.borrow().version;
        self.wait_until_applied(shown).await;
        self.applied_view.lock().clone()
    }

    /// Waits until all routers have lanes to the receivers of this version of the view.
    pub(super) async fn wait_until_applied(&self, version: Version) {
        self.view_applied
            .wait_until(|| self.applied_view.lock().version >= version)
            .await;
    }

    /// Compares the tags and all receivers of this node with the view, and returns the changes that correct the view.
    /// `entry` is this node's entry in it.
    fn all_corrections(
        &self,
        view: &View,
        entry: &NodeEntry,
        registered: &BTreeSet<ReceiverId>,
    ) -> Vec<Change> {
        let me = self.shared.me.id;
        let boot = self.shared.me.boot;
        let mut changes = Vec::new();

        // Tags come first, so that a sender that selects by tag never sees a new receiver with outdated tags. The
        // change carries the whole entry, and would add a node again that is leaving.
        if let Some(change) = self.tags.change_due(me, entry)
            && !self.is_closing()
        {
            changes.push(change);
        }

        // Add the open receivers that the view has lost.
        for id in registered {
            if let Some(inbox) = self.inbox_if_open(id)
                && !view.receivers.contains_key(&inbox.key())
            {
                inbox.missed.on_unlisted();
                self.pending_reconcile.unlisted.lock().insert(*id);

                let namespace = inbox.namespace.clone();
                changes.push(Change::Receiver { namespace, id: *id, node: me });
            }
        }

        // Remove the receivers that are closed. One that is being opened has an inbox before it is in the view, and
        // stays.
        for (namespace, id) in view.receivers_on(me) {
            if id.boot == boot && self.inbox_if_open(id).is_none() {
                changes.push(Change::ReceiverGone { namespace: namespace.clone(), id: *id });
            }
        }
        changes
    }

    /// Requests that the tags and all receivers of this node are compared with the membership view, in the background.
    pub(super) fn request_reconcile(&self) {
        self.pending_reconcile.request(|scope| scope.all = true);
    }

    /// Requests a comparison if a receiver that was added in this version of the view is missing once that is applied.
    pub(super) fn expect_listed(&self, key: (Namespace, ReceiverId), version: Version) {
        let applied_view = self.applied_view.lock();
        if applied_view.version < version {
            self.pending_reconcile.opened.lock().push((key, version));
        } else if !applied_view.receivers.contains_key(&key) {
            self.request_reconcile();
        }
    }

    /// Requests that a receiver is removed from the membership view, in the background. Does not compare the others, as
    /// thousands may be closed one by one.
    pub(super) fn request_unregister(&self, inbox: &Inbox) {
        self.pending_reconcile.request_removal(inbox.key());
    }

    /// Applies changes in batches that are as large as the membership allows. After an error, some of the changes may
    /// have been applied.
    async fn apply_in_batches(&self, mut changes: &[Change]) -> Result<(), MembershipError> {
        // The limit of the membership is not known, so the batch size is halved until a batch is accepted.
        let mut max_len = changes.len();
        while !changes.is_empty() {
            let (batch, rest) = changes.split_at(max_len.min(changes.len()));
            match self.membership.apply(batch.to_vec()).await {
                Ok(_) => changes = rest,
                Err(MembershipError::TooLarge { .. }) if batch.len() > 1 => {
                    max_len = batch.len() / 2;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Corrects the membership view when that is requested, until the node stops.
    pub(super) async fn reconcile_until_stopped(self: Arc<Self>) {
        let mut backoff = self.new_backoff();
        let reconciling = async {
            loop {
                self.pending_reconcile.requested.notified().await;
                let changes = self.take_corrections().await;
                if changes.is_empty() {
                    self.report_time_out_of_view();
                    continue;
                }

                debug!(changes = changes.len(), "correcting the membership view");
                match self.apply_in_batches(&changes).await {
                    Ok(()) => {
                        let view = self.latest_applied_view().await;
                        if changes.iter().all(|change| is_in_effect(change, &view)) {
                            backoff = self.new_backoff();
                            self.report_time_out_of_view();
                            continue;
                        }
                        debug!("a correction of the membership view has been undone");
                    }
                    // A node that is shutting down is removed from the view with all of its receivers.
                    Err(error) if self.is_closing() => {
                        debug!(%error, "membership view not corrected: the node is leaving the cluster");
                        // The task lives on until the node stops, because the end of a critical task counts as a fault.
                        return std::future::pending().await;
                    }
                    Err(error) => {
                        if let Some(held) = self.shared.log.pass("mending") {
                            let suppressed = held.lines();
                            warn!(%error, suppressed, "cannot correct the membership view yet");
                        }
                    }
                }

                // The requests were taken, and some changes may have been applied, so compare everything again.
                tokio::time::sleep(backoff.next_wait()).await;
                self.request_reconcile();
            }
        };

        self.shared.stopping.run_until_cancelled(reconciling).await;
    }

    /// Tells the receivers that the view has got back that they may have missed broadcasts (rule `broadcast-gaps`).
    fn report_time_out_of_view(&self) {
        let mut channels = Vec::new();
        let unlisted = std::mem::take(&mut *self.pending_reconcile.unlisted.lock());
        for inbox in unlisted.iter().filter_map(|id| self.inbox_if_open(id)) {
            inbox.with(|core| core.on_listed_again());
            if !inbox.read(|core| core.is_worker()) && !inbox.namespace.is_internal() {
                channels.push(inbox.namespace.clone());
            }
        }

        if let Some(namespace) = channels.first()
            && let Some(held) = self.shared.log.pass("out of the view")
        {
            let receivers = channels.len();
            let suppressed = held.lines();
            warn!(%namespace, receivers, suppressed, "this node was out of the membership view: its receivers have missed the broadcasts of that time");
        }
    }

    /// Returns the backoff between failed corrections, which has the same range as that between dials.
    fn new_backoff(&self) -> Backoff {
        let (first, longest) = self.shared.config.times.redial;
        Backoff::new(first, longest, self.shared.random())
    }
}

/// Returns the changes that remove the closed receivers which the view still lists.
fn removals(view: &View, closed: BTreeSet<(Namespace, ReceiverId)>) -> Vec<Change> {
    closed
        .into_iter()
        .filter(|key| view.receivers.contains_key(key))
        .map(|(namespace, id)| Change::ReceiverGone { namespace, id })
        .collect()
}

/// Returns whether the view is as a correction has left it.
fn is_in_effect(correction: &Change, view: &View) -> bool {
    match correction {
        Change::Node { id, entry } => {
            view.nodes.get(id).is_some_and(|listed| listed.tags == entry.tags)
        }
        Change::NodeGone { id, .. } => !view.nodes.contains_key(id),
        Change::Receiver { namespace, id, .. } => {
            view.receivers.contains_key(&(namespace.clone(), *id))
        }
        Change::ReceiverGone { namespace, id } => {
            !view.receivers.contains_key(&(namespace.clone(), *id))
        }
    }
}

#[cfg(test)]
mod tests;
