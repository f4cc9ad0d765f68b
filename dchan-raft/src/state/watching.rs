use std::sync::{
    OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use dchan_core::{Addr, NodeId, Version};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

/// A watcher's state in addition to the view. It is no longer updated once the node runs Raft.
#[derive(Debug, Default)]
pub(crate) struct Watching {
    /// The first node that offered to serve the view.
    offer: OnceLock<(NodeId, Addr)>,
    is_on: AtomicBool,
    /// The node that pushes view changes to this one.
    pub(crate) source: Mutex<Option<NodeId>>,
    /// The last known term, and the voters with their addresses: empty until another node has named them.
    voters: watch::Sender<(u64, Vec<(NodeId, Addr)>)>,
    /// The newest version with a change that this node has made.
    pub(crate) committed: watch::Sender<Version>,
    /// The newest version that the leader has reported.
    pub(crate) named: watch::Sender<Version>,
    /// A source has been restarted, maybe from older files. Its later changes would then not fit this node's view, so
    /// the whole view is fetched until it has been compared.
    pub(crate) is_in_doubt: AtomicBool,
    /// Since when the leader's view has been older than this node's.
    pub(crate) ahead_since: Mutex<Option<Instant>>,
    /// Notified when the source has pushed changes that leave a gap after this node's view.
    pub(crate) missed: Notify,
    /// Notified when this node must run Raft, because it is becoming a voter or no other node can serve the view.
    pub(crate) needs_raft: Notify,
}

impl Watching {
    /// Records that a node has offered to serve the view.
    pub(crate) fn on_offer(&self, id: NodeId, addr: Addr) {
        // Only the first one counts.
        let _ = self.offer.set((id, addr));
    }

    /// Returns the first node that offered to serve the view.
    pub(crate) fn offer(&self) -> Option<&(NodeId, Addr)> {
        self.offer.get()
    }

    /// Called when the node begins to watch.
    pub(crate) fn begin(&self) {
        self.is_on.store(true, Relaxed);
    }

    /// Whether this node watches, or did so before it ran Raft.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Sets the term and the voters, unless they are from an earlier term.
    pub(crate) fn set_voters(&self, term: u64, voters: Vec<(NodeId, Addr)>) {
        self.voters.send_if_modified(|known| {
            let is_valid = term >= known.0 && !voters.is_empty();
            let has_changed = is_valid && known.1 != voters;
            if is_valid {
                *known = (term, voters);
            }
            has_changed
        });
    }

    /// The voters with their addresses. Empty until another node has named them.
    pub(crate) fn voters(&self) -> Vec<(NodeId, Addr)> {
        self.voters.borrow().1.clone()
    }

    /// Subscribes to changes of the voters.
    pub(crate) fn subscribe_voters(&self) -> watch::Receiver<(u64, Vec<(NodeId, Addr)>)> {
        self.voters.subscribe()
    }

    /// The last known term.
    pub(crate) fn term(&self) -> u64 {
        self.voters.borrow().0
    }
}

/// Raises a version that others wait for.
pub(crate) fn raise(known: &watch::Sender<Version>, version: Version) {
    known.send_if_modified(|known| {
        let is_new = *known < version;
        if is_new {
            *known = version;
        }
        is_new
    });
}
