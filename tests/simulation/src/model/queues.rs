//! A job whose push has returned is done, failed or discarded in the end, unless its disk is lost. Ids, unique keys,
//! delays and pauses do what `docs/local-queues.md` says.

use std::{collections::BTreeMap, time::Duration};

use super::{
    Run, Verdict,
    delays::FAILOVER,
    facts::{Handout, Message},
    repeats::may_be_forgotten,
    require,
    timeline::{FOREVER, TRANSIT},
};
use crate::{
    history::{End, Entry, Event, Kind, Offer, Outcome, ProcessId, PushResult},
    plan::{FaultKind, Pauses},
    world::Machine,
};

/// How long a keeper treats the id of a stored job as taken, even if the job is done.
const ID_WINDOW: Duration = Duration::from_secs(11);
/// How long a job that a worker cannot decode stays running, while it waits for another worker.
const UNREADABLE_WAIT: Duration = Duration::from_secs(1);

/// How long the watermark that covers a job may take to reach the disk. An open queue leaves that to the operating system.
const WATERMARK_DELAY: Duration = Duration::from_secs(30);

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for job in run.facts.pushed() {
        result_of_push(run, job)?;
        failover(run, job)?;
        job.handouts.iter().try_for_each(|handout| start(run, job, handout))?;
        if run.is_complete && matches!(job.push, Some(PushResult::Added(_))) {
            fate(run, job)?;
        }
    }
    reserves(run)?;
    pauses(run)?;
    inspections(run)
}

fn result_of_push(run: &Run<'_>, job: &Message<'_>) -> Verdict {
    let (id, Some(result)) = (job.id, job.push) else {
        return Ok(());
    };
    let is_calm = run.timeline.is_calm(job.offered.at..job.returned_at());
    let has_run = !job.handouts.is_empty();
    match result {
        PushResult::Added(_) => {
            let holder = run.facts.pushed().find(|other| is_calm && must_hold(run, other, job));
            require!(holder.is_none(), "{id:?} is added beside {:?}", holder.map(|other| other.id));
        }
        PushResult::Known(known) => {
            // A retry of the push can find the job that its own first request has stored.
            let is_retried = !is_calm && home_of(run, job) != Some(job.process.machine);
            let has_holder = run.facts.pushed().any(|other| may_hold(run, other, job));
            require!(has_holder || is_retried, "{id:?} is known as {known}, which no job has");
            require!(!has_run || is_retried, "{id:?} runs, though its push added nothing");
        }
        PushResult::TooLarge => {
            require!(job.content.len > run.plan.max_message && !has_run, "{id:?} is not too large");
        }
        PushResult::Full(why) | PushResult::Refused(why) => {
            require!(!has_run, "{id:?} runs, though its push was refused: {why}");
            require!(may_fail(run, job, why), "the push of {id:?} fails without a cause: {why}");
        }
        PushResult::Unconfirmed => {
            let is_healthy = run.timeline.is_healthy(job.offered.at..job.returned_at());
            require!(!is_healthy, "the push of {id:?} is unconfirmed without a cause");
        }
    }
    Ok(())
}

/// Checks that a push does not wait for keepers that were already dead when it began.
fn failover(run: &Run<'_>, job: &Message<'_>) -> Verdict {
    let (timeline, period) = (&run.timeline, job.offered.at..job.returned_at());
    let is_remote = !run.plan.machines[job.process.machine].has_disk;
    if !is_remote || job.push.is_none() || period.end - period.start <= FAILOVER {
        return Ok(());
    }
    // In a burst of large jobs, a push first waits for those before it.
    let before = run
        .facts
        .pushed()
        .filter(|other| other.process == job.process && other.id < job.id);
    let turn = before.map(|other| other.returned_at()).filter(|at| period.contains(at)).max();
    let took = period.end - turn.unwrap_or(period.start);
    if took <= FAILOVER || run.plan.has_proxies {
        return Ok(());
    }
    let keepers = || {
        run.facts
            .nodes
            .keys()
            .filter(|process| run.plan.machines[process.machine].is_keeper)
    };
    let ends = || keepers().map(|process| timeline.end_of(*process));
    let is_due = matches!(job.offer, Offer::Push { unique: None, .. })
        && timeline.is_connected(period.clone())
        && keepers().any(|process| is_working_keeper(run, *process, job))
        && !may_be_full(run, job)
        && !ends().any(|end| (period.start..=period.end).contains(&end));
    let dead = ends().filter(|end| *end < period.start).count() as u32;
    require!(!is_due || took <= FAILOVER * dead, "the push of {:?} takes {took:?}", job.id);
    Ok(())
}

