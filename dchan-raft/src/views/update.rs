//! Decodes a view update, and applies it on a watcher.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use dchan_core::{Change, ClusterId, Version, View};

use crate::{
    network::ViewUpdate,
    state::Shared,
    telemetry::Malformed,
    types::{Epoch, decode},
};

/// The lowest version that is refused. It is so far below `u64::MAX` that later changes cannot overflow the version.
const VERSION_LIMIT: u64 = u64::MAX / 2;

/// The decoded view data of an update.
pub(crate) struct DecodedUpdate {
    /// The whole view of the version `after`, if the update has it.
    whole: Option<View>,
    /// The version to which `changes` are applied.
    after: Version,
    /// The changes of each later version.
    changes: Vec<Vec<Change>>,
}

/// Applies an update to this node's view, and publishes its leader and voters. `whole` is the complete encoded view,
/// assembled from its chunks. Returns whether the view has reached the update's version. If not, earlier changes are
/// missing, or the update is invalid or of an earlier epoch. The view never moves backwards.
pub(super) fn apply(shared: &Shared, update: &ViewUpdate, whole: Option<&[u8]>) -> bool {
    // The epoch is the upper half of the version, and rises with each recovery of the cluster. The sender has missed
    // one (rule `founder-epochs`).
    if Epoch::of(update.version().0) < shared.peers.epoch() {
        return false;
    }

    let decoded = match DecodedUpdate::decode(shared.peers.cluster(), update, whole) {
        Ok(decoded) => decoded,
        Err(reason) => {
            shared.telemetry().report_malformed(Malformed::Changes, &reason);
            return false;
        }
    };

    shared.state.watching.set_voters(update.term, update.voters.clone());
    shared.publish_leader(update.leader, update.term);

    // Publish the view last, because tasks that wait for a version, such as the node's start, resume immediately.
    shared.peers.view.send_if_modified(|view| {
        // A watcher that has lost its source trusts no changes until a whole view has replaced its own.
        if decoded.replaces(view) {
            shared.state.watching.needs_whole_view.store(false, Relaxed);
        }
        decoded.apply_to(view)
    });
    shared.view().version >= update.version()
}

impl DecodedUpdate {
    /// Decodes an update for a node of this cluster. An error says what is wrong with it.
    pub(crate) fn decode(
        cluster: Option<ClusterId>,
        update: &ViewUpdate,
        whole: Option<&[u8]>,
    ) -> Result<Self, &'static str> {
        if update.version().0 >= VERSION_LIMIT {
            return Err("a version that is out of range");
        }

        let mut changes: Vec<Vec<Change>> = Vec::new();
        for encoded in &update.changes {
            changes.push(decode(encoded).map_err(|_| "changes that cannot be decoded")?);
        }

        let whole = match whole {
            None => None,
            Some(encoded) => {
                // A whole view is sent as the changes that build it from an empty one.
                let entries: Vec<Change> =
                    decode(encoded).map_err(|_| "a view that cannot be decoded")?;
                let mut view = View::default();
                view.cluster = cluster;
                view.apply(&entries);
                view.version = update.after;
                Some(view)
            }
        };

        Ok(Self { whole, after: update.after, changes })
    }

    /// Returns whether the update has a whole view that, with the update's changes, is at least as new as `view`.
    fn replaces(&self, view: &View) -> bool {
        let version = self.after.0 + self.changes.len() as u64;
        self.whole.is_some() && version >= view.version.0
    }

    /// Adds what is new to a view, and returns whether there was anything. Does nothing if earlier changes are missing.
    pub(crate) fn apply_to(self, view: &mut Arc<View>) -> bool {
        let before = view.version;

        if self.replaces(view)
            && let Some(mut whole) = self.whole
        {
            // The leader is no part of the encoded view, and is published separately.
            whole.leader = view.leader;
            for changes in &self.changes {
                whole.apply(changes);
            }

            // Views of equal versions differ only if the founders were started from older files.
            let is_new = whole.version > before
                || whole.nodes != view.nodes
                || whole.receivers != view.receivers;
            if is_new {
                *view = Arc::new(whole);
            }
            return is_new;
        }

        // The view has the first changes already if two nodes have sent them.
        let Some(overlap) = before.0.checked_sub(self.after.0) else {
            return false;
        };
        let overlap = usize::try_from(overlap).unwrap_or(usize::MAX);
        for changes in self.changes.iter().skip(overlap) {
            Arc::make_mut(view).apply(changes);
        }
        view.version != before
    }
}
