//! Commits one entry at a time, with all that has gathered since the last one (group commit).
//!
//! Whoever adds to the agenda wakes the proposer through `has_news`. After a commit, the proposer wakes the feeders of
//! the queues that have changed, the canceller and the clocks.
//!
//! A queue *runs low* when so few of its jobs are *held* (lent, but not handed out) that its feeder may soon lack one.
//! A queue is *suspended* while an entry is in flight that may remove its held jobs, or change whether they may begin.
//! A *verdict* is what applying a client's bundle of commands has found.

use std::{sync::Arc, time::Duration};

use dchan_core::{
    Namespace,
    internal::{QueueHost, environment, suspend},
};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{
    Leader,
    agenda::Agenda,
    deletion, feeder,
    proposal::{Conditions, Proposal, Waiter},
    refusals::{self, BundleOutline},
};
use crate::{
    JobStatus,
    entry::{Format, Millis, Op, Outcome},
    protocol::{Answer, Cause, Refusal},
    state::{Applied, PacedState, Phase, QueueNumber, State, Verdict, raft_time},
    view::budget::Budget,
};

/// How often the proposer checks whether the disks and the leader's lease allow a tick again, in milliseconds.
const TICK_CHECK_PERIOD: Millis = 100;
/// How long expired ids wait for an entry that is needed anyway, in milliseconds. Only an entry frees their memory.
const FORGETTING_LINGER: Millis = 1000;

/// What the proposer does next.
enum Next {
    Commit(Proposal),
    /// Waits for news, at most until this time.
    Wait(Option<Instant>),
}

/// Commits entries until the term ends, and starts the feeders of queues that have jobs.
pub(super) async fn run(leader: &Arc<Leader>, feeders: &mut JoinSet<()>) {
    leader.with_mut(|agenda, state| {
        let queues: Vec<_> = state.queues_after(None).collect();
        for queue in queues {
            // The marks of paced groups may stem from an earlier term of this member.
            state.clear_paced(queue);
            on_changed(leader, agenda, state, queue, feeders);
        }
    });

    loop {
        let largest_job = leader.budget.borrow().as_ref().map_or(u64::MAX, Budget::largest_job);
        let conditions = Conditions {
            max_message: QueueHost(&leader.node).max_message().min(largest_job),
            full: leader.term.lack_of_room(),
            now: leader.raft.now(),
            wall: leader.wall_clock.now(),
            epoch: leader.epoch(),
            has_leader_lease: leader.term.has_lease(),
        };

        let next = leader.with(|agenda, state| decide(leader, agenda, state, &conditions));
        let mut proposal = match next {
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
            // This member does not lead any more.
            return;
        };

        leader.with_mut(|agenda, state| {
            await_busy_nodes(leader, agenda, &proposal);
            update_agenda(agenda, state, &proposal, &applied);

            for key in &applied.schedules {
                agenda.timetable.update(state, key, raft_time(conditions.now));
                leader.has_schedules.notify_one();
            }
            if !state.jobs().cancelled().is_empty() {
                leader.has_cancellations.notify_one();
            }

            if agenda.room.is_in_use() {
                leader.has_room_news.notify_one();
            }

            // The feeder of a suspended queue must go on even if the entry has left that queue as it was.
            for queue in applied.changed.keys().chain(&proposal.suspended) {
                on_changed(leader, agenda, state, *queue, feeders);
            }

            answer(leader, agenda, state, proposal, applied);
            leader.warn_of_shortages(state);
        });

        // The set keeps the feeders of deleted queues until they are joined.
        while feeders.try_join_next().is_some() {}
    }
}

/// Builds the next entry if there is a reason for one, and otherwise says how long to wait.
fn decide(leader: &Leader, agenda: &mut Agenda, state: &State, conditions: &Conditions) -> Next {
    if let Some(until) = agenda.busy_nodes.awaited_until() {
        return Next::Wait(Some(until));
    }

    let deadline = next_deadline(agenda, state, conditions);
    let has_skipped = std::mem::take(&mut agenda.has_skipped);
    // Applying any entry raises the state to the latest format.
    let is_outdated = state.format() < Format::LATEST;
    let is_due =
        has_skipped || is_outdated || deadline.is_some_and(|deadline| deadline <= Instant::now());

    // A line of the log needs no entry, but is a reason to wake up.
    let deadline = deadline.into_iter().chain(agenda.actions.write_overdue()).min();

    // An entry only for loans is worth its fsync once a queue runs low.
    if !is_due && agenda.requests.is_empty() && !is_any_running_low(agenda, state) {
        // A feeder wakes the proposer only if its queue is not in this set yet.
        agenda.needing_loans.clear();
        return Next::Wait(deadline);
    }

    // Each outcome wakes the proposer, so the resources are looked up only for an entry.
    let proposal = Proposal::build(agenda, state, conditions, &leader.resources());

    // An entry that is due is committed even if it is empty, because applying it ends delays and removes expired jobs.
    if proposal.is_empty() && !is_due {
        return Next::Wait(deadline);
    }

    // Requests that did not fit into this entry fill the next one without a wait.
    if !agenda.requests.is_empty() {
        agenda.busy_nodes.clear();
    }

    agenda.proposed_at = Some(Instant::now());
    for op in &proposal.entry.ops {
        if let Op::Lend { job, is_counted: true } = op {
            agenda.proposed_counted_loans.push(*job);
        }
    }
    Next::Commit(proposal)
}

