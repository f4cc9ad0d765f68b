//! A batch counts each member once, by its outcome. Its follow-up is added once, and begins when the batch has ended. If
//! that is incomplete, the follow-up fails instead, until the members are retried or it is forced
//! (`docs/topics-and-batches.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use dchan::{BatchCounts, JobId, JobState, JobStatus};

use super::{
    Run, Verdict,
    replicated::may_fail,
    require,
    restore::Restored,
    timeline::{FOREVER, TRANSIT},
};
use crate::{
    history::{BatchEvent, Effect, Entry, Event, ProcessId, PushResult, TaskEnding},
    plan::{
        FaultKind,
        batches::{FOLLOW_UPS, MEMBERS, may_be_incomplete},
    },
};

type Period = Range<Duration>;

/// What the history says of one batch. Each time is that of the first such event.
#[derive(Default)]
struct Batch {
    began: Duration,
    /// Its follow-up is pushed with `even_if_incomplete`.
    may_be_incomplete: bool,
    members: BTreeMap<JobId, Member>,
    attempts: BTreeMap<u64, Attempt>,
    /// The retries that may have had an effect, each with its member and the time by which it had.
    retries: BTreeMap<u64, (JobId, Duration)>,
    /// When pushes were refused because the batch had ended, and in which attempts.
    refusals: Vec<(Duration, Option<u64>)>,
    closing: Option<Duration>,
    closed: Option<Duration>,
    /// The calls of `after_batch` that say that they have added a follow-up, or whose follow-up has begun.
    follow_ups: BTreeSet<u64>,
    followed_up: Option<Duration>,
    forced: Option<Duration>,
    counts: Vec<(Period, Option<BatchCounts>)>,
}

#[derive(Default)]
struct Member {
    offered: Option<Duration>,
    joined: Option<Duration>,
    can_expire: bool,
    may_be_cancelled: bool,
    /// Its state after all work has ended. `None` if it never was in the queue.
    last: Option<JobStatus>,
}

struct Attempt {
    member: JobId,
    process: ProcessId,
    period: Period,
    ending: Option<TaskEnding>,
}

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let mut batches = BTreeMap::new();
    for entry in run.history {
        if let &Entry { at, process: Some(process), event: Event::Batch(number, ref event) } = entry
        {
            let batch = batches.entry(number).or_insert(Batch {
                began: at,
                may_be_incomplete: may_be_incomplete(number),
                ..Batch::default()
            });
            batch
                .add(run, at, process, event)
                .map_err(|why| format!("batch {number}: {why}"))?;
        }
    }

    for (number, batch) in batches {
        batch.check(run, number).map_err(|why| format!("batch {number}: {why}"))?;
    }
    run.backups.iter().try_for_each(check_restored_follow_ups)
}

/// Checks what becomes of the follow-ups in a backup when all unfinished members are discarded.
fn check_restored_follow_ups(backup: &Restored) -> Verdict {
    let period = &backup.period;
    for before in &backup.jobs[FOLLOW_UPS] {
        let is_held_back = before.after_batch.is_some_and(|JobId(batch)| {
            let counts = backup.batches.get(&(batch as u64)).copied().flatten();
            !may_be_incomplete(batch as u64) && counts.is_some_and(|it| it.done < it.total)
        });
        let must_fail = is_held_back || before.state == JobState::Failed;

        let after = backup.last_follow_ups.iter().find(|job| job.id == before.id);
        let is_right = after.is_some_and(|job| {
            let has_failed = job.state == JobState::Failed;
            has_failed == must_fail && (has_failed || job.after_batch.is_none())
        });
        require!(is_right, "after a restore of {period:?}, {before:?} ends as {after:?}");
    }
    Ok(())
}

