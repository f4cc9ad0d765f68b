//! Commits one entry at a time, with all that has gathered since the last one (group commit).
//!
//! Whoever adds to the agenda wakes the proposer through `has_news`. After a commit, the proposer wakes the feeders of
//! the queues that have changed, the canceller and the clocks.

use std::{sync::Arc, time::Duration};

use dchan_core::{
    Namespace,
    internal::{QueueHost, environment},
};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{
    Leader,
    agenda::Agenda,
    feeder,
    proposal::{Conditions, Proposal, Waiter},
    refusals::{self, BatchOutline},
};
use crate::{
    entry::{Millis, Op, Outcome},
    protocol::{Answer, Cause, Refusal},
    state::{Applied, PacedState, Phase, QueueNumber, State, Verdict, group_time},
};

/// How often the proposer looks whether it has the room and the lease for a tick again, in milliseconds.
const TICK_CHECK_PERIOD: Millis = 100;
/// The longest wait for a delayed job, after which the group's clock is read again.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// What the proposer does next.
enum Next {
    Commit(Proposal),
    /// Waits for news, at most until this time.
    Wait(Option<Instant>),
}

/// Commits entries until the term ends, and starts the feeders of queues that have jobs.
pub(super) async fn run(leader: &Arc<Leader>, feeders: &mut JoinSet<()>) {
    leader.with_mut(|agenda, state| {
        for queue in Vec::from_iter(state.queues_after(None)) {
            // The marks may stem from an earlier term of this member.
            state.clear_paced(queue);
            on_changed(leader, agenda, state, queue, feeders);
        }
    });
    loop {
        let conditions = Conditions {
            message: QueueHost(&leader.node).max_message(),
            full: leader.term.lack_of_room(),
            now: leader.group.now(),
            wall: leader.wall_clock.now(),
            epoch: leader.epoch(),
            has_lease: leader.term.has_lease(),
        };
        let mut proposal =
            match leader.with(|agenda, state| next(leader, agenda, state, &conditions)) {
                Next::Commit(proposal) => proposal,
                Next::Wait(None) => {
                    leader.has_news.notified().await;
                    continue;
                }
                Next::Wait(Some(until)) => {
                    let _is_due = timeout_at(until, leader.has_news.notified()).await;
                    continue;
                }
            };
        let payloads = std::mem::take(&mut proposal.payloads);
        let Ok(applied) = leader.term.commit(proposal.entry.encode(), payloads).await else {
            return;
        };
        leader.with_mut(|agenda, state| {
            account(agenda, state, &proposal, &applied);
            for key in &applied.schedules {
                agenda.timetable.update(state, key, group_time(conditions.now));
                leader.has_schedules.notify_one();
            }
            if !state.jobs().cancelled().is_empty() {
                leader.has_cancellations.notify_one();
            }
            for queue in applied.changed.keys().chain(&proposal.suspended) {
                on_changed(leader, agenda, state, *queue, feeders);
            }
            answer(agenda, state, proposal, applied);
            leader.warn_of_shortages(state);
        });
        while feeders.try_join_next().is_some() {}
    }
}

fn next(leader: &Leader, agenda: &mut Agenda, state: &State, conditions: &Conditions) -> Next {
    let now = group_time(conditions.now);
    let earliest_tick = if conditions.full.is_some() || !conditions.has_lease {
        now.saturating_add(TICK_CHECK_PERIOD)
    } else {
        0
    };
    let tick = agenda.timetable.first_due().map(|due| due.max(earliest_tick));
    let until_due = state.next_due().into_iter().chain(tick).min();
    let until_due = until_due.map(|due| Duration::from_millis(due.saturating_sub(now)));
    let due = until_due.map(|time| Instant::now() + time.min(MAX_SLEEP));
    let outcome = agenda.outcomes.front().map(|first| first.due);
    let deadline = [outcome, due, agenda.leases.next_check(state.singletons())]
        .into_iter()
        .flatten()
        .min();
    let is_due = std::mem::take(&mut agenda.has_skipped)
        || deadline.is_some_and(|deadline| deadline <= Instant::now());
    // An entry only for loans is worth its fsync once a queue runs low.
    let is_low = |queue: &QueueNumber| {
        agenda
            .queues
            .get(queue)
            .is_some_and(|lending| lending.is_running_low(state, *queue))
    };
    if !is_due && agenda.requests.is_empty() && !agenda.hungry.iter().any(is_low) {
        agenda.hungry.clear();
        return Next::Wait(deadline);
    }

    // Each outcome wakes the proposer, so the resources are looked up only for an entry.
    match Proposal::build(agenda, state, conditions, &leader.resources()) {
        proposal if proposal.is_empty() && !is_due => Next::Wait(deadline),
        proposal => {
            agenda.proposed_at = Some(Instant::now());
            for op in &proposal.entry.ops {
                if let Op::Lend { job, is_counted: true } = op {
                    agenda.proposed_counted_loans.push(*job);
                }
            }
            Next::Commit(proposal)
        }
    }
}