/// Returns when an entry is needed even without a request: for a tick, for what is due in the state, for an outcome that has
/// waited long enough, or for the lease of a singleton.
fn next_deadline(agenda: &mut Agenda, state: &State, conditions: &Conditions) -> Option<Instant> {
    let now = raft_time(conditions.now);

    // A tick that cannot be made stays due, and would keep the proposer from sleeping.
    let earliest_tick = if conditions.full.is_some() || !conditions.has_leader_lease {
        now.saturating_add(TICK_CHECK_PERIOD)
    } else {
        0
    };
    let tick_due = agenda.timetable.first_due().map(|due| due.max(earliest_tick));

    let forgetting_due = state.next_forgetting().map(|due| due.saturating_add(FORGETTING_LINGER));

    // Ticks and the state go by Raft time, and the other deadlines by the clock of this process.
    let first_due = [state.next_due(), tick_due, forgetting_due].into_iter().flatten().min();
    let timer_due = first_due.map(|due| {
        let wait = Duration::from_millis(due.saturating_sub(now));
        Instant::now() + wait.min(suspend::MAX_SLEEP)
    });
    let outcome_due = agenda.outcomes.front().map(|first| first.due);
    let lease_due = agenda.singleton_leases.next_check(state.singletons());

    [outcome_due, timer_due, lease_due].into_iter().flatten().min()
}

fn is_any_running_low(agenda: &Agenda, state: &State) -> bool {
    agenda.needing_loans.iter().any(|queue| {
        let lending = agenda.queues.get(queue);
        lending.is_some_and(|lending| lending.is_running_low(state, *queue))
    })
}

/// Lets the next entry wait for those nodes that are busy, among the ones that a commit is about to answer.
fn await_busy_nodes(leader: &Leader, agenda: &mut Agenda, proposal: &Proposal) {
    let commit_time = agenda.proposed_at.map_or(Duration::ZERO, |at| at.elapsed());
    let links = leader.node.links().borrow().clone();

    for node in proposal.waiters.iter().filter_map(|(_, client)| client.node) {
        // The leader's own node has no link.
        let round_trip = links.get(&node).and_then(|link| link.round_trip).unwrap_or_default();
        agenda.busy_nodes.on_answered(node, round_trip, commit_time);
    }
}

