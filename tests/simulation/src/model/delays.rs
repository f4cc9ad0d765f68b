//! A killed process holds up jobs and broadcasts for no longer than `docs/guarantees.md#failover-times` says.
//!
//! This can only be told on prompt channels, where a consumer is always ready.

use std::{ops::Range, time::Duration};

use super::{
    Run, Verdict,
    facts::{Handout, Message},
    require,
    timeline::{FOREVER, TRANSIT},
};
use crate::history::{End, Ending, Event, Kind, Offer, ProcessId};

/// The promised 2 s, and the time for a redelivery.
const FAILOVER: Duration = Duration::from_millis(2500);

/// In a plan with overload, the founders have so little memory that one running job of this size uses up its queue's share.
const HUGE_JOB: usize = 512 << 10;

pub(super) fn check(run: &Run<'_>) -> Verdict {
    // `Builder::proxied` gives up this promise.
    if run.plan.has_proxies {
        return Ok(());
    }

    for message in run.facts.messages.values() {
        let channel = run.plan.channel(message.channel).filter(|channel| channel.is_prompt);
        let Some(channel) = channel.filter(|_| !message.options.only_tagged) else {
            continue;
        };
        match message.offer {
            // Jobs behind a busy key can use up the memory of the channel.
            Offer::Broadcast if channel.is_keyed && channel.has_sends && channel.has_workers => {}
            Offer::Broadcast => broadcast(run, message)?,
            Offer::Push(_) if channel.has_pauses => {}
            Offer::Send(_) if !message.options.at_least_once => {}
            // The key of a job may move to a consumer that is busy.
            Offer::Send(_)
                if message.options.is_keyed
                    && (channel.has_changing_workers || channel.has_receivers) => {}
            _ => message
                .handouts
                .windows(2)
                .try_for_each(|two| job(run, message, &two[0], &two[1]))?,
        }
    }
    Ok(())
}

/// Checks a broadcast during which there was no fault other than kills.
fn broadcast(run: &Run<'_>, message: &Message<'_>) -> Verdict {
    let period =
        message.offered.at..message.returned_at().min(run.timeline.end_of(message.process));
    let took = period.end - period.start;
    if took <= FAILOVER || !run.is_complete {
        return Ok(());
    }
    let recently = period.start.saturating_sub(FAILOVER)..period.end;
    let is_recent = |process: &&ProcessId| recently.contains(&run.timeline.end_of(**process));
    let kills = run.facts.nodes.keys().filter(is_recent).count() as u32;
    let own = run.facts.ends[&message.origin]
        .messages
        .iter()
        .map(|id| &run.facts.messages[id]);
    let first = own
        .filter(|one| matches!(one.offer, Offer::Broadcast))
        .map(|one| one.offered.at)
        .min();
    let first = first.unwrap_or(period.start);
    let mut victims = run.facts.nodes.keys().filter(|process| {
        (period.start.saturating_sub(run.plan.lane())..period.end)
            .contains(&run.timeline.end_of(**process))
    });
    if victims.any(|victim| may_be_undialled(run, *victim, first)) {
        return Ok(());
    }
    let is_calm = run.timeline.is_calm_but_for(period.clone(), |_, how| how == Ending::Killed)
        && !has_slow_start(run, &period);
    require!(!is_calm || took <= FAILOVER * kills, "the broadcast {:?} takes {took:?}", message.id);
    Ok(())
}