impl Batch {
    fn add(
        &mut self,
        run: &Run<'_>,
        at: Duration,
        process: ProcessId,
        event: &BatchEvent,
    ) -> Verdict {
        match *event {
            BatchEvent::Producing(_) => {}
            BatchEvent::Offered(ref ids, can_expire) => {
                for id in ids {
                    let member = self.members.entry(*id).or_default();
                    member.offered.get_or_insert(at);
                    member.can_expire |= can_expire;
                }
            }
            BatchEvent::Joined(ref ids) => {
                for id in ids {
                    self.join(*id, at)?;
                }
            }
            BatchEvent::NotJoined(_, attempt, PushResult::Refused(ref why))
                if why.contains("has ended") =>
            {
                self.refusals.push((at, attempt));
            }
            BatchEvent::Closing => _ = self.closing.get_or_insert(at),
            BatchEvent::Closed(push, _, PushResult::Added(_)) => {
                self.closed.get_or_insert(at);
                self.follow_ups.insert(push);
            }
            BatchEvent::Closed(_, _, PushResult::Known(_)) => _ = self.closed.get_or_insert(at),
            BatchEvent::NotJoined(began, _, ref result)
            | BatchEvent::Closed(_, began, ref result) => {
                let has_cause = may_fail(run, process, &(began..at), result);
                require!(has_cause, "a push fails at {at:?} without a cause: {result:?}");
            }
            BatchEvent::Began(number, member) => {
                self.join(member, at)?;
                let period = at..run.timeline.end_of(process);
                self.attempts.insert(number, Attempt { member, process, period, ending: None });
            }
            BatchEvent::Ended(number, ending) => {
                let attempt = self.attempts.get_mut(&number).expect("its start");
                attempt.period.end = at;
                attempt.ending = Some(ending);
            }
            BatchEvent::FollowedUp(push) => {
                self.followed_up.get_or_insert(at);
                self.follow_ups.insert(push);
            }
            BatchEvent::Forcing => self.forced = Some(at),
            BatchEvent::Cancelling(id) => {
                self.members.entry(id).or_default().may_be_cancelled = true
            }
            BatchEvent::Retrying(request, id) => _ = self.retries.insert(request, (id, FOREVER)),
            BatchEvent::Retried(request, Effect::None) => _ = self.retries.remove(&request),
            BatchEvent::Retried(request, _) => {
                self.retries.get_mut(&request).expect("its start").1 = at
            }
            BatchEvent::Counted(began, counts) => self.counts.push((began..at, counts)),
            BatchEvent::Over(_, JobStatus::Unknown) => {}
            BatchEvent::Over(id, status) => self.join(id, at)?.last = Some(status),
        }
        Ok(())
    }

    /// Notes that a job has become a member by this time.
    fn join(&mut self, id: JobId, at: Duration) -> Result<&mut Member, String> {
        let member = self.members.entry(id).or_default();
        require!(member.offered.is_some(), "nobody has pushed a member with the id {id}");
        member.joined.get_or_insert(at);
        Ok(member)
    }

    fn check(&self, run: &Run<'_>, number: u64) -> Verdict {
        let last = self.counts.last().and_then(|(_, counts)| *counts);
        if run.is_complete {
            require!(last.is_some_and(|it| it.has_ended), "it is left with {last:?}");
            require!(self.followed_up.is_some(), "its follow-up never begins");
        }

        // A recovery may undo members, outcomes and the follow-up.
        let ended = self
            .counts
            .iter()
            .find(|(_, counts)| counts.is_some_and(|it| self.is_released(it)));
        if run
            .timeline
            .may_rewind(&(self.began..ended.map_or(FOREVER, |(seen, _)| seen.end)))
        {
            return Ok(());
        }

        self.check_follow_up(run)?;
        self.check_completeness(last)?;
        for (period, counts) in &self.counts {
            self.check_counts(run, period, *counts)?;
            let is_due = counts.is_some_and(|it| it.is_closed && it.unfinished() == 0);
            let has_ended = counts.is_some_and(|it| it.has_ended);
            require!(has_ended == is_due, "it has {counts:?} in {period:?}");
        }
        for backup in &run.backups {
            self.check_backup(run, number, backup)?;
        }

        match last {
            Some(counts) if run.is_complete => self.check_outcomes(run, counts),
            _ => Ok(()),
        }
    }

    fn check_follow_up(&self, run: &Run<'_>) -> Verdict {
        require!(self.follow_ups.len() <= 1, "it has the follow-ups {:?}", self.follow_ups);

        let began = self.followed_up.unwrap_or(FOREVER);
        require!(self.open_until() <= began, "its follow-up begins before its end");
        for attempt in self.attempts.values().filter(|it| it.period.end > began) {
            let id = attempt.member;
            require!(self.may_outlast(run, attempt), "its follow-up begins before {id} is over");
        }

        // The producer closes the batch only after its own members, so these are known.
        for (at, attempt) in &self.refusals {
            let is_late = attempt.is_some_and(|it| self.may_outlast(run, &self.attempts[&it]));
            let first_end = if self.may_reopen(run) {
                self.closing.unwrap_or(FOREVER)
            } else {
                self.open_until()
            };
            require!(is_late && first_end <= *at, "it refuses a member at {at:?}");
        }
        Ok(())
    }