/// Updates the agenda after a commit: ends the loans that the entry has settled, holds the jobs that it has lent, and
/// lifts its suspensions.
fn update_agenda(agenda: &mut Agenda, state: &State, proposal: &Proposal, applied: &Applied) {
    agenda.proposed_at = None;
    agenda.proposed_counted_loans.clear();

    agenda.watches.on_ended(&applied.ended);
    agenda.topics.count(&applied.publishes);
    for name in &applied.granted {
        agenda.singleton_leases.begin(name.clone());
    }
    for (queue, tally) in &applied.changed {
        if tally.pushed > 0 {
            agenda.pushed_at = Some(Instant::now());
            agenda.room.on_pushed(*queue, tally.pushed);
        }

        let lending = agenda.queues.entry(*queue).or_default();
        lending.on_changed(*tally);
        if tally.cancelled + tally.expired > 0 {
            lending.loans.prune_unbegun(state.jobs());
            lending
                .redeliveries
                .retain_returned(|id| state.jobs().by_id(*queue, id).is_some());
        }
    }

    // The old loans end before the new ones are held, as they do in the entry.
    for (queue, job) in &proposal.settled {
        if let Some(lending) = agenda.queues.get_mut(queue) {
            lending.on_settled(*job);
        }
    }
    for &(queue, number) in &applied.lent {
        // A later step of the same entry may have removed or postponed the job.
        if let Some(lending) = agenda.queues.get_mut(&queue)
            && let Some(job) = state.jobs().get(number)
            && job.phase == Phase::Lent
        {
            lending.loans.hold(number, state.jobs().options(number));
            if job.loans() == 1 && job.unique().is_some() {
                lending.loans.note_first_loan(number);
            }
        }
    }

    for queue in &proposal.lending {
        if let Some(lending) = agenda.queues.get_mut(queue) {
            lending.on_lent();
        }
    }

    // An entry that removes held jobs has suspended their queue. A queue can be in this list several times.
    for queue in &proposal.suspended {
        let lending = agenda.queues.entry(*queue).or_default();
        if lending.is_suspended {
            lending.is_suspended = false;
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
    // The change may affect which groups must wait for their rate.
    agenda.pace(state, number, leader.raft.now());

    let Some(queue) = state.queue(number) else {
        // The queue is deleted. Its feeder ends when it finds the queue gone from the agenda.
        if let Some(lending) = agenda.queues.remove(&number) {
            lending.wake_feeder();
        }
        return;
    };

    agenda.needing_loans.insert(number);
    let lending = agenda.queues.entry(number).or_default();
    lending.wake_feeder();

    let has_jobs =
        !lending.loans.held().is_empty() || state.jobs().count(number, Phase::Waiting) > 0;
    if lending.feeder.is_none() && has_jobs {
        let wake = Arc::new(Notify::new());
        lending.feeder = Some(wake.clone());
        let feeding = feeder::run(leader.clone(), number, queue.name.clone(), wake);
        feeders.spawn(environment::task(feeding));
    }
}

/// Answers the clients whose requests were in the entry.
fn answer(
    leader: &Leader,
    agenda: &mut Agenda,
    state: &State,
    proposal: Proposal,
    applied: Applied,
) {
    // There is one verdict for each bundle, in the order of the waiters.
    let mut verdicts = applied.verdicts.into_iter();
    // A client sends this count back with its next bundle, which shows that the bundle is newer than this entry.
    let seen = applied.entries;

    for (waiter, client) in proposal.waiters {
        let answer = match waiter {
            Waiter::Fixed(answer) => answer,
            Waiter::Bundle(bundle, logged) => match verdicts.next() {
                Some(Verdict::Applied(mut outcomes)) => {
                    if bundle.is_selection {
                        outcomes = vec![sum_up(&outcomes)];
                    } else if bundle.is_deletion {
                        outcomes = vec![deletion::sum_up(&outcomes)];
                    }
                    for command in &logged {
                        if let Some(outcome) = outcomes.get(command.position) {
                            agenda.actions.on_applied(
                                &leader.node,
                                state,
                                client.node,
                                command,
                                *outcome,
                            );
                        }
                    }

                    let refusals =
                        refusals::explain(state, &proposal.reasons, &bundle, &mut outcomes);
                    count_refusals(agenda, &bundle, &refusals);

                    for (outcome, queue) in outcomes.iter_mut().zip(bundle.queues()) {
                        correct_known_state(agenda, state, queue, outcome);
                    }

                    Answer::Applied { outcomes, seen, refusals }
                }
                Some(Verdict::Forgotten) | None => Answer::Forgotten { seen },
            },
        };

        // An error means that the client has stopped waiting.
        let _ = client.answer.send(answer);
    }
}

/// Returns one outcome for all steps that have changed a page of a selection.
fn sum_up(outcomes: &[Outcome]) -> Outcome {
    let changed = outcomes.iter().map(|outcome| match outcome {
        Outcome::Changed { jobs, .. } => *jobs,
        Outcome::Status(JobStatus::Running) => 1,
        _ => 0,
    });
    Outcome::Changed { jobs: changed.fold(0, u32::saturating_add), rest: None }
}

/// Counts the commands that have failed because a queue was at its bound, or the founders were full.
fn count_refusals(agenda: &mut Agenda, bundle: &BundleOutline, refusals: &[Refusal]) {
    for refusal in refusals {
        let failed = bundle.count_failed(refusal);
        if failed > 0
            && matches!(refusal.cause, Cause::Bound | Cause::Founders)
            && let Some(queue) = refusal.queue
        {
            let lending = agenda.queues.entry(queue).or_default();
            lending.activity.pushes_failed += failed as u64;
            lending.refused_at = Some(Instant::now());
        }
    }
}

/// Corrects the state of a known job, as the log does not say whether it is running.
fn correct_known_state(agenda: &Agenda, state: &State, queue: &Namespace, outcome: &mut Outcome) {
    if let Outcome::Known { id, state: Some(shown) } = outcome
        && let Some(queue) = state.number_of(queue)
        && let Some((number, job)) = state.jobs().by_id(queue, *id)
        && let Some(lending) = agenda.queues.get(&queue)
    {
        *shown = lending.state_of(number, job);
    }
}