/// Checks the next attempt of a job whose worker was killed.
fn job(run: &Run<'_>, message: &Message<'_>, first: &Handout, next: &Handout) -> Verdict {
    let killed = run.timeline.end_of(first.process);
    if first.outcome.is_some() || next.began.at <= killed + FAILOVER || !message.retried.is_empty()
    {
        return Ok(());
    }

    // The job has failed over in time if it then waited at a worker that did not ask for jobs.
    if let Some(idle) = &run.facts.ends[&next.end].idle
        && idle.start <= killed + FAILOVER
        && (idle.end..=idle.end.saturating_add(TRANSIT / 2)).contains(&next.began.at)
    {
        return Ok(());
    }

    let has_worker = run.facts.consumers(message.channel).any(|end| {
        let is_steady = matches!(end.kind, End::Worker { is_steady: true, .. });
        is_steady
            && end.opened.at + FAILOVER < killed
            && run.timeline.end_of(end.process) > next.began.at
    });
    let is_own = run.facts.processes_of(first.from).any(|home| home == first.process);
    let is_due = has_worker && !is_own && message.content.kind != Kind::Refunded;
    // A further fault can hit the job while it waits for its turn.
    let next_turn = |due: Duration, other: Duration| {
        if other <= due {
            due.max(other + TRANSIT / 2)
        } else {
            due
        }
    };
    let turns = last_attempts_before(run, message, next);
    let due = turns.iter().copied().fold(killed + FAILOVER, next_turn);
    let has_waited_for_turn = turns.last().is_some_and(|last| next.began.at <= *last + TRANSIT / 2);
    let is_calm = is_calm_but_for_kill(run, first.process, first.began.at..due);
    let late = next.began.at - killed;
    require!(
        !(is_due && is_calm) || has_waited_for_turn || lacks_memory(run, message, due),
        "{:?} begins again {late:?} after its worker was killed",
        message.id
    );
    Ok(())
}

/// Whether the queue of a replicated job has used up its share of the leader's memory at this time, so that it lends no job
/// (`docs/jobs.md#large-jobs`).
fn lacks_memory(run: &Run<'_>, message: &Message<'_>, at: Duration) -> bool {
    if !run.plan.has_overload || !matches!(message.offer, Offer::Push(_)) {
        return false;
    }

    let is_running = |handout: &Handout| {
        let ended = handout.ended.map_or(run.timeline.end_of(handout.process), |ended| ended.at);
        (handout.began.at..ended).contains(&at)
    };
    run.facts
        .replicated()
        .filter(|job| job.channel == message.channel && job.content.len > HUGE_JOB)
        .flat_map(|job| &job.handouts)
        .any(is_running)
}

/// A known limit: the last attempts of a replicated queue wait for a commit, and for those before them
/// (`docs/guarantees.md`). If `next` is one of them, returns when the earlier ones began, in order.
fn last_attempts_before(run: &Run<'_>, message: &Message<'_>, next: &Handout) -> Vec<Duration> {
    let most = run.plan.channel(message.channel).map(|channel| channel.max_attempts());
    let is_last = |one: &Handout| one.attempt.map(|attempt| attempt.number as usize) == most;
    let jobs = run.facts.replicated().filter(|job| job.channel == message.channel);
    let has_turn = matches!(message.offer, Offer::Push(_)) && is_last(next);
    let is_ahead = |one: &&Handout| has_turn && is_last(one) && one.began < next.began;
    let mut times: Vec<_> = jobs
        .flat_map(|job| &job.handouts)
        .filter(is_ahead)
        .map(|one| one.began.at)
        .collect();
    times.sort();
    times
}

fn is_calm_but_for_kill(run: &Run<'_>, killed: ProcessId, period: Range<Duration>) -> bool {
    !has_slow_start(run, &period)
        && run
            .timeline
            .is_calm_but_for(period, |process, how| process == killed && how == Ending::Killed)
}

/// A known limit: a node that first needs a process at `since` may not have dialled it by the time that it is killed.
/// A closed port then proves too little (`docs/internals/faults.md#killed-processes`).
fn may_be_undialled(run: &Run<'_>, killed: ProcessId, since: Duration) -> bool {
    let started = run.facts.nodes.get(&killed).map_or(FOREVER, |(_, at)| *at);
    run.timeline.end_of(killed) < since.max(started) + TRANSIT / 2
}

/// A known limit: a new process that waits for a Raft leader keeps the port of the killed one open. Peers then notice
/// the kill only once it has started (`docs/internals/faults.md#killed-processes`).
fn has_slow_start(run: &Run<'_>, period: &Range<Duration>) -> bool {
    let boots = run.history.iter().filter(|entry| matches!(entry.event, Event::Booted));
    boots
        .filter_map(|entry| Some((entry.at, entry.process?)))
        .any(|(booted, process)| {
            let started = run
                .facts
                .nodes
                .get(&process)
                .map_or(run.timeline.end_of(process), |(_, at)| *at);
            started > booted + TRANSIT / 2 && booted <= period.end && period.start <= started
        })
}
