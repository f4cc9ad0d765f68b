//! A membership without replication, whose nodes share one view in the memory of their process.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Change, Context, Me, Membership, MembershipError, NodeEntry, View};
use crate::{ClusterId, Version};

/// An in-memory membership, for tests and for programs that run several nodes in one process.
///
/// Call [`StaticMembership::member`] to create a handle for each node.
#[derive(Debug)]
pub struct StaticMembership {
    view: watch::Sender<Arc<View>>,
}

impl StaticMembership {
    /// Creates a membership without nodes.
    pub fn new() -> Arc<Self> {
        let view = View::of_cluster(ClusterId(1));
        Arc::new(Self { view: watch::Sender::new(Arc::new(view)) })
    }

    /// Returns the membership handle for one more node, which joins when it starts.
    pub fn member(self: &Arc<Self>) -> Arc<dyn Membership> {
        Arc::new(Member { shared: self.clone(), removal: Mutex::new(None) })
    }

    /// Applies changes as if a node had requested them, and returns the resulting version of the view.
    pub fn change(&self, changes: &[Change]) -> Version {
        let mut version = Version::default();
        self.view.send_modify(|view| {
            Arc::make_mut(view).apply(changes);
            version = view.version;
        });
        version
    }
}

/// The membership of one node.
#[derive(Debug)]
struct Member {
    shared: Arc<StaticMembership>,
    /// The change that removes the node from the view, from when it has joined until it leaves.
    removal: Mutex<Option<Change>>,
}

#[async_trait]
impl Membership for Member {
    /// Adds the node to the shared view. Fails if the view has a later incarnation of it.
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        let Me { id, boot, incarnation, addr, tags } = context.me;
        let entry = NodeEntry { addr, boot, incarnation, tags };
        self.shared.change(&[Change::Node { id, entry }]);

        // The view ignores the change if it has a later incarnation, so only reading it back shows the outcome.
        let is_listed = self
            .shared
            .view
            .borrow()
            .nodes
            .get(&id)
            .is_some_and(|node| node.boot == boot && node.incarnation == incarnation);
        if !is_listed {
            let reason =
                format!("node {id} is listed with a higher incarnation than {incarnation}");
            return Err(MembershipError::Refused(reason));
        }

        *self.removal.lock() = Some(Change::NodeGone { id, incarnation });
        Ok(())
    }

    /// Applies the changes at once, as all nodes share one view in memory.
    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        Ok(self.shared.change(&changes))
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.shared.view.subscribe()
    }

    /// Removes the node from the shared view. Further calls do nothing.
    async fn leave(&self, _within: Duration) -> Result<(), MembershipError> {
        if let Some(gone) = self.removal.lock().take() {
            self.shared.change(&[gone]);
        }
        Ok(())
    }
}