/// Whether a push may be refused for this reason.
fn may_fail(run: &Run<'_>, job: &Message<'_>, why: &str) -> bool {
    let (timeline, period) = (&run.timeline, job.offered.at..job.returned_at());
    // Jobs can fill a disk without any fault.
    let is_disk = why.contains("is full") || why.contains("is damaged");
    if run.plan.machines[job.process.machine].has_disk {
        return is_disk || !timeline.is_calm_but_for(period, |_, _| true);
    }
    let has_keeper = run.facts.nodes.keys().any(|process| is_working_keeper(run, *process, job));
    if matches!(job.offer, Offer::Push { unique: Some(_), .. }) {
        let has_kill = timeline.has_fault(FaultKind::Kill, None, Duration::ZERO..period.end);
        return is_disk || !has_keeper || has_kill || !timeline.is_calm(period);
    }
    // Without a unique key, a push fails over to any keeper that works.
    // The error is that of the last keeper, which may be dead while the others are full.
    let is_dead = |process: &ProcessId| {
        run.plan.machines[process.machine].is_keeper && timeline.end_of(*process) < period.end
    };
    let is_full = may_be_full(run, job) && (is_disk || run.facts.nodes.keys().any(is_dead));
    !has_keeper || is_full || !timeline.is_connected(period)
}

/// Whether jobs alone may have filled the disk of a keeper during the push of this one.
fn may_be_full(run: &Run<'_>, job: &Message<'_>) -> bool {
    run.facts.bytes_pushed(job.returned_at()) > Machine::DISK_BYTES / 2
}

/// Whether a process is a keeper that is known, running and has a healthy disk during the whole push of a job.
fn is_working_keeper(run: &Run<'_>, process: ProcessId, job: &Message<'_>) -> bool {
    let (timeline, (_, started)) = (&run.timeline, run.facts.nodes[&process]);
    let has_had =
        |kind, since| timeline.has_fault(kind, Some(process.machine), since..job.returned_at());
    run.plan.machines[process.machine].is_keeper
        && timeline.is_calm(started..started + TRANSIT)
        && started + TRANSIT < job.offered.at
        && timeline.end_of(process) > job.returned_at()
        && !has_had(FaultKind::Damage, Duration::ZERO)
        && !has_had(FaultKind::DiskFull, started)
        && !has_had(FaultKind::DiskLow, job.offered.at.saturating_sub(TRANSIT))
}

/// Whether two jobs have the same id or unique key in queues of the same name.
fn collide(a: &Message<'_>, b: &Message<'_>) -> (bool, bool) {
    let (Offer::Push { id, unique, .. }, Offer::Push { id: other, unique: key, .. }) =
        (a.offer, b.offer)
    else {
        return (false, false);
    };
    let is_rival = a.id != b.id && a.channel == b.channel;
    (is_rival && id.is_some() && id == other, is_rival && unique.is_some() && unique == key)
}

