//! A bounded history of view changes, from which watchers get incremental updates.

use std::collections::VecDeque;

use bytes::Bytes;
use dchan_core::{Change, Version, View};

use crate::types::encode;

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
    bytes: usize,
    /// The most recently encoded complete view.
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
        let after = (skipped <= self.changes.len()).then(|| self.changes.range(skipped..))?;
        let mut bytes = 0;
        let fitting = after.take_while(|changes| {
            let is_first = bytes == 0;
            bytes += changes.len();
            is_first || bytes <= max
        });
        Some(fitting.cloned().collect())
    }

    /// Returns a complete view as an encoded `Vec<Change>`, with its version. This is either `view`, or a cached
    /// earlier view whose later changes are in the history. If the cached view has the version `pinned`, it is always
    /// the one returned.
    pub(crate) fn whole(
        &mut self,
        view: &View,
        pinned: Option<Version>,
    ) -> Result<(Version, Bytes), postcard::Error> {
        if let Some((version, data)) = &self.whole
            && (Some(*version) == pinned
                || (pinned.is_none() && self.is_near(*version, data.len())))
        {
            return Ok((*version, data.clone()));
        }
        let whole = (view.version, encode(&changes_to(view))?);
        self.whole = Some(whole.clone());
        Ok(whole)
    }

    /// Whether the changes since a version take less than a quarter of `bytes`.
    fn is_near(&self, version: Version, bytes: usize) -> bool {
        let changes = self.since(version, usize::MAX);
        changes.is_some_and(|changes| changes.iter().map(Bytes::len).sum::<usize>() * 4 < bytes)
    }
}

/// Returns the changes that build this view from an empty one.
fn changes_to(view: &View) -> Vec<Change> {
    let nodes = view
        .nodes
        .iter()
        .map(|(id, entry)| Change::Node { id: *id, entry: entry.clone() });
    let receivers = view.receivers.iter().map(|((namespace, id), node)| Change::Receiver {
        namespace: namespace.clone(),
        id: *id,
        node: *node,
    });
    nodes.chain(receivers).collect()
}

#[cfg(test)]
mod tests {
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
}