/// Updates the agenda after a commit.
fn account(agenda: &mut Agenda, state: &State, proposal: &Proposal, applied: &Applied) {
    agenda.proposed_at = None;
    agenda.proposed_counted_loans.clear();
    agenda.watches.on_ended(&applied.ended);
    for name in &applied.granted {
        agenda.leases.begin(name.clone());
    }
    for (queue, tally) in &applied.changed {
        agenda.queues.entry(*queue).or_default().on_changed(*tally);
    }
    for (queue, job) in &proposal.settled {
        if let Some(lending) = agenda.queues.get_mut(queue) {
            lending.on_settled(*job);
        }
    }
    for (queue, job) in &applied.lent {
        if let Some(lending) = agenda.queues.get_mut(queue)
            && state.jobs().get(*job).is_some()
        {
            lending.loans.hold(*job, state.jobs().options(*job));
        }
    }
    for queue in &proposal.suspended {
        let lending = agenda.queues.entry(*queue).or_default();
        if std::mem::take(&mut lending.is_suspended) {
            lending.loans.drop_removed(state.jobs());
        }
    }
    if agenda.is_stopping {
        // The entry may have been in flight when the feeding stopped.
        for queue in applied.changed.keys() {
            agenda.give_back(state, *queue, |_| true);
        }
    }
}

/// Wakes the feeder of a queue that has changed, or starts one if the queue has its first job.
fn on_changed(
    leader: &Arc<Leader>,
    agenda: &mut Agenda,
    state: &mut PacedState<'_>,
    number: QueueNumber,
    feeders: &mut JoinSet<()>,
) {
    agenda.pace(state, number, leader.group.now());
    let Some(queue) = state.queue(number) else {
        if let Some(lending) = agenda.queues.remove(&number) {
            lending.wake_feeder();
        }
        return;
    };
    agenda.hungry.insert(number);
    let lending = agenda.queues.entry(number).or_default();
    lending.wake_feeder();
    let has_jobs =
        !lending.loans.held().is_empty() || state.jobs().count(number, Phase::Waiting) > 0;
    if lending.feeder.is_none() && has_jobs {
        let wake = lending.feeder.insert(Arc::new(Notify::new())).clone();
        feeders.spawn(environment::task(feeder::run(
            leader.clone(),
            number,
            queue.name.clone(),
            wake,
        )));
    }
}

fn answer(agenda: &mut Agenda, state: &State, proposal: Proposal, applied: Applied) {
    let mut verdicts = applied.verdicts.into_iter();
    let seen = applied.entries;
    for (waiter, client) in proposal.waiters {
        let answer = match waiter {
            Waiter::Fixed(answer) => answer,
            Waiter::Batch(batch) => match verdicts.next() {
                Some(Verdict::Applied(mut outcomes)) => {
                    let refusals =
                        refusals::explain(state, &proposal.reasons, &batch, &mut outcomes);
                    count_refusals(agenda, state, &batch, &refusals);
                    for (outcome, queue) in outcomes.iter_mut().zip(batch.queues()) {
                        refine(agenda, state, queue, outcome);
                    }
                    Answer::Applied {
                        outcomes,
                        seen,
                        full: refusals::summarize(&refusals),
                        refusals,
                    }
                }
                Some(Verdict::Forgotten) | None => Answer::Forgotten { seen },
            },
        };
        // An error means that the client has stopped waiting.
        let _ = client.send(answer);
    }
}

/// Counts the commands for which there was no room.
fn count_refusals(agenda: &mut Agenda, state: &State, batch: &BatchOutline, refusals: &[Refusal]) {
    for refusal in refusals {
        // All commands of a refusal are for one queue.
        let name = refusal.commands.first().and_then(|first| batch.queues().nth(*first));
        if matches!(refusal.cause, Cause::Bound | Cause::Founders)
            && let Some(queue) = name.and_then(|name| state.number_of(name))
        {
            let activity = &mut agenda.queues.entry(queue).or_default().activity;
            activity.pushes_failed += refusal.commands.len() as u64;
        }
    }
}

/// Corrects the state of a known job, as the log does not say whether it is running.
fn refine(agenda: &Agenda, state: &State, queue: &Namespace, outcome: &mut Outcome) {
    if let Outcome::Known { id, state: Some(shown) } = outcome
        && let Some(queue) = state.number_of(queue)
        && let Some((number, job)) = state.jobs().by_id(queue, *id)
        && let Some(lending) = agenda.queues.get(&queue)
    {
        *shown = lending.state_of(number, job);
    }
}