/// Whether `holder` can have had the id or the key of `job` when that was pushed.
fn may_hold(run: &Run<'_>, holder: &Message<'_>, job: &Message<'_>) -> bool {
    let (same_id, same_key) = collide(holder, job);
    if !(same_id || same_key) || job.returned.is_some_and(|returned| holder.offered > returned) {
        return false;
    }
    let is_remote = |one: &Message<'_>| !run.plan.machines[one.process.machine].has_disk;
    let is_remembered =
        same_id && is_remote(job) && job.offered.at < holder.returned_at() + ID_WINDOW;
    let last_done = holder.handouts.iter().filter(|one| one.outcome == Some(Outcome::Done));
    let over = last_done
        .map(Handout::ended_at)
        .chain(holder.discarded.map(|moment| moment.at))
        .max();
    let is_gone = over.is_some_and(|over| {
        over + TRANSIT < job.offered.at
            && run.timeline.is_calm(holder.offered.at..job.returned_at())
    });
    let is_stored = match holder.push {
        Some(PushResult::Known(_)) => {
            !run.timeline.is_calm(holder.offered.at..holder.returned_at())
        }
        Some(PushResult::Refused(_) | PushResult::TooLarge) => false,
        _ => true,
    };
    is_stored && (is_remembered || !is_gone)
}

/// Whether `holder` was certainly in the same queue as `job`, with its id or key, during the whole push of `job`.
fn must_hold(run: &Run<'_>, holder: &Message<'_>, job: &Message<'_>) -> bool {
    let is_later = |moment| job.returned.is_some_and(|returned| returned < moment);
    collide(holder, job) != (false, false)
        && matches!(holder.push, Some(PushResult::Added(_)))
        && holder.returned.is_some_and(|returned| returned < job.offered)
        && home_of(run, job).is_some_and(|home| home_of(run, holder) == Some(home))
        && holder.done().is_none_or(is_later)
        && holder.discarded.is_none_or(is_later)
        && !may_be_destroyed(run, holder)
        && !may_be_duplicate(run, holder)
}

/// Whether a push may have reported `Added` for the job of another push. A retry cannot tell whether the job with its id
/// comes from its own first request.
fn may_be_duplicate(run: &Run<'_>, job: &Message<'_>) -> bool {
    let is_retried = !run.plan.machines[job.process.machine].has_disk
        && !run.timeline.is_calm(job.offered.at..job.returned_at());
    is_retried
        && run
            .facts
            .pushed()
            .any(|other| collide(other, job).0 && may_hold(run, other, job))
}

/// Returns the machine that stores a job, if there is only one possibility.
fn home_of(run: &Run<'_>, job: &Message<'_>) -> Option<usize> {
    let machines = &run.plan.machines;
    let is_only_keeper = machines.iter().filter(|machine| machine.is_keeper).count() == 1;
    let own = Some(job.process.machine).filter(|own| machines[*own].has_disk);
    own.or(is_only_keeper.then_some(0))
}

/// Whether a disk or a damaged queue that may have had the job was given up after its push.
pub(super) fn may_be_destroyed(run: &Run<'_>, job: &Message<'_>) -> bool {
    let home = home_of(run, job);
    let is_home = |at: usize| home.map_or(run.plan.machines[at].is_keeper, |home| home == at);
    let since = job.offered.at..FOREVER;
    let mut machines = (0..run.plan.machines.len()).filter(|at| is_home(*at));
    let has_had = |kind, at| run.timeline.has_fault(kind, Some(at), since.clone());
    // A power failure can set back the watermark that would have revealed the damage (`docs/internals/files.md`).
    let is_damage_hidden = |at| {
        let just_after = job.offered.at..job.returned_at() + WATERMARK_DELAY;
        // A process that has ended in that time has left the watermark without an fsync.
        let ends = [FaultKind::PowerLoss, FaultKind::Kill, FaultKind::Damage];
        has_had(FaultKind::Damage, at)
            && has_had(FaultKind::PowerLoss, at)
            && ends
                .into_iter()
                .any(|kind| run.timeline.has_fault(kind, Some(at), just_after.clone()))
    };
    machines.any(|at| has_had(FaultKind::DiskLost, at) || is_damage_hidden(at))
        || run.history[job.offered.line..].iter().any(|entry| {
            matches!(entry.event, Event::QueueAbandoned(queue, _) if queue == job.channel)
                && entry.process.is_some_and(|process| is_home(process.machine))
        })
}

