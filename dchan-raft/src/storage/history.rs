//! A bounded history of view changes, from which watchers get incremental updates.

use std::collections::VecDeque;

use bytes::Bytes;
use dchan_core::{Change, Version, View};

use crate::types::{CodecError, encode};

/// The maximum number of versions, and of bytes, in the history.
const MAX_VERSIONS: usize = 4096;
const MAX_BYTES: usize = 1 << 20;

/// The most recent changes of the membership view, for watchers.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The version before the first of `changes`.
    start: Version,
    /// The encoded changes of each version, as they were committed.
    changes: VecDeque<Bytes>,
    /// The size of `changes`, in bytes.
    bytes: usize,
    /// The most recently encoded complete view, with its version.
    whole: Option<(Version, Bytes)>,
}

impl History {
    /// The newest version.
    pub(crate) fn version(&self) -> Version {
        Version(self.start.0 + self.changes.len() as u64)
    }

    /// Adds the changes of the next version, and forgets the oldest ones if there are too many.
    pub(super) fn push(&mut self, changes: Bytes) {
        self.bytes += changes.len();
        self.changes.push_back(changes);

        while self.changes.len() > MAX_VERSIONS || self.bytes > MAX_BYTES {
            let Some(oldest) = self.changes.pop_front() else {
                return;
            };
            self.bytes -= oldest.len();
            self.start.0 += 1;
        }
    }

    /// Clears the history and restarts it at this version, because the changes that led to it are unknown.
    pub(super) fn restart(&mut self, version: Version) {
        *self = Self { start: version, ..Self::default() };
    }

    /// Returns the changes after a version, up to `max` bytes, but at least those of one version. Returns `None` if
    /// they are no longer in the history, or if the version is newer than the latest one.
    pub(crate) fn since(&self, version: Version, max: usize) -> Option<Vec<Bytes>> {
        let skipped = usize::try_from(version.0.checked_sub(self.start.0)?).ok()?;
        if skipped > self.changes.len() {
            return None;
        }

        let mut selected = Vec::new();
        let mut bytes = 0;
        for changes in self.changes.range(skipped..) {
            let is_first = bytes == 0;
            bytes += changes.len();
            if bytes > max && !is_first {
                break;
            }
            selected.push(changes.clone());
        }
        Some(selected)
    }

    /// Returns a complete view as an encoded `Vec<Change>`, with its version. This is either `view`, or a cached
    /// earlier view whose later changes are in the history. If the cached view has the version `pinned`, it is always
    /// the one returned.
    pub(crate) fn whole(
        &mut self,
        view: &View,
        pinned: Option<Version>,
    ) -> Result<(Version, Bytes), CodecError> {
        if let Some((version, data)) = &self.whole {
            // A watcher that has the first parts of this version can go on with no other. One that has those of an
            // earlier version begins again like a new watcher, and so does not evict the view that others are fetching.
            if pinned == Some(*version) || self.is_recent(*version, data.len()) {
                return Ok((*version, data.clone()));
            }
        }

        let whole = (view.version, encode(&changes_to(view))?);
        self.whole = Some(whole.clone());
        Ok(whole)
    }

    /// Whether a cached view of `view_bytes` is still worth sending: the changes since its version are in the history,
    /// and take less than a quarter of its size.
    fn is_recent(&self, version: Version, view_bytes: usize) -> bool {
        let Some(changes) = self.since(version, usize::MAX) else {
            return false;
        };
        let change_bytes: usize = changes.iter().map(Bytes::len).sum();
        change_bytes * 4 < view_bytes
    }
}

/// Returns the changes that build this view from an empty one.
fn changes_to(view: &View) -> Vec<Change> {
    let mut changes = Vec::with_capacity(view.nodes.len() + view.receivers.len());
    for (id, entry) in view.nodes.iter() {
        changes.push(Change::Node { id: *id, entry: entry.clone() });
    }
    for ((namespace, id), node) in view.receivers.iter() {
        changes.push(Change::Receiver { namespace: namespace.clone(), id: *id, node: *node });
    }
    changes
}

#[cfg(test)]
mod tests {
    use dchan_core::{Boot, Namespace, NodeId, ReceiverId};

    use super::*;

    #[test]
    fn old_changes_are_forgotten() {
        let mut history = History::default();
        history.restart(Version(7));
        assert_eq!(history.since(Version(7), 100), Some(vec![]));
        let changes = |len: usize| Bytes::from(vec![0; len]);
        history.push(changes(60));
        history.push(changes(50));
        assert_eq!(history.since(Version(7), 100), Some(vec![changes(60)]));
        assert_eq!(history.since(Version(8), 10), Some(vec![changes(50)]), "one at least");
        assert_eq!((history.since(Version(6), 100), history.since(Version(10), 100)), (None, None));
        history.push(changes(MAX_BYTES - 60));
        assert_eq!(history.version(), Version(10));
        assert_eq!(history.since(Version(7), 100), None);
        assert_eq!(history.since(Version(8), MAX_BYTES).unwrap().len(), 2);
    }

    #[test]
    fn a_slow_watcher_does_not_make_another_begin_again() {
        let mut history = History::default();
        let mut view = View::default();
        let namespace = Namespace::new("a name that is longer than the change").unwrap();
        view.receivers
            .insert((namespace, ReceiverId { boot: Boot(1), counter: 1 }), NodeId(1));
        let mut change = |history: &mut History, bytes: usize| {
            history.push(Bytes::from(vec![0; bytes]));
            view.version = history.version();
            view.clone()
        };

        // Much changes while the slow watcher has the first part, so the quick one gets a later version.
        let first = change(&mut history, 1);
        let (slow, _) = history.whole(&first, None).unwrap();
        let second = change(&mut history, 1000);
        let (quick, _) = history.whole(&second, None).unwrap();
        assert!(slow < quick);

        let third = change(&mut history, 1);
        assert_eq!(history.whole(&third, Some(slow)).unwrap().0, quick);
        assert_eq!(history.whole(&third, Some(quick)).unwrap().0, quick);
    }
}
