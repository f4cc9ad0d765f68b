//! A chosen id stays taken after its job is done, and is free after its job is removed. A failed job holds neither its key
//! nor room in a bound, and a replaced member leaves its batch complete (`docs/jobs.md`, `docs/topics-and-batches.md`).

use super::{Run, Verdict, replicated::may_skip_time, require};
use crate::history::{Claim, Entry, Event, Reply};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for Entry { at, process, event } in run.history {
        let &Event::Claimed(since, claim, reply) = event else {
            continue;
        };
        let may_be_forgotten = matches!(claim, Claim::IdOfDoneJob(_)) && may_skip_time(run, *at);
        if may_be_forgotten || run.timeline.may_rewind(&(since..*at)) {
            continue;
        }

        require!(reply == expected(claim), "{process:?} gets {reply:?} for {claim:?} at {at:?}");
    }
    Ok(())
}

fn expected(claim: Claim) -> Reply {
    match claim {
        Claim::IdOfForgottenJob
        | Claim::IdOfRemovedJob
        | Claim::KeyOfFailedJob
        | Claim::RoomOfFailedJob => Reply::Added,
        Claim::IdOfDoneJob(job) | Claim::KeyOfRetriedJob(job) | Claim::KeyOfNewerJob(job) => {
            Reply::Known(job)
        }
        Claim::FollowUpOfReplacedMember => Reply::Done,
    }
}
