//! A deletion removes a queue with all its jobs, or changes nothing. A later queue of that name begins empty.

use super::must_answer;
use crate::{
    history::{Deletion, Effect, Entry, Event},
    model::{Run, Verdict, require},
};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for Entry { at, process, event } in run.history {
        let (Event::Deleted(deletion), Some(process)) = (event, process) else {
            continue;
        };
        let Deletion { since, pushed, effect, listed, reopened } = *deletion;
        if run.timeline.may_rewind(&(since..*at)) {
            continue;
        }

        let is_gone = listed.is_none() && reopened == 0;
        let is_whole = listed == Some(pushed) && reopened == pushed;
        let is_true = match effect {
            Effect::Applied => is_gone,
            Effect::None => is_whole,
            // It can also take effect between the two looks.
            Effect::Unknown => is_gone || is_whole || (listed == Some(pushed) && reopened == 0),
        };
        require!(is_true, "{process:?} sees {deletion:?} at {at:?}");

        let may_fail = !must_answer(run, *process, &(since..*at));
        require!(effect == Effect::Applied || may_fail, "{deletion:?} fails without a cause");
    }
    Ok(())
}