fn start(run: &Run<'_>, job: &Message<'_>, handout: &Handout) -> Verdict {
    let (id, Offer::Push { delay, .. }) = (job.id, job.offer) else {
        return Ok(());
    };
    let period = job.offered.at..handout.began.at;
    // After a restart, the rest of a delay is computed from the wall clock, in whole milliseconds.
    let has_jumped = run.timeline.has_fault(FaultKind::ClockJump, None, period.clone());
    let is_due = handout.began.at >= job.offered.at + delay || !job.retried.is_empty();
    require!(is_due || has_jumped, "{id:?} begins before its delay of {delay:?} has passed");
    if let (Some(PushResult::Added(pushed)), Some(attempt)) = (job.push, handout.attempt) {
        require!(attempt.job == Some(*pushed), "{id:?} has another id than its push returned");
    }
    let is_discarded = job.discarded.is_some_and(|discarded| discarded < handout.began);
    let may_return = !run.timeline.is_calm(period) || may_be_forgotten(run, job, handout);
    require!(!is_discarded || may_return, "{id:?} begins after it was discarded");
    Ok(())
}

fn fate(run: &Run<'_>, job: &Message<'_>) -> Verdict {
    let id = job.id;
    let is_over = job.done().is_some() || job.discarded.is_some() || job.is_left_failed;
    require!(
        is_over || may_be_duplicate(run, job) || may_be_destroyed(run, job),
        "{id:?} was stored, and is lost without a cause"
    );
    if job.is_left_failed && run.timeline.is_calm(job.offered.at..FOREVER) {
        let most = run.plan.channel(job.channel).map_or(0, |channel| channel.max_attempts());
        let failures = job.handouts.iter().filter(|handout| handout.has_failed()).count();
        let is_refused =
            job.handouts.iter().any(|handout| handout.outcome == Some(Outcome::Refused));
        require!(is_refused || failures >= most, "{id:?} has failed with attempts left");
    }
    Ok(())
}

/// Checks that no push eats into the reserve of a disk, which is a quarter of it.
fn reserves(run: &Run<'_>) -> Verdict {
    for (line, Entry { event, .. }) in run.history.iter().enumerate() {
        let Event::StoredWithFree(id, free) = event else {
            continue;
        };
        // Another program may have freed the space and taken it again.
        let mut meanwhile = run.history[run.facts.messages[id].offered.line..line].iter();
        let has_changed = meanwhile.any(|entry| matches!(entry.event, Event::FaultBegan(..)));
        let is_left = *free >= Machine::DISK_BYTES / 8;
        require!(is_left || has_changed, "{id:?} is stored, though only {free} bytes are free");
    }
    Ok(())
}

