//! Finds the *stalled* founders: those that run, but whose replicas are neither in step nor getting closer to that, for
//! whatever reason.
//!
//! A replica is *in step* if it has all entries that were committed a moment ago. It makes *progress* whenever it takes
//! entries or a part of a snapshot.

use std::{collections::BTreeMap, time::Duration};

use dchan_core::{Founder, NodeId};
use tokio::time::Instant;
use tracing::warn;

use crate::group::{network::followers::Followers, status::ReplicaState, types::MemberId};

/// For how long a founder may be behind without any progress.
const MAX_STALL: Duration = Duration::from_secs(20);

/// The founders that are in the view and not in step. A leader keeps them for one term.
#[derive(Default)]
pub(super) struct Stalls(BTreeMap<NodeId, Behind>);

struct Behind {
    /// When the founder's replica has fallen behind, or has last made progress.
    since: Instant,
    is_stalled: bool,
}

impl Stalls {
    /// Notes the state of a founder's replica. If the replica is stalled while it is catching up, `state` becomes missing.
    pub(super) fn observe(
        &mut self,
        founder: &Founder,
        member: Option<MemberId>,
        state: &mut ReplicaState,
        followers: &Followers,
    ) {
        // A founder that is not in the view is reported as down.
        if *state == ReplicaState::InStep || !founder.listed {
            self.0.remove(&founder.id);
            return;
        }

        let newly_behind = Behind { since: Instant::now(), is_stalled: false };
        let behind = self.0.entry(founder.id).or_insert(newly_behind);
        let (progressed_at, error) =
            member.map(|member| followers.progress(member)).unwrap_or_default();
        if let Some(progressed_at) = progressed_at {
            behind.since = behind.since.max(progressed_at);
        }

        let was_stalled = behind.is_stalled;
        behind.is_stalled = behind.since.elapsed() >= MAX_STALL;
        if !behind.is_stalled {
            return;
        }

        if *state == ReplicaState::CatchingUp {
            let cause = error.map(|error| format!(": {error}")).unwrap_or_default();
            *state = ReplicaState::Missing(format!("it is behind, and makes no progress{cause}"));
        }
        if let ReplicaState::Missing(reason) = state
            && !was_stalled
        {
            warn!(founder = %founder.addr, %reason, "a founder's copy of the replicated queues has been neither in step nor making progress for {MAX_STALL:?}");
        }
    }

    /// Returns those of these founders that are stalled, and forgets all other nodes.
    pub(super) fn stalled_among(&mut self, founders: &[Founder]) -> Vec<NodeId> {
        self.0.retain(|node, _| founders.iter().any(|founder| founder.id == *node));

        let stalled = self.0.iter().filter(|(_, behind)| behind.is_stalled);
        stalled.map(|(node, _)| *node).collect()
    }
}
