//! Proposes this node's changes to the view, and batches pending proposals into one log entry.
//!
//! A *proposal* is the changes of one caller. A *command* is a batch of proposals, and becomes one log entry.

use std::sync::Arc;

use dchan_core::{Change, MembershipError, Version};
use tokio::sync::{mpsc, oneshot};

use super::call_leader;
use crate::{
    network::{CallError, Request, Response},
    state::{Proposal, Shared, raise_version},
    storage::storage_error,
    types::{Command, CommandId, Epoch, encode},
};

/// The maximum size of a log entry without its changes, in bytes.
const MAX_ENTRY_OVERHEAD: usize = 128;

/// Queues changes to the membership view, and waits until a leader has committed or refused them, or this node stops.
/// Returns the version of the view that has them, which this node may not have yet. If the future is dropped, they may
/// still be committed.
pub(crate) async fn propose(
    shared: &Shared,
    changes: Vec<Change>,
) -> Result<Version, MembershipError> {
    let len = encode(&changes).map_err(storage_error)?.len();
    let max = shared.config.limits.entry - MAX_ENTRY_OVERHEAD;
    if len > max {
        return Err(MembershipError::TooLarge { len, max });
    }

    let (reply, response) = oneshot::channel();
    let proposal = Proposal { changes, len, reply };
    let committed = async {
        shared.proposals.send(proposal).await.map_err(|_| MembershipError::Stopped)?;
        let outcome = response.await.map_err(|_| MembershipError::Stopped)?;
        outcome.map_err(MembershipError::Refused)
    };

    tokio::select! {
        biased;
        () = shared.tasks.stop.cancelled() => Err(MembershipError::Stopped),
        version = committed => version,
    }
}

/// Like [`propose`], but returns only when the view of this node has the changes. Fails as soon as openraft on this
/// node has failed.
pub(crate) async fn apply(
    shared: &Shared,
    changes: Vec<Change>,
) -> Result<Version, MembershipError> {
    let applied = async {
        loop {
            let version = propose(shared, changes.clone()).await?;

            let mut view = shared.peers.view.subscribe();
            let reached = view.wait_for(|view| view.version >= version).await;
            let seen = reached.map_err(|_| MembershipError::Stopped)?.version;

            // A recovery of the cluster raises the version too, into a new epoch, but may have lost the changes. They
            // are proposed again in that case.
            if Epoch::of(seen.0) == Epoch::of(version.0) {
                return Ok(version);
            }
        }
    };

    tokio::select! {
        biased;
        fault = shared.state.raft_fault.wait() => Err(shared.error_for_fault(fault)),
        () = shared.tasks.stop.cancelled() => Err(MembershipError::Stopped),
        version = applied => version,
    }
}

/// Batches queued proposals into commands, sends one command at a time to the leader, and returns the results to the
/// callers. A node's changes are thus applied in call order, and the sequence number of its last command is enough to
/// deduplicate a retry.
pub(crate) async fn send_proposals(shared: Arc<Shared>, mut queue: mpsc::Receiver<Proposal>) {
    let max = shared.config.limits.entry - MAX_ENTRY_OVERHEAD;
    // The incarnation rises at each start of the node, so it orders the commands of its successive processes.
    let first_incarnation = shared.instance().incarnation.0;
    let mut sequence = 0;
    // A proposal that was taken from the queue, and did not fit into the last batch.
    let mut left_over = None;
    loop {
        let first = match left_over.take() {
            Some(proposal) => Some(proposal),
            None => queue.recv().await,
        };
        let Some(first) = first else {
            return;
        };
        let (batch, rest) = take_batch(first, &mut queue, max);
        left_over = rest;

        sequence += 1;
        let id =
            CommandId { node: shared.me.id, boot: shared.me.boot, first_incarnation, sequence };
        shared.telemetry().count_command(batch.len());

        let (replies, changes): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|proposal| (proposal.reply, proposal.changes)).unzip();
        let command = match Command::new(id, &changes.concat()) {
            Ok(command) => command,
            Err(error) => {
                // The replies are dropped, so the callers fail as if the membership had stopped.
                tracing::error!(%error, "changes cannot be encoded");
                continue;
            }
        };

        let committed = commit(&shared, command).await;
        if let Ok(version) = &committed {
            // A node that runs no Raft then fetches this version at once, instead of waiting until it is pushed.
            raise_version(&shared.state.watching.own_version, *version);
        }

        for reply in replies {
            // An error means that the caller no longer waits.
            let _ = reply.send(committed.clone());
        }
    }
}

/// Returns `first` with as many queued proposals as fit into `max` bytes. The second value is the next one, which was
/// taken from the queue and did not fit.
fn take_batch(
    first: Proposal,
    queue: &mut mpsc::Receiver<Proposal>,
    max: usize,
) -> (Vec<Proposal>, Option<Proposal>) {
    let mut len = first.len;
    let mut batch = vec![first];
    while let Ok(next) = queue.try_recv() {
        len += next.len;
        if len > max {
            return (batch, Some(next));
        }
        batch.push(next);
    }
    (batch, None)
}

/// Retries a command until a leader has committed or refused it.
async fn commit(shared: &Shared, command: Command) -> Result<Version, String> {
    let times = &shared.config.times;
    let mut backoff = shared.backoff(times.backoff_max.min(times.election_min));
    let mut log_backoff = shared.log_backoff();
    loop {
        match call_leader(shared, Request::Propose(command.clone())).await {
            Ok(Response::Committed(version)) => return Ok(version),
            Ok(Response::Refused(reason)) | Err(CallError::Refused(reason)) => return Err(reason),
            Ok(response) => {
                tracing::debug!(%command, ?response, "not committed yet");
            }
            Err(error) => {
                tracing::debug!(%command, %error, "not committed yet");
            }
        }

        log_backoff.log_waiting("a membership change", &shared.config.founders);
        shared.pause_until_new_leader(backoff.next_wait()).await;
    }
}