    /// Checks that a follow-up begins by itself if all members are done or it does not need that, and only then.
    fn check_completeness(&self, last: Option<BatchCounts>) -> Verdict {
        if let Some(forced) = self.forced {
            require!(self.followed_up.is_none_or(|at| at >= forced), "its follow-up has failed");
            require!(
                !last.is_some_and(|counts| self.is_released(counts)),
                "its follow-up is held back despite {last:?}"
            );
            return Ok(());
        }

        let Some(began) = self.followed_up.filter(|_| !self.may_be_incomplete) else {
            return Ok(());
        };
        for (id, _) in self.members.iter().filter(|(_, member)| member.joined.is_some()) {
            let is_done = self.successes(*id).any(|it| it.period.end <= began);
            require!(is_done, "its follow-up begins though {id} is not done");
        }
        Ok(())
    }

    /// Whether these counts have made the follow-up ready. They never change afterwards.
    fn is_released(&self, counts: BatchCounts) -> bool {
        counts.has_ended && (self.may_be_incomplete || counts.done == counts.total)
    }

    /// Whether a failed member can have been retried or completed after an end that has held the follow-up back.
    fn may_reopen(&self, run: &Run<'_>) -> bool {
        let mut successes = self.attempts.values().filter(|it| it.ending == Some(TaskEnding::Done));
        !self.may_be_incomplete
            && (!self.retries.is_empty() || successes.any(|it| self.may_be_given_up(run, it)))
    }

    /// Returns a time before which the batch has certainly not ended for good.
    fn open_until(&self) -> Duration {
        let open = self.counts.iter().filter(|(_, counts)| counts.is_none_or(|it| !it.has_ended));
        open.map(|(period, _)| period.start)
            .fold(self.closing.unwrap_or(FOREVER), Duration::max)
    }

    /// Whether the batch may end without waiting for an attempt.
    fn may_outlast(&self, run: &Run<'_>, attempt: &Attempt) -> bool {
        // The success of a worker that was given up also counts while another one has the job.
        let mut late = self.successes(attempt.member).chain([attempt]);
        self.may_be_retried_late(attempt.member) || late.any(|it| self.may_be_given_up(run, it))
    }

    /// Whether a member can have been retried after the follow-up became ready. If that needs all members, a retry
    /// reopens the batch instead.
    fn may_be_retried_late(&self, id: JobId) -> bool {
        self.may_be_incomplete
            && self
                .retries
                .values()
                .any(|(member, by)| *member == id && *by >= self.open_until())
    }

    /// Whether a leader may have given up on the worker of an attempt before it has heard the outcome.
    fn may_be_given_up(&self, run: &Run<'_>, attempt: &Attempt) -> bool {
        let Run { plan, timeline, .. } = run;
        let machine = attempt.process.machine;
        let has_spare = plan.founders > 1 && plan.has_fixed_founders();
        let period = self.began..attempt.period.end + TRANSIT;
        timeline.may_cut_off(plan, machine, has_spare, plan.lease(), &period)
            || timeline.has_fault(FaultKind::Shutdown, Some(machine), attempt.period.clone())
    }

    fn successes(&self, id: JobId) -> impl Iterator<Item = &Attempt> {
        let all = self.attempts.values();
        all.filter(move |it| it.member == id && it.ending == Some(TaskEnding::Done))
    }

