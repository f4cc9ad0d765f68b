//! Leases never overlap, and their tokens rise (`docs/schedules.md`).

use std::time::Duration;

use super::{Run, Verdict, require};
use crate::history::{Entry, Event, SingletonEvent};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let mut last = 0;
    for Entry { at, event, .. } in run.history {
        let Event::Singleton(event) = event else {
            continue;
        };
        match event {
            SingletonEvent::Began(token, valid) => {
                require!(valid.is_empty(), "the lease {token} overlaps {valid:?}");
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
        }
    }
    Ok(())
}
