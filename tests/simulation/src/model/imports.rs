//! A receiver with `close_when_done` ends after all messages of its senders, even if they have none (`docs/channels.md`).

use std::time::Duration;

use super::{Run, Verdict, require};
use crate::history::{Entry, Event};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for Entry { at, process, event } in run.history {
        let Event::Imported(began, sent, read) = event else {
            continue;
        };

        // A node's view can lag long after a fault. That delays the end, but must not bring it early.
        let since = if read.is_some() { *began } else { Duration::ZERO };
        let expected: Vec<u64> = (0..*sent).collect();
        require!(
            !run.timeline.is_calm(since..*at) || *read == Some(expected),
            "the import on {process:?} has {read:?} of {sent} rows at {at:?}"
        );
    }
    Ok(())
}