    /// Checks counts against what had happened by then, and against all earlier counts.
    fn check_counts(&self, run: &Run<'_>, period: &Period, counts: Option<BatchCounts>) -> Verdict {
        let is_before = |time: Option<Duration>| time.is_some_and(|at| at < period.start);
        let has_begun = |time: Option<Duration>| time.is_some_and(|at| at <= period.end);

        let mut joined = 0;
        let mut offered = 0;
        let mut done = 0;
        for (id, member) in &self.members {
            joined += u64::from(is_before(member.joined));
            offered += u64::from(has_begun(member.offered));
            done += u64::from(self.successes(*id).any(|it| it.period.end <= period.end));
        }

        let Some(now) = counts else {
            require!(joined == 0 && !is_before(self.closed), "it is unknown in {period:?}");
            return Ok(());
        };
        let is_possible = (joined..=offered).contains(&now.total)
            && now.done <= done
            && now.done + now.failed + now.removed <= now.total
            && if now.is_closed {
                has_begun(self.closing)
            } else {
                !is_before(self.closed)
            };
        require!(is_possible, "it has {now:?} in {period:?}, with {joined} to {offered} members");

        let earlier = self.counts.iter().filter(|(seen, _)| seen.end < period.start);
        for before in earlier.filter_map(|(_, counts)| *counts) {
            let has_grown = before.total <= now.total
                && before.done <= now.done
                && before.removed <= now.removed;
            let is_fixed = self.is_released(before) || (before.has_ended && !self.may_reopen(run));
            let is_possible = if is_fixed { before == now } else { has_grown };
            require!(is_possible, "it has {now:?} in {period:?}, after {before:?}");
        }
        Ok(())
    }

    /// Checks that the last counts are the sum of the members' outcomes.
    fn check_outcomes(&self, run: &Run<'_>, counts: BatchCounts) -> Verdict {
        let mut sums = BTreeSet::from([[0; 3]]);
        for (id, member) in self.members.iter().filter(|(_, it)| it.joined.is_some()) {
            let outcomes = self.outcomes(run, *id, member);
            require!(outcomes.contains(&true), "its member {id} ends as {:?}", member.last);

            for sum in std::mem::take(&mut sums) {
                for outcome in (0..3).filter(|at| outcomes[*at]) {
                    let mut next = sum;
                    next[outcome] += 1;
                    sums.insert(next);
                }
            }
        }

        let is_exact = sums.contains(&[counts.done, counts.failed, counts.removed]);
        require!(is_exact, "it ends with {counts:?}: expected one of {sums:?}");
        Ok(())
    }

    /// Returns whether a member may count as done, as failed and as removed. Its last state decides that, unless it can have
    /// changed after it was counted.
    fn outcomes(&self, run: &Run<'_>, id: JobId, member: &Member) -> [bool; 3] {
        let is_done = member.last == Some(JobStatus::Done) && self.successes(id).next().is_some();
        let is_done_late = is_done && self.successes(id).any(|it| self.may_be_given_up(run, it));
        let is_removed = match member.last {
            Some(JobStatus::Cancelled) => member.may_be_cancelled,
            Some(JobStatus::Expired) => member.can_expire,
            _ => false,
        };

        // A fault can use up attempts that no handler sees.
        let mut own = self.attempts.values().filter(|it| it.member == id);
        let may_have_failed = own.any(|it| it.ending == Some(TaskEnding::Failed))
            || !run.timeline.is_calm(self.began..self.followed_up.unwrap_or(FOREVER));
        let may_stay_failed = member.last == Some(JobStatus::Failed)
            || is_removed
            || is_done_late
            || self.may_be_retried_late(id);

        let was_removed = is_done_late && (member.may_be_cancelled || member.can_expire);
        [is_done, may_have_failed && may_stay_failed, is_removed || was_removed]
    }

    /// Checks that a backup has the counts, and exactly the jobs that the batch still waits for and releases.
    fn check_backup(&self, run: &Run<'_>, number: u64, backup: &Restored) -> Verdict {
        let period = &backup.period;
        let counts = backup.batches.get(&number).copied().flatten();
        self.check_counts(run, period, counts)
            .map_err(|why| format!("in a backup, {why}"))?;
        let Some(counts) = counts.filter(|it| !it.has_ended) else {
            return Ok(());
        };

        let id = Some(JobId(number.into()));
        let members = backup.jobs[MEMBERS].iter().filter(|job| job.batch == id);
        let unfinished = members.filter(|job| job.state != JobState::Failed).count() as u64;
        let follow_ups = backup.jobs[FOLLOW_UPS].iter().filter(|job| job.after_batch == id).count();

        // A member can expire between the list and the counts.
        let can_expire = self.members.values().any(|member| member.can_expire);
        require!(
            (unfinished == counts.unfinished() || (can_expire && unfinished > counts.unfinished()))
                && follow_ups == usize::from(counts.is_closed),
            "the backup of {period:?} has {counts:?}, {unfinished} members and {follow_ups} follow-ups"
        );
        Ok(())
    }
}