/// Checks that a paused queue starts no job, apart from those that were on their way.
fn pauses(run: &Run<'_>) -> Verdict {
    // When each queue was paused, by its name and the machine that has paused it.
    let mut paused = BTreeMap::new();
    // When each worker has last finished a job.
    let mut freed = BTreeMap::new();
    for Entry { at, process, event } in run.history {
        let Some(process) = process else {
            continue;
        };
        match event {
            Event::Settled(worker, ..) => _ = freed.insert(*worker, *at),
            Event::Paused(queue) => _ = paused.insert((*queue, process.machine), *at),
            Event::Resuming(queue) => paused.retain(|(name, at), _| {
                name != queue || (*at != process.machine && !is_everywhere(run, queue))
            }),
            Event::Began(worker, content, attempt) if *at < run.plan.active => {
                let job = run.facts.messages.get(&content.id).filter(|job| job.push.is_some());
                let job = job.filter(|job| !is_moving(run, job.channel));
                let (Some(job), Some(home)) = (job, run.facts.processes_of(attempt.from).next())
                else {
                    continue;
                };
                let pauser = if is_everywhere(run, job.channel) {
                    0
                } else {
                    home.machine
                };
                let Some(since) = paused.get(&(job.channel, pauser)).copied() else {
                    continue;
                };
                // A local pause survives a restart. A node that is down misses a pause of all nodes.
                let period = since.saturating_sub(TRANSIT)..*at;
                let is_calm =
                    run.timeline.is_calm_but_for(period, |_, _| !is_everywhere(run, job.channel));
                // A keyed job of the worker's own process can take the slot of a job that is on its way.
                let has_waited = run.plan.channel(job.channel).is_some_and(|it| it.is_keyed)
                    && home.machine != process.machine
                    && freed.get(worker) == Some(at);
                let is_late = *at > last_start(run, job, since) && !has_waited;
                require!(!(is_calm && is_late), "{:?} begins in a queue that is paused", job.id);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the latest time at which a job can begin if it was running when its queue was paused.
fn last_start(run: &Run<'_>, job: &Message<'_>, paused: Duration) -> Duration {
    let arrived = paused + TRANSIT / 4 + run.plan.transfer_time();
    let is_unreadable = job.content.kind == Kind::Refunded
        && job.offered.at <= paused
        && run.facts.consumers(job.channel).any(|end| {
            end.is_old()
                && matches!(end.kind, End::Worker { .. })
                && end.opened.at <= arrived
                && end.closing_at() + TRANSIT / 4 >= paused
        });
    if is_unreadable {
        arrived + UNREADABLE_WAIT
    } else {
        arrived
    }
}

fn is_moving(run: &Run<'_>, queue: &str) -> bool {
    run.plan.channel(queue).is_some_and(|channel| channel.is_moving)
}

fn is_everywhere(run: &Run<'_>, queue: &str) -> bool {
    run.plan
        .channel(queue)
        .is_some_and(|channel| channel.pauses == Pauses::Everywhere)
}

/// Checks that a queue lists the pushes of one task in their order, and that only jobs at workers count as running.
fn inspections(run: &Run<'_>) -> Verdict {
    for Entry { at, process, event } in run.history {
        let Event::Inspected(queue, counts, lists) = event else {
            continue;
        };
        if is_moving(run, queue) {
            continue;
        }
        for list in lists {
            let mut last = BTreeMap::new();
            for job in list.iter().filter_map(|id| run.facts.messages.get(id)) {
                let Some(before) = last.insert(job.origin, job) else {
                    continue;
                };
                let is_retried = !run.timeline.is_calm(job.offered.at..job.returned_at())
                    || run
                        .facts
                        .nodes
                        .values()
                        .any(|(_, started)| started.abs_diff(job.offered.at) < TRANSIT)
                    || run.facts.pushed().any(|other| collide(other, job).0)
                    || may_be_full(run, job)
                    || run
                        .facts
                        .pushed()
                        .any(|other| other.origin == job.origin && is_refused(other));
                require!(
                    before.id < job.id || is_retried,
                    "{:?} has overtaken {:?}",
                    before.id,
                    job.id
                );
            }
        }
        // A job can run for a while after its worker has closed, and a queue needs some time to notice a dead worker.
        let since = at.saturating_sub(5 * TRANSIT);
        let slots = run.facts.consumers(queue).filter_map(|end| match end.kind {
            End::Worker { slots, .. } => {
                let until = end.closing_at().min(run.timeline.end_of(end.process));
                (end.opened.at <= *at + TRANSIT && until >= since).then_some(slots)
            }
            _ => None,
        });
        let has_restarted = process.is_some_and(|process| process.run > 0);
        let is_calm = run.timeline.is_calm_but_for(since..*at + TRANSIT, |_, _| !has_restarted);
        // A job that one worker cannot decode waits for another one for up to a second, and counts as running.
        let may_wait = |job: &&Message<'_>| {
            job.channel == *queue && job.content.kind == Kind::Refunded && job.offered.at <= *at
        };
        let has_old_worker =
            run.facts.consumers(queue).any(|end| end.is_old() && end.closing_at() >= since);
        let waiting = run.facts.pushed().filter(may_wait).filter(|_| has_old_worker).count();
        let (running, slots) = (counts.running.saturating_sub(waiting), slots.sum::<usize>());
        require!(
            running <= slots || !is_calm,
            "{process:?} has {running} running in {slots} slots at {at:?}"
        );
    }
    Ok(())
}

fn is_refused(job: &Message<'_>) -> bool {
    matches!(job.push, Some(PushResult::Refused(_)))
}
