//! Asks the leader for the current view, ahead of the batch that would bring it (rule `view-freshness`).

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use dchan_core::{Addr, NodeId, Version};

use super::update;
use crate::{
    network::{CallError, Request, Response, ViewRequest},
    state::Shared,
};

/// Returns the version of the leader's view. `None` if this node leads, or no leader answers.
///
/// One request is in flight at a time, and it serves all callers that came before it was sent.
pub(crate) async fn refresh(shared: &Shared) -> Option<Version> {
    let refreshes = &shared.state.watching.refreshes;
    let begun_before = refreshes.begun.load(SeqCst);
    let mut last = refreshes.last.lock().await;
    if last.number > begun_before {
        return last.version;
    }

    let leader = shared.leader().or_else(|| shared.state.leader_hint.lock().leader());
    let (id, addr) = leader.filter(|(id, _)| *id != shared.me.id)?;
    let number = refreshes.begun.fetch_add(1, SeqCst) + 1;
    let answer = ask_leader(shared, id, &addr).await;
    if let Err(error) = &answer {
        tracing::debug!(peer = %id, %error, "no current view from the leader");
    }

    last.number = number;
    last.version = answer.ok();
    last.version
}

/// Requests the changes that this node's view lacks, and returns the version that they lead to.
async fn ask_leader(shared: &Shared, id: NodeId, addr: &Addr) -> Result<Version, CallError> {
    let timeout = shared.config.times.request;
    let own = shared.view().version;
    let request = ViewRequest { since: Some(own), until: own, part: None, follows: false };
    let Response::View(changed) =
        shared.peers.call(id, addr, Request::View(request), timeout).await?
    else {
        return Err(CallError::Unexpected);
    };

    // A node with Raft gets the changes from its log, and a watcher that needs a whole view gets it from its source.
    let takes_changes =
        !shared.raft.initialized() && !shared.state.watching.needs_whole_view.load(Relaxed);
    if takes_changes && changed.whole.is_none() && !update::apply(shared, &changed, None) {
        return Err(CallError::Unexpected);
    }
    Ok(changed.version())
}
