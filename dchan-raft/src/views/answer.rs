//! Answers a watcher's request for the view.

use std::hash::{DefaultHasher, Hash, Hasher};

use dchan_core::{NodeId, Version};

use crate::{
    network::{Response, ViewPart, ViewRequest, ViewUpdate},
    state::{Known, Shared},
};

/// The maximum size of the changes in one message, in bytes.
pub(super) const MAX_CHANGE_BYTES: usize = 1 << 20;

/// Responds to a watcher with the changes since its version, or with a chunk of the complete view. The response is
/// [`Response::NotLeader`] if this node has no current log, and [`Response::Retry`] if its view is too old.
pub(crate) fn answer(shared: &Shared, from: NodeId, request: ViewRequest) -> Response {
    if shared.current_raft().is_none() {
        return Response::NotLeader(shared.leader());
    }
    let view = shared.view();
    if view.version < request.until.max(request.since.unwrap_or_default()) {
        return Response::Retry;
    }
    let mut update = unchanged(shared);
    let mut history = shared.store.history().lock();
    let since = request.since.filter(|_| request.part.is_none());
    let changes = since.and_then(|since| history.since(since, MAX_CHANGE_BYTES));
    if let (Some(since), Some(changes)) = (since, changes) {
        (update.after, update.changes) = (since, changes);
    } else {
        let whole = history.whole(&view, request.part.map(|(version, _)| version));
        let Ok((version, data)) = whole else {
            return Response::Retry;
        };
        // Restart the transfer if the requested version is no longer cached.
        let offset = request.part.filter(|(pinned, _)| *pinned == version);
        let offset = offset.map_or(0, |(_, offset)| offset as usize).min(data.len());
        let end = data.len().min(offset + shared.config.limits.snapshot_chunk);
        let (total, part) = (data.len() as u64, data.slice(offset..end));
        update.whole = Some(ViewPart { total, offset: offset as u64, data: part });
        update.after = version;
        if end < data.len() {
            return Response::View(update);
        }
        update.changes = history.since(version, MAX_CHANGE_BYTES).unwrap_or_default();
    }
    drop(history);
    if request.follows {
        let known = Known { version: update.version(), leadership: leadership(&update) };
        shared.state.watchers.add(from, known);
    }
    Response::View(update)
}

/// An update without changes, which only has the leader and the voters as this node knows them.
pub(super) fn unchanged(shared: &Shared) -> ViewUpdate {
    let view = shared.view();
    let voters = shared.voters().into_iter();
    ViewUpdate {
        leader: view.leader,
        term: shared.term(),
        voters: voters
            .filter_map(|(id, addr)| Some((id, shared.peers.addr_of(id).or(addr)?)))
            .collect(),
        whole: None,
        after: view.version,
        changes: Vec::new(),
    }
}

/// Returns a fingerprint of the update's leader and voters.
pub(super) fn leadership(update: &ViewUpdate) -> u64 {
    let mut hasher = DefaultHasher::new();
    (update.leader, &update.voters).hash(&mut hasher);
    hasher.finish()
}

impl ViewUpdate {
    /// The version that a node has after this update.
    pub(crate) fn version(&self) -> Version {
        Version(self.after.0.saturating_add(self.changes.len() as u64))
    }
}
