use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Change, Context, Membership, MembershipError, NodeEntry, View};
use crate::{ClusterId, Version};

/// An in-memory membership, for tests and for programs that run several nodes in one process.
///
/// Call [`StaticMembership::member`] to create a handle for each node.
#[derive(Debug)]
pub struct StaticMembership {
    list: watch::Sender<Arc<View>>,
}

impl StaticMembership {
    /// Creates a membership without nodes.
    pub fn new() -> Arc<Self> {
        let view = View::of_cluster(ClusterId(1));
        Arc::new(Self { list: watch::Sender::new(Arc::new(view)) })
    }

    /// Returns the membership handle for one more node, which joins when it starts.
    pub fn member(self: &Arc<Self>) -> Arc<dyn Membership> {
        Arc::new(Member { list: self.clone(), joined: Mutex::new(None) })
    }

    /// Applies changes as if a node had requested them, and returns the resulting version of the view.
    pub fn change(&self, changes: &[Change]) -> Version {
        let mut version = Version::default();
        self.list.send_modify(|view| {
            Arc::make_mut(view).apply(changes);
            version = view.version;
        });
        version
    }
}

#[derive(Debug)]
struct Member {
    list: Arc<StaticMembership>,
    joined: Mutex<Option<Change>>,
}

#[async_trait]
impl Membership for Member {
    /// Adds the node to the shared view. Fails if the view has a later incarnation of it.
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        let me = context.me;
        let (boot, incarnation) = (me.boot, me.incarnation);
        let entry = NodeEntry { addr: me.addr, boot, incarnation, tags: me.tags };
        self.list.change(&[Change::Node { id: me.id, entry }]);
        let listed = self
            .list
            .list
            .borrow()
            .nodes
            .get(&me.id)
            .map(|node| (node.boot, node.incarnation));
        if listed != Some((boot, incarnation)) {
            let reason =
                format!("node {} is listed with a higher incarnation than {incarnation}", me.id);
            return Err(MembershipError::Refused(reason));
        }
        *self.joined.lock() = Some(Change::NodeGone { id: me.id, incarnation });
        Ok(())
    }

    /// Applies the changes at once, as all nodes share one view in memory.
    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        Ok(self.list.change(&changes))
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.list.list.subscribe()
    }

    /// Removes the node from the shared view. Further calls do nothing.
    async fn leave(&self, _within: Duration) -> Result<(), MembershipError> {
        if let Some(gone) = self.joined.lock().take() {
            self.list.change(&[gone]);
        }
        Ok(())
    }
}
