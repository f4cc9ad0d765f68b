//! The membership of a test cluster: a single shared view of nodes and receivers, which every node follows unless it is
//! isolated.
//!
//! A `Member` is the `Membership` of one simulated process. The *incarnation* of a node is a counter that orders its
//! successive lives: each start and each return after a removal gets a higher one.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use dchan_core::{
    Addr, Change, ClusterId, Context, Founder, Incarnation, Membership, MembershipError,
    MembershipStatus, NodeEntry, NodeId, Version, View,
};
use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a node can be silent before it is removed from the view. Equal to the default of the Raft membership.
pub(super) const REMOVAL_AFTER: Duration = Duration::from_secs(10);

/// The view that all nodes of a test cluster share.
#[derive(Debug)]
pub(super) struct SharedView {
    state: Mutex<State>,
    /// The founders have no part in this membership, but keep the replicated queues.
    founders: Vec<(NodeId, Addr)>,
}

#[derive(Debug)]
struct State {
    view: View,
    members: Vec<Weak<Member>>,
    /// The most recent incarnation that was assigned to any node.
    incarnation: Incarnation,
}

/// Whether a node reaches the shared view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    Connected,
    Isolated,
    /// The process was killed, so its pending changes are rejected.
    Killed,
}

/// The membership of one process of a node.
#[derive(Debug)]
pub(super) struct Member {
    shared: Arc<SharedView>,
    /// It changes only while the shared state is locked.
    reach: watch::Sender<Reach>,
    /// The view as this node knows it.
    known: watch::Sender<Arc<View>>,
    /// This node's entry in the view, from `start` until `leave`. It stays here if the node is removed from the view,
    /// so that `reconnect` can add it again.
    listed: Mutex<Option<(NodeId, NodeEntry)>>,
}

impl SharedView {
    pub(super) fn new(founders: Vec<(NodeId, Addr)>) -> Arc<Self> {
        let view = View::of_cluster(ClusterId(1));
        let state = State { view, members: Vec::new(), incarnation: Incarnation(0) };
        Arc::new(Self { state: Mutex::new(state), founders })
    }

    /// Returns the membership for a new process, and the incarnation of its node.
    pub(super) fn member(self: &Arc<Self>) -> (Arc<Member>, Incarnation) {
        let mut state = self.state.lock();
        let member = Arc::new(Member {
            shared: self.clone(),
            reach: watch::Sender::new(Reach::Connected),
            known: watch::Sender::new(Arc::new(state.view.clone())),
            listed: Mutex::default(),
        });

        state.members.retain(|member| member.strong_count() > 0);
        state.members.push(Arc::downgrade(&member));
        let incarnation = state.next_incarnation();
        (member, incarnation)
    }
}

impl State {
    fn next_incarnation(&mut self) -> Incarnation {
        self.incarnation.0 += 1;
        self.incarnation
    }

    /// Applies changes, and publishes the new view to all connected nodes.
    fn change(&mut self, changes: &[Change]) -> Version {
        self.view.apply(changes);
        self.publish();
        self.view.version
    }

    /// Publishes the current view to all connected nodes.
    fn publish(&self) {
        let view = Arc::new(self.view.clone());
        for member in self.members.iter().filter_map(Weak::upgrade) {
            if member.reach() == Reach::Connected {
                member.known.send_replace(view.clone());
            }
        }
    }
}

impl Member {
    /// Cuts the node off from the shared view. Its changes wait until it is reconnected.
    pub(super) fn isolate(&self) {
        let _state = self.shared.state.lock();
        self.reach.send_if_modified(|reach| {
            let was_connected = *reach == Reach::Connected;
            if was_connected {
                *reach = Reach::Isolated;
            }
            was_connected
        });
    }

    /// Ends the [isolation](Self::isolate). Returns `false` if the node was not isolated or has been killed since. As
    /// with Raft, a node that was removed rejoins with a new incarnation.
    pub(super) fn reconnect(&self) -> bool {
        let mut state = self.shared.state.lock();
        if self.reach() != Reach::Isolated {
            return false;
        }

        self.reach.send_replace(Reach::Connected);
        match &mut *self.listed.lock() {
            Some((id, entry)) if !state.view.nodes.contains_key(id) => {
                entry.incarnation = state.next_incarnation();
                state.change(&[Change::Node { id: *id, entry: entry.clone() }]);
            }
            // The view stays as it is, but the node has missed the changes during its isolation.
            _ => state.publish(),
        }
        true
    }

    /// Cuts a killed process off from the shared view for good. The view keeps its node until [`remove`](Self::remove).
    pub(super) fn kill(&self) {
        let _state = self.shared.state.lock();
        self.reach.send_replace(Reach::Killed);
    }

    /// Removes the node from the view if it is isolated or killed.
    pub(super) fn remove(&self) {
        let mut state = self.shared.state.lock();
        if self.reach() == Reach::Connected {
            return;
        }
        if let Some((id, entry)) = &*self.listed.lock() {
            state.change(&[Change::NodeGone { id: *id, incarnation: entry.incarnation }]);
        }
    }

    fn reach(&self) -> Reach {
        *self.reach.borrow()
    }

    /// Waits until the node can reach the shared view, then applies the changes. Fails if the process is killed.
    async fn change(&self, changes: &[Change]) -> Result<Version, MembershipError> {
        let mut reach = self.reach.subscribe();
        loop {
            {
                // `reach` cannot change while the state is locked, so the wait below misses no change.
                let mut state = self.shared.state.lock();
                match self.reach() {
                    Reach::Connected => return Ok(state.change(changes)),
                    Reach::Killed => return Err(MembershipError::Stopped),
                    Reach::Isolated => reach.mark_unchanged(),
                }
            }

            // This cannot fail, because the sender lives as long as this membership.
            let _changed = reach.changed().await;
        }
    }
}

#[async_trait]
impl Membership for Member {
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        let me = context.me;
        let entry =
            NodeEntry { addr: me.addr, boot: me.boot, incarnation: me.incarnation, tags: me.tags };
        *self.listed.lock() = Some((me.id, entry.clone()));
        self.change(&[Change::Node { id: me.id, entry }]).await?;
        Ok(())
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        self.change(&changes).await
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.known.subscribe()
    }

    fn status(&self) -> MembershipStatus {
        let mut status = MembershipStatus::default();
        status.quorum = self.reach() == Reach::Connected;
        status
    }

    async fn founders(&self) -> Result<Vec<Founder>, MembershipError> {
        if self.shared.founders.is_empty() {
            return Err(MembershipError::NoFounders);
        }

        let view = self.known.borrow().clone();
        let mut founders = Vec::new();
        for (id, addr) in &self.shared.founders {
            // This membership has no leader.
            founders.push(Founder::new(*id, addr.clone(), false, view.nodes.contains_key(id)));
        }
        Ok(founders)
    }

    async fn leave(&self, within: Duration) -> Result<(), MembershipError> {
        let Some((id, entry)) = self.listed.lock().clone() else {
            return Ok(());
        };

        let gone = [Change::NodeGone { id, incarnation: entry.incarnation }];
        match tokio::time::timeout(within, self.change(&gone)).await {
            Ok(Ok(_)) => {
                *self.listed.lock() = None;
                Ok(())
            }
            // The process was killed, so no caller would see an error.
            Ok(Err(_)) => Ok(()),
            Err(_) => {
                // The node stops in any case, so a later `reconnect` must not bring it back into the view.
                self.kill();
                Err(MembershipError::Unknown("the node is isolated".into()))
            }
        }
    }
}
