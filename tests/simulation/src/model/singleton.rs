//! Leases never overlap, and their tokens rise (`docs/schedules.md`). None is granted before the last founder is upgraded, and the
//! refusal names that founder (`docs/upgrading.md`).

use std::time::Duration;

use super::{Run, Verdict, require};
use crate::history::{Entry, Event, ProcessId, SingletonEvent};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let upgraded = run
        .plan
        .has_old_founder()
        .then(|| run.timeline.end_of(ProcessId { machine: 0, run: 0 }));
    let mut last = 0;
    for Entry { at, event, .. } in run.history {
        let Event::Singleton(event) = event else {
            continue;
        };
        match event {
            SingletonEvent::Began(token, valid) => {
                require!(valid.is_empty(), "the lease {token} overlaps {valid:?}");
                require!(
                    Some(*at) >= upgraded,
                    "the lease {token} is granted beside an old founder"
                );
                // After a recovery, that depends on the wall clocks.
                require!(
                    *token > last || run.timeline.may_rewind(&(Duration::ZERO..*at)),
                    "the token {token} follows {last}"
                );
                last = *token;
            }
            SingletonEvent::Polled(token) => {
                require!(*token == last, "the task with the token {token} runs on at {at:?}");
            }
            SingletonEvent::Refused(reason) => {
                require!(
                    upgraded.is_some() && reason.ends_with("upgrade n0:7001"),
                    "the singleton is refused: {reason}"
                );
            }
        }
    }
    Ok(())
}
