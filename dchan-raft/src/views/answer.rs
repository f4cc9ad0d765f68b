//! Answers a watcher's request for the view.
//!
//! A *watcher* runs no Raft. It names the version of its view (`since`), and gets the later changes from the *history*,
//! which has those of the most recent versions. If that does not reach back far enough, or the watcher names no
//! version, it gets the *whole* view, in parts, with one request for each.

use std::hash::{DefaultHasher, Hash, Hasher};

use dchan_core::{NodeId, Version};

use crate::{
    network::{Response, ViewPart, ViewRequest, ViewUpdate},
    state::{Shared, WatcherProgress},
};

/// The maximum size of the changes in one message, in bytes.
pub(super) const MAX_CHANGE_BYTES: usize = 1 << 20;

/// Responds to a watcher with the changes since its version, or with a part of the whole view. Also subscribes it to
/// later changes if it asks for that. The response is [`Response::NotLeader`] if this node runs no Raft or its log is
/// from before the last recovery, and [`Response::Retry`] if its view is too old.
pub(crate) fn answer(shared: &Shared, from: NodeId, request: ViewRequest) -> Response {
    if shared.current_raft().is_none() {
        return Response::NotLeader(shared.leader());
    }

    // This node may be a follower that lags behind what the watcher has, or needs.
    let view = shared.view();
    let min_version = request.until.max(request.since.unwrap_or_default());
    if view.version < min_version {
        return Response::Retry;
    }

    let mut update = empty_update(shared);
    let mut history = shared.store.history().lock();
    if request.part.is_none()
        && let Some(since) = request.since
        && let Some(changes) = history.since(since, MAX_CHANGE_BYTES)
    {
        update.after = since;
        update.changes = changes;
    } else {
        // The watcher is amid a transfer of the whole view, asks for one, or is further behind than the history goes.
        // All parts must be of one version, so the history caches the encoded view, which may be older than `view`.
        let pinned = request.part.map(|(version, _)| version);
        let Ok((version, encoded)) = history.whole(&view, pinned) else {
            return Response::Retry;
        };

        let offset = match request.part {
            Some((requested, offset)) if requested == version => {
                (offset as usize).min(encoded.len())
            }
            // The transfer begins, or begins again because the requested version is no longer cached.
            _ => 0,
        };
        let end = encoded.len().min(offset + shared.config.limits.snapshot_chunk);
        update.after = version;
        update.whole = Some(ViewPart {
            total: encoded.len() as u64,
            offset: offset as u64,
            data: encoded.slice(offset..end),
        });

        // Only the last part comes with the changes since the cached version, and begins a subscription.
        if end < encoded.len() {
            return Response::View(update);
        }
        update.changes = history.since(version, MAX_CHANGE_BYTES).unwrap_or_default();
    }
    drop(history);

    if request.follows {
        shared.state.watchers.add(from, progress_after(&update));
    }
    Response::View(update)
}

/// An update without changes, which only has the leader and the voters as this node knows them.
pub(super) fn empty_update(shared: &Shared) -> ViewUpdate {
    let view = shared.view();

    let mut voters = Vec::new();
    for (id, member_addr) in shared.voters() {
        // The address in the view may be newer than the one in the Raft membership.
        if let Some(addr) = shared.peers.addr_of(id).or(member_addr) {
            voters.push((id, addr));
        }
    }

    ViewUpdate {
        leader: view.leader,
        term: shared.term(),
        voters,
        whole: None,
        after: view.version,
        changes: Vec::new(),
    }
}

/// Returns what a watcher knows once it has applied the update.
pub(super) fn progress_after(update: &ViewUpdate) -> WatcherProgress {
    let mut hasher = DefaultHasher::new();
    (update.leader, &update.voters).hash(&mut hasher);
    WatcherProgress { version: update.version(), leadership: hasher.finish() }
}

impl ViewUpdate {
    /// The version that a node has after this update.
    pub(crate) fn version(&self) -> Version {
        Version(self.after.0.saturating_add(self.changes.len() as u64))
    }
}
