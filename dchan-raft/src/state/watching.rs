//! What a watcher knows beside its view. Its *source* is the node that pushes the changes of the view to it.

use std::{
    ops::Range,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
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
    /// The first founder of this node's cluster that answered while this node started.
    first_source: OnceLock<(NodeId, Addr)>,
    has_begun: AtomicBool,
    /// The node that pushes view changes to this one.
    pub(crate) source: Mutex<Option<NodeId>>,
    voters: watch::Sender<KnownVoters>,
    /// The newest version with a change that this node has proposed.
    pub(crate) own_version: watch::Sender<Version>,
    /// The newest version that the leader has reported when it renewed the lease.
    pub(crate) leader_version: watch::Sender<Version>,
    /// Set when the source is lost, because it may come back from older files. Its later changes would then not fit
    /// this node's view, so no pushed change is applied and each fetch asks for the whole view, until one has replaced
    /// the view of this node.
    pub(crate) needs_whole_view: AtomicBool,
    /// The times of the first and the latest answer in a row in which the leader's view was older than this node's.
    pub(crate) older_answers: Mutex<Option<Range<Instant>>>,
    /// Notified when the source has pushed changes that leave a gap after this node's view, or may not fit it.
    pub(crate) missed_changes: Notify,
    /// Notified when this node must run Raft, because it is becoming a voter.
    pub(crate) needs_raft: Notify,
    /// Unlike the rest, a node that runs Raft uses this too.
    pub(crate) refreshes: Refreshes,
}

/// The requests for the leader's current view, which are numbered from 1.
#[derive(Debug, Default)]
pub(crate) struct Refreshes {
    pub(crate) begun: AtomicU64,
    /// The last one that has ended. Locked while the next is in flight.
    pub(crate) last: tokio::sync::Mutex<Refreshed>,
}

#[derive(Debug, Default)]
pub(crate) struct Refreshed {
    pub(crate) number: u64,
    /// `None` if the request has failed.
    pub(crate) version: Option<Version>,
}

/// The voters, as the updates of the view have named them.
#[derive(Debug, Default)]
pub(crate) struct KnownVoters {
    /// The latest term in which another node has named them.
    term: u64,
    /// The voters with their addresses. Empty until another node has named them.
    pub(crate) nodes: Vec<(NodeId, Addr)>,
}

impl Watching {
    /// Records a founder that serves the view, unless one is recorded already.
    pub(crate) fn set_first_source(&self, id: NodeId, addr: Addr) {
        // An error means that another founder has answered earlier.
        let _ = self.first_source.set((id, addr));
    }

    /// Returns the first founder that turned out to serve the view.
    pub(crate) fn first_source(&self) -> Option<&(NodeId, Addr)> {
        self.first_source.get()
    }

    /// Called when the node begins to watch.
    pub(crate) fn begin(&self) {
        self.has_begun.store(true, Relaxed);
    }

    /// Whether this node watches, or did so before it ran Raft.
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Relaxed)
    }

    /// Sets the term and the voters, unless they are from an earlier term, or their sender knows no voters.
    pub(crate) fn set_voters(&self, term: u64, voters: Vec<(NodeId, Addr)>) {
        self.voters.send_if_modified(|known| {
            if term < known.term || voters.is_empty() {
                return false;
            }

            // A new term alone wakes no subscriber.
            let has_changed = known.nodes != voters;
            *known = KnownVoters { term, nodes: voters };
            has_changed
        });
    }

    /// The voters with their addresses. Empty until another node has named them.
    pub(crate) fn voters(&self) -> Vec<(NodeId, Addr)> {
        self.voters.borrow().nodes.clone()
    }

    /// Subscribes to changes of the voters.
    pub(crate) fn subscribe_voters(&self) -> watch::Receiver<KnownVoters> {
        self.voters.subscribe()
    }

    /// The last known term.
    pub(crate) fn term(&self) -> u64 {
        self.voters.borrow().term
    }
}

/// Sets `known` to `version` if that is newer, and then wakes the tasks that wait for it.
pub(crate) fn raise_version(known: &watch::Sender<Version>, version: Version) {
    known.send_if_modified(|known| {
        let is_new = *known < version;
        if is_new {
            *known = version;
        }
        is_new
    });
}
