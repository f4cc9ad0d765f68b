//! A queue never has more jobs than its bound or the founders' memory allow. It refuses a push only if it can have that
//! many, and never one that is a duplicate (`docs/jobs.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use dchan::JobId;

use super::{
    Run, Verdict,
    facts::Message,
    require,
    timeline::{FOREVER, RECOVERY},
};
use crate::{
    history::{Admitted, Event, Outcome},
    plan::overload::{BOUND, BOUNDED, KEY_LEN, MAX_MEMORY, RUNAWAY},
};

/// The number of the runaway producer's jobs whose keys alone would take all the memory that is for the queues.
const MEMORY_IN_JOBS: usize = MEMORY_FOR_QUEUES / (2 * KEY_LEN);
const MEMORY_FOR_QUEUES: usize = MAX_MEMORY as usize / 8;
/// The memory of a delayed job without a key or a group (`docs/performance.md#size-the-founders`).
const MEMORY_OF_JOB: usize = 115;

/// What is known of the jobs of one queue, at some place in the history.
#[derive(Default)]
struct Jobs {
    surely_present: BTreeSet<JobId>,
    /// The jobs that may have been added, each with the place from which on it is surely gone.
    maybe_present: BTreeMap<JobId, Option<usize>>,
    /// The place at which the last push of each job began.
    offered: BTreeMap<JobId, usize>,
}

pub(super) fn check(run: &Run<'_>) -> Verdict {
    // A recovery may undo pushes, discards and the bound itself.
    if run.timeline.may_rewind(&(Duration::ZERO..FOREVER)) {
        return Ok(());
    }

    let mut queues: BTreeMap<&str, Jobs> = BTreeMap::new();
    for (place, entry) in run.history.iter().enumerate() {
        match entry.event {
            Event::OverloadOffered(queue, id) => {
                let jobs = queues.entry(queue).or_default();
                jobs.maybe_present.insert(id, None);
                jobs.offered.insert(id, place);
            }
            // The small queues share a reserve, which the backlogs of the others can use up
            // (`docs/runbooks.md#make-room-for-jobs`).
            Event::OverloadPushed(BOUNDED, id, Admitted::NoMemory)
                if may_have_large_backlog(run, &(entry.at..entry.at)) =>
            {
                let is_duplicate = queues.entry(BOUNDED).or_default().surely_present.contains(&id);
                require!(!is_duplicate, "{BOUNDED} refuses {id}, which it has");
            }
            Event::OverloadPushed(queue, id, admitted) => {
                let displaced = largest_contents(run, entry.at) / (2 * KEY_LEN);
                queues.entry(queue).or_default().on_pushed(queue, id, admitted, displaced)?;
            }
            Event::OverloadDiscarding(id) => {
                queues.entry(BOUNDED).or_default().surely_present.remove(&id);
            }
            Event::OverloadDiscarded(id) => {
                queues.entry(BOUNDED).or_default().maybe_present.insert(id, Some(place));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether so many jobs may wait during this period that their queue is refused together with the runaway producer's. That
/// takes a sixteenth of the memory.
pub(super) fn may_have_large_backlog(run: &Run<'_>, period: &Range<Duration>) -> bool {
    let is_done = |job: &Message<'_>| {
        job.handouts.iter().any(|one| {
            one.outcome == Some(Outcome::Done) && one.ended_at() + RECOVERY < period.start
        })
    };
    let waiting = run
        .facts
        .replicated()
        .filter(|job| job.offered.at <= period.end && !is_done(job));
    run.plan.has_overload && waiting.count() * MEMORY_OF_JOB > MEMORY_FOR_QUEUES / 16
}

/// Whether a refusal shows that all memory is taken, and an eighth of it by the small queues, which are then refused too.
pub(super) fn are_small_queues_full(why: &str) -> bool {
    let bytes_after = |words: &str| {
        let (number, _) = why.split_once(words)?.1.split_once(" KiB")?;
        Some(number.parse::<usize>().ok()? << 10)
    };
    let (Some(all), Some(large)) = (bytes_after("queues take "), bytes_after("\"runaway\" holds "))
    else {
        return false;
    };
    all >= MEMORY_FOR_QUEUES && all - large >= MEMORY_FOR_QUEUES / 8
}

/// Returns the most memory that the running jobs of other queues can take at this time (`docs/jobs.md#large-jobs`).
fn largest_contents(run: &Run<'_>, at: Duration) -> usize {
    let mut all = 0;
    let mut largest = 0;
    for message in run.facts.messages.values() {
        let is_replicated =
            run.plan.channel(message.channel).is_some_and(|channel| channel.has_replicated);
        if is_replicated && message.offered.at <= at {
            all += message.content.len;
            largest = largest.max(message.content.len);
        }
    }

    // Running jobs get half of the memory, which the last of them may exceed.
    all.min(MEMORY_FOR_QUEUES / 2 + largest)
}

impl Jobs {
    /// `displaced` is the number of the runaway producer's jobs whose memory running jobs may have.
    fn on_pushed(
        &mut self,
        queue: &str,
        id: JobId,
        admitted: Admitted,
        displaced: usize,
    ) -> Verdict {
        let most = if queue == RUNAWAY { MEMORY_IN_JOBS } else { BOUND };
        let began = self.offered[&id];
        let is_duplicate = self.surely_present.contains(&id);
        let others = self.maybe_present.iter().filter(|(other, _)| **other != id);
        let possible = others.filter(|(_, gone)| gone.is_none_or(|gone| gone > began)).count();

        match admitted {
            Admitted::Yes => {
                self.surely_present.insert(id);
                require!(
                    self.surely_present.len() <= most,
                    "{queue} has more than {most} jobs with {id}"
                );
                return Ok(());
            }
            Admitted::Perhaps => return Ok(()),
            Admitted::AtBound => {
                require!(
                    queue == BOUNDED && possible >= most,
                    "{queue} refuses {id} at its bound, with {possible} jobs"
                );
            }
            Admitted::NoMemory => {
                // The other queues of the run take some of the memory, too.
                require!(
                    queue == RUNAWAY && possible + displaced >= most / 2,
                    "{queue} lacks memory for {id}, with {possible} jobs"
                );
                require!(!is_duplicate, "{queue} refuses {id}, which it has");
            }
            Admitted::No => {}
        }

        if !is_duplicate {
            self.maybe_present.remove(&id);
        }
        Ok(())
    }
}
