//! Decodes a view update, and applies it on a watcher.

use std::sync::Arc;

use dchan_core::{Change, ClusterId, Version, View};

use crate::{
    network::ViewUpdate,
    state::Shared,
    telemetry::Malformed,
    types::{Epoch, decode},
};

/// The decoded view data of an update.
pub(crate) struct DecodedUpdate {
    /// The whole view of the version `after`, if the update has it.
    whole: Option<View>,
    after: Version,
    changes: Vec<Vec<Change>>,
}

/// Applies an update to this node's view, and publishes its leader and voters. `whole` is the complete encoded view,
/// assembled from its chunks. Returns whether the view has reached the update's version. If not, earlier changes are
/// missing, or the update is invalid or of an earlier epoch. The view never moves backwards.
pub(super) fn apply(shared: &Shared, update: &ViewUpdate, whole: Option<&[u8]>) -> bool {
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
    shared.peers.view.send_if_modified(|view| decoded.apply_to(view));
    shared.view().version >= update.version()
}

impl DecodedUpdate {
    /// Decodes an update for a node of this cluster. An error says what is wrong with it.
    pub(crate) fn decode(
        cluster: Option<ClusterId>,
        update: &ViewUpdate,
        whole: Option<&[u8]>,
    ) -> Result<Self, &'static str> {
        if update.version().0 >= u64::MAX / 2 {
            return Err("a version that is out of range");
        }
        let changes = update.changes.iter().map(|changes| decode(changes));
        let changes = changes.collect::<Result<_, _>>();
        let changes = changes.map_err(|_| "changes that cannot be decoded")?;
        let whole = match whole {
            None => None,
            Some(whole) => {
                let entries: Vec<Change> =
                    decode(whole).map_err(|_| "a view that cannot be decoded")?;
                let mut view = View::default();
                view.cluster = cluster;
                view.apply(&entries);
                view.version = update.after;
                Some(view)
            }
        };
        Ok(Self { whole, after: update.after, changes })
    }

    /// Adds what is new to a view, and returns whether there was anything. Does nothing if earlier changes are missing.
    pub(crate) fn apply_to(self, view: &mut Arc<View>) -> bool {
        let before = view.version;
        if let Some(mut whole) = self.whole.filter(|whole| whole.version > before) {
            whole.leader = view.leader;
            *view = Arc::new(whole);
        }
        let known = view.version.0.checked_sub(self.after.0);
        // Some changes are already known if two nodes have sent them.
        let new = known.and_then(|known| self.changes.get(usize::try_from(known).ok()?..));
        new.into_iter().flatten().for_each(|changes| Arc::make_mut(view).apply(changes));
        view.version != before
    }
}
