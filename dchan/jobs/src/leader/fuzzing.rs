//! The decisions of a leader without a node or Raft, for tests and the fuzzers.

use std::time::Duration;

use bytes::Bytes;
use dchan_core::internal::retry::Failure;
use tokio::sync::oneshot;

use super::{
    agenda::{Agenda, Requester},
    capacity::Resources,
    proposal::{Conditions, Proposal},
};
use crate::{protocol::Request, state::State};

/// The maximum size of a job, in bytes.
const MAX_MESSAGE: u64 = 1 << 20;
/// An arbitrary time on the wall clock, in milliseconds since 1970.
const WALL: u64 = 1 << 40;

/// Returns the command and the payloads of the entry that a new leader makes of a request, unless it refuses it. The
/// entry also fails the first lent job, which uses the settings that clients have sent.
pub(crate) fn propose(
    state: &State,
    request: Request,
    is_full: bool,
    now: Duration,
) -> Option<(Bytes, Vec<Bytes>)> {
    request.check(MAX_MESSAGE).ok()?;

    let mut agenda = Agenda::new(state, now);
    agenda.timetable.set_offset(WALL as i64, state, now.as_millis() as u64);
    if let Some(job) = agenda.running().min() {
        let failure = Failure::Failed("busy".into(), None);
        agenda.fail_attempt(state, job, &failure);
    }
    agenda.add_request(request, Requester { node: None, answer: oneshot::channel().0 })?;

    let conditions = Conditions {
        max_message: MAX_MESSAGE,
        full: is_full.then(|| "no room".into()),
        now,
        wall: WALL,
        epoch: 0,
        has_leader_lease: true,
    };
    let proposal = Proposal::build(&mut agenda, state, &conditions, &Resources::default());
    assert_eq!(proposal.waiters.len(), 1, "a valid request fits into an entry");
    Some((proposal.entry.encode(), proposal.payloads))
}
