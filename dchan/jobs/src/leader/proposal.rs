//! Builds the next entry from the agenda.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{JobId, Namespace};
use dchan_report::internal::reason_matches;
use tokio::sync::oneshot;

use super::{
    admission::{Admission, Decision, Reasons},
    agenda::Agenda,
    capacity::Resources,
    lending::{Room, successor},
    refusals::BatchOutline,
    timetable::{NO_JOB, with_tick},
};
use crate::{
    JobState, Priority, QueueChange,
    entry::{
        Cursor, Entry, Holder, JobNumber, Millis, NO_PAYLOAD, NewJob, Op, Outcome, PushOptions,
        Recurring, RestorePosition, Return, Step, Tick, backup::Record,
    },
    options::retry::Retries,
    protocol::{Action, Answer, Command, LeaseAction, LeaseRequest, PushExtras, Request},
    state::{GroupKey, Phase, QueueNumber, ScheduleKey, State, UNGROUPED, group_key, group_time},
};

/// The limits for the parts of one entry. Together they stay below the group's limit.
const MAX_REQUEST_BYTES: usize = 1 << 20;
const MAX_OUTCOME_BYTES: usize = 384 << 10;
const MAX_TICK_BYTES: usize = 96 << 10;
const MAX_LOANS: usize = 16 << 10;
/// The number of jobs that all changes of many jobs in one entry look at.
const MAX_SCANNED: usize = 20_000;

/// An entry, and what is to be done once it is committed.
#[derive(Default)]
pub(super) struct Proposal {
    pub(super) entry: Entry,
    pub(super) payloads: Vec<Bytes>,
    /// The jobs whose outcomes it contains.
    pub(super) settled: Vec<(QueueNumber, JobNumber)>,
    /// The queues whose jobs must not begin until then.
    pub(super) suspended: Vec<QueueNumber>,
    pub(super) waiters: Vec<(Waiter, oneshot::Sender<Answer>)>,
    pub(super) reasons: Reasons,
}

/// What the answer to a request is made of.
pub(super) enum Waiter {
    /// The verdict on a batch.
    Batch(BatchOutline),
    Fixed(Answer),
}

/// What an entry depends on besides the agenda and the state.
pub(super) struct Conditions {
    /// The maximum size of a job, in bytes.
    pub(super) message: u64,
    /// Why no job is accepted, if the disks are too full.
    pub(super) full: Option<String>,
    /// The time of the group.
    pub(super) now: Duration,
    /// The time on the leader's wall clock, in milliseconds since 1970.
    pub(super) wall: Millis,
    /// The number of recoveries of the cluster.
    pub(super) epoch: u32,
    /// A tick that is made without the leader's lease could be committed after an outage, beside the one that is made up.
    pub(super) has_lease: bool,
}

struct Builder<'a> {
    agenda: &'a mut Agenda,
    state: &'a State,
    conditions: &'a Conditions,
    admission: Admission<'a>,
    proposal: Proposal,
    /// The loans of jobs that were waiting before this entry.
    loans: Vec<Op>,
    /// For each queue whose loans are decided, how many new jobs can be lent as well.
    room: BTreeMap<QueueNumber, Room>,
    /// The groups with a limit that get a job in this entry.
    entered: BTreeSet<(QueueNumber, GroupKey)>,
    /// The cancelled jobs whose keys a push in this entry takes.
    freed_keys: BTreeSet<JobNumber>,
    scanned: usize,
    tick_bytes: usize,
}

impl Proposal {
    /// Takes the oldest outcomes and requests from the agenda, and lends jobs. Outcomes come first in the entry, so
    /// that a worker which has completed a job can push another one with the same key.
    pub(super) fn build(
        agenda: &mut Agenda,
        state: &State,
        conditions: &Conditions,
        resources: &Resources,
    ) -> Self {
        let mut builder = Builder {
            agenda,
            state,
            conditions,
            admission: Admission::new(state, resources, conditions.full.as_deref()),
            proposal: Self::default(),
            loans: Vec::new(),
            room: BTreeMap::new(),
            entered: BTreeSet::new(),
            freed_keys: BTreeSet::new(),
            scanned: 0,
            tick_bytes: 0,
        };
        builder.proposal.entry.format = state.format();
        builder
            .agenda
            .leases
            .revoke_expired(state.singletons(), &mut builder.proposal.entry.ops);
        builder.return_before_fewer_attempts();
        builder.add_outcomes();
        builder.add_ticks();
        builder.add_requests();
        while builder.loans.len() < MAX_LOANS
            && let Some(queue) = builder.agenda.hungry.pop_first()
        {
            builder.lend(queue);
        }
        let Builder { mut proposal, loans, admission, .. } = builder;
        proposal.reasons = admission.reasons;
        proposal.entry.ops.extend(loans);
        proposal.entry.wall = u32::try_from(conditions.wall / 1000).unwrap_or(u32::MAX);
        proposal
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entry.ops.is_empty() && self.waiters.is_empty()
    }
}

impl Builder<'_> {
    /// Takes back the held jobs of the queues that are about to get fewer attempts, and lends none in this entry. Their
    /// next attempts may be the last ones, which would fail at a failover even if no worker had a slot for them.
    fn return_before_fewer_attempts(&mut self) {
        let commands = self.agenda.requests.iter().flat_map(|(request, _)| request.commands());
        let queues = BTreeSet::from_iter(commands.filter_map(|it| loses_attempts(self.state, it)));
        for queue in queues {
            self.agenda.give_back(self.state, queue, |_| true);
            self.room.insert(queue, Room::default());
            self.suspend(queue);
        }
    }

    fn add_outcomes(&mut self) {
        let mut bytes = 0;
        while bytes < MAX_OUTCOME_BYTES
            && let Some(mut outcome) = self.agenda.outcomes.pop_front()
        {
            if let Some(Return::Retry { reason, .. } | Return::Fail { reason }) = &mut outcome.back
            {
                self.admission.fit_reason(outcome.job, reason);
            }
            bytes += outcome.weight();
            self.proposal.settled.push((outcome.queue, outcome.job));
            if outcome.back.is_none()
                && !self.agenda.is_stopping
                && !self.room.contains_key(&outcome.queue)
                && let Some(job) = successor(self.state, outcome.queue, outcome.job)
            {
                self.loans.push(Op::Lend { job, is_counted: false });
            }
            self.proposal.entry.ops.push(outcome.into_op());
        }
    }

    fn add_ticks(&mut self) {
        let now = group_time(self.conditions.now);
        while self.tick_bytes < MAX_TICK_BYTES
            && self.conditions.full.is_none()
            && self.conditions.has_lease
            && let payload = self.proposal.payloads.len() as u32
            && let Some((tick, content)) =
                self.agenda.timetable.take_due(self.state, now, self.conditions.wall, payload)
        {
            if self.admission.admits(Some(tick.queue)) {
                self.add_tick(tick, Some(content));
            } else {
                self.skip_tick(tick);
            }
        }
    }

    /// Lets a schedule pass a tick without a job, because there is no room for its queue.
    fn skip_tick(&mut self, tick: Tick) {
        let key = ScheduleKey { queue: tick.queue, name: tick.name.clone() };
        let last_job = self
            .state
            .schedules()
            .get(&key)
            .and_then(|schedule| schedule.job)
            .unwrap_or(NO_JOB);

        // Applying the tick counts it as skipped only if its last job is still there.
        if self.state.jobs().by_id(tick.queue, last_job).is_none() {
            self.agenda.queues.entry(tick.queue).or_default().activity.ticks_skipped += 1;
        }
        self.tick_bytes += 128 + tick.name.len();
        self.add_tick(Tick { id: last_job, payload: NO_PAYLOAD, ..tick }, None);
    }

    /// Adds a tick, whose content must be the next payload.
    fn add_tick(&mut self, tick: Tick, content: Option<Bytes>) {
        if let Some(content) = content {
            let key = ScheduleKey { queue: tick.queue, name: tick.name.clone() };
            let schedule = self.state.schedules().get(&key);
            self.enter_group(tick.queue, schedule.and_then(|it| it.recurring.group.as_deref()));
            self.tick_bytes += 128 + tick.name.len() + content.len();
            self.add_payload(content);
        }
        self.proposal.entry.ops.push(Op::Tick(tick));
    }

    fn add_requests(&mut self) {
        let mut bytes = 0;
        while let Some((request, answer)) = self.agenda.requests.pop_front() {
            bytes += request.weight();
            let must_wait = match request {
                Request::Outcomes(_) => !self.agenda.outcomes.is_empty(),
                _ => bytes > MAX_REQUEST_BYTES,
            };
            if must_wait {
                return self.agenda.requests.push_front((request, answer));
            }
            let waiter = self.add_request(request);
            self.proposal.waiters.push((waiter, answer));
        }
    }

    fn add_request(&mut self, request: Request) -> Waiter {
        self.proposal.entry.format = self.proposal.entry.format.max(request.format());
        let (op, waiter) = match request {
            Request::Batch(batch, commands) | Request::Batch2(batch, commands) => {
                let is_new = self.state.is_new(batch);
                let outline = BatchOutline::new(&commands, is_new);
                let commands = if is_new { commands } else { Vec::new() };
                let steps = commands.into_iter().map(|command| self.resolve(command)).collect();
                (Op::Batch(batch, steps), Waiter::Batch(outline))
            }
            Request::Part { upload, index, content } => match &self.conditions.full {
                Some(reason) => {
                    (Op::Abandon { upload }, Waiter::Fixed(Answer::Full(reason.clone())))
                }
                None => {
                    let payload = self.add_payload(content);
                    (Op::Part { upload, index, payload }, Waiter::Fixed(Answer::Committed))
                }
            },
            Request::Lease(LeaseRequest { name, offer, action: LeaseAction::Acquire(node) }) => {
                let token = self.conditions.wall.saturating_mul(1000).try_into().unwrap_or(0);
                let holder = Holder { offer, node, token };
                (
                    Op::Grant { name, holder, epoch: self.conditions.epoch },
                    Waiter::Fixed(Answer::Committed),
                )
            }
            Request::Lease(LeaseRequest { name, offer, action: LeaseAction::Release }) => {
                (Op::Revoke { name, offer }, Waiter::Fixed(Answer::Committed))
            }
            Request::RestoreToken(token) => {
                (Op::RestoreToken(token), Waiter::Fixed(Answer::Committed))
            }
            Request::Backup(_) | Request::Lease(_) | Request::Outcomes(_) | Request::Query(_) => {
                return Waiter::Fixed(Answer::Committed);
            }
        };
        self.proposal.entry.ops.push(op);
        waiter
    }

    fn resolve(&mut self, Command { queue: name, action }: Command) -> Step {
        match (action, self.state.number_of(&name)) {
            (Action::Open(settings), _) => Step::Open(name, settings),
            (Action::Push { mut job, size, content, options, extras }, queue) => {
                let PushExtras { retries, at } = extras.map(|it| *it).unwrap_or_default();
                job.delay = at.map_or(job.delay, |at| at.saturating_sub(self.conditions.wall));
                if size > self.conditions.message {
                    self.abandon_parts(&job);
                    return Step::Answer(Outcome::TooLarge { limit: self.conditions.message });
                }
                self.push(name, queue, job, options, retries, content)
            }
            (Action::Cancel(id), queue) => {
                let running = queue.and_then(|queue| self.suspend_unless_running(queue, id));
                Step::Cancel { queue: name, id, running }
            }
            (Action::Limit(limits, clears), queue) => {
                if let Some(queue) = queue {
                    self.suspend(queue);
                }
                Step::Limit(name, limits, clears)
            }
            (Action::Schedule(schedule, recurring), _) => self.schedule(name, schedule, recurring),
            (Action::Unschedule(schedule), _) => Step::Unschedule(name, schedule),
            (Action::SetSchedulePaused(schedule, is_paused), _) => {
                Step::SetSchedulePaused(name, schedule, is_paused)
            }
            (Action::RunSchedule(..), queue) if !self.admission.admits(queue) => self.refuse(&name),
            // A restore has compared its size with the memory before it began.
            (Action::Restore(..), _) if self.conditions.full.is_some() => self.refuse(&name),
            (Action::RunSchedule(schedule, id), Some(queue)) => {
                self.run_schedule(name, ScheduleKey { queue, name: schedule }, id)
            }
            (Action::Restore(at, records), _) => self.restore(name, at, &records),
            (Action::Restored(end), _) => Step::Restored(name, end),
            (Action::ResumeRestored, _) => Step::ResumeRestored(name),
            (Action::SetBound(bound), _) => Step::SetBound(name, bound),
            (Action::RunNow(id), _) => Step::RunNow(name, id),
            (Action::Delete, _) => Step::Delete(name),
            (Action::Adopt(settings, pause), _) => Step::Adopt(name, settings, pause),
            (Action::Release(jobs, keep), _) => Step::Release(jobs, keep),
            (Action::Change(change, cursor), Some(queue)) => {
                self.change(name, queue, change, cursor)
            }
            (Action::LimitWithGroupRate(limits, clears, rate), queue) => {
                if let Some(queue) = queue {
                    self.suspend(queue);
                }
                Step::LimitWithGroupRate(name, limits, clears, rate)
            }
            (Action::CancelGroup(group), Some(queue)) => self.cancel_group(name, queue, group),
            // An earlier step of this entry may create the queue.
            (Action::CancelGroup(group), None) => {
                Step::CancelGroup { queue: name, group, held: Vec::new() }
            }
            (Action::RetryGroup(group, cursor), Some(queue)) => {
                self.retry_group(queue, &group, cursor)
            }
            (Action::Change(..) | Action::RetryGroup(..) | Action::RunSchedule(..), None) => {
                Step::Answer(Outcome::NoQueue)
            }
        }
    }

    fn push(
        &mut self,
        name: Namespace,
        queue: Option<QueueNumber>,
        job: NewJob,
        mut options: PushOptions,
        retries: Retries,
        content: Bytes,
    ) -> Step {
        let decision = self.admission.push(&name, queue, &job, &options, |holder| {
            let lending = queue.and_then(|queue| self.agenda.queues.get(&queue));
            lending.is_some_and(|lending| !lending.loans.is_running(holder))
        });
        if decision != Decision::Accept {
            self.abandon_parts(&job);
            if decision == Decision::Refuse {
                return Step::Answer(Outcome::Full);
            }

            // Without a payload, the push is `Known` or adds nothing. `refusals` explains the outcome of the latter.
            let job = NewJob { upload: None, ..job };
            return Step::PushWith {
                queue: name,
                job,
                options,
                payload: NO_PAYLOAD,
                lend: false,
                held: None,
            };
        }

        if let Some((queue, key)) = queue.zip(job.unique.as_deref()) {
            options.replaces |= self.takes_cancelled_key(queue, key);
        }
        let is_ready = job.delay == 0 && job.past.is_none();
        let lend = queue.is_some_and(|queue| {
            self.enter_group(queue, options.group.as_deref())
                && is_ready
                && self.take_room(queue, options.priority, &retries)
        });
        let payload = self.add_payload(content);
        if options == PushOptions::default() && retries == Retries::NONE {
            return Step::Push { queue: name, job, payload, lend };
        }
        let key = job.unique.as_deref().filter(|_| options.replaces);
        let held = queue.zip(key).and_then(|(queue, key)| self.suspend_if_held(queue, key));
        if retries == Retries::NONE {
            return Step::PushWith { queue: name, job, options, payload, lend, held };
        }
        Step::PushWithRetries {
            queue: name,
            job,
            options,
            retries: Box::new(retries),
            payload,
            lend,
            held,
        }
    }

    fn abandon_parts(&mut self, job: &NewJob) {
        if let Some(upload) = job.upload {
            self.proposal.entry.ops.push(Op::Abandon { upload: upload.id });
        }
    }

    fn refuse(&mut self, queue: &Namespace) -> Step {
        self.admission.refuse(queue);
        Step::Answer(Outcome::Full)
    }

    /// Returns whether a cancelled job has this key until its worker has stopped it, and no earlier push has asked for it.
    fn takes_cancelled_key(&mut self, queue: QueueNumber, key: &str) -> bool {
        let jobs = self.state.jobs();
        !jobs.cancelled().is_empty()
            && jobs.by_key(queue, key).is_some_and(|(holder, _)| {
                jobs.options(holder).is_cancelled && self.freed_keys.insert(holder)
            })
    }

    /// Notes that a group gets a job. Returns whether its limit surely allows that job to be lent.
    fn enter_group(&mut self, queue: QueueNumber, group: Option<&str>) -> bool {
        let group = group_key(group);
        if group == UNGROUPED {
            return true;
        }
        if self.state.group_rates().get(queue).is_some()
            || self.state.jobs().ready().is_swept(queue, group)
        {
            return false;
        }
        self.state.throttle(queue).limits.per_group.is_none()
            || (self.entered.insert((queue, group))
                && self.state.jobs().ready().any_member(queue, group).is_none())
    }

    /// Returns the job with this key if it is lent, and keeps it from beginning until the entry is committed.
    fn suspend_if_held(&mut self, queue: QueueNumber, key: &str) -> Option<JobNumber> {
        let (_, job) = self
            .state
            .jobs()
            .by_key(queue, key)
            .filter(|(_, job)| job.phase == Phase::Lent)?;
        let number = self.idle_job(queue, job.id())?;
        self.suspend(queue);
        Some(number)
    }

    /// Returns the job with this id if it is running. Otherwise it does not begin until the entry is committed.
    fn suspend_unless_running(&mut self, queue: QueueNumber, id: JobId) -> Option<JobNumber> {
        let (number, _) = self.state.jobs().by_id(queue, id)?;
        if self.idle_job(queue, id).is_none() {
            return Some(number);
        }
        self.suspend(queue);
        self.agenda.queues.entry(queue).or_default().setbacks.forget(&[id.0]);
        None
    }

    fn schedule(&mut self, queue: Namespace, name: Box<str>, recurring: Box<Recurring>) -> Step {
        if recurring.timing.check().is_err() {
            return Step::Answer(Outcome::UnknownTiming);
        }

        // A program declares its schedules at each start, which must not fail for those that exist.
        let number = self.state.number_of(&queue);
        let key = number.map(|queue| ScheduleKey { queue, name: name.clone() });
        let exists = key.as_ref().is_some_and(|key| self.state.schedules().contains_key(key));
        if !exists && !self.admission.admits_schedule(number) {
            return self.refuse(&queue);
        }

        if let Some(key) = key {
            let now = group_time(self.conditions.now);
            let payload = self.proposal.payloads.len() as u32;
            let tick = self.agenda.timetable.before_change(
                self.state,
                key,
                &recurring.timing,
                now,
                self.conditions.wall,
                payload,
            );
            // An entry has room for only so many jobs of ticks. The new timing makes up for one that is left out.
            if let Some((tick, content)) =
                tick.filter(|(_, content)| content.is_none() || self.tick_bytes < MAX_TICK_BYTES)
            {
                self.add_tick(tick, content);
            }
        }
        Step::Schedule(queue, name, recurring)
    }

    fn run_schedule(&mut self, queue: Namespace, key: ScheduleKey, id: JobId) -> Step {
        let Some(schedule) = self.state.schedules().get(&key) else {
            return Step::Answer(Outcome::OK);
        };
        self.enter_group(key.queue, schedule.recurring.group.as_deref());
        let payload =
            self.add_payload(with_tick(&schedule.recurring.content, self.conditions.wall));
        Step::RunSchedule { queue, name: key.name, id, payload }
    }

    fn restore(&mut self, queue: Namespace, at: RestorePosition, records: &[u8]) -> Step {
        let Some(mut records) = dchan_core::decode::<Vec<Record>>(records) else {
            return Step::Answer(Outcome::PartsMissing);
        };
        let is_unknown = |record: &Record| matches!(record, Record::Schedule(it) if it.recurring.timing.check().is_err());
        if records.iter().any(is_unknown) {
            return Step::Answer(Outcome::UnknownTiming);
        }
        let payload = self.proposal.payloads.len() as u32;
        self.proposal
            .payloads
            .extend(records.iter_mut().filter_map(Record::content_mut).map(std::mem::take));
        Step::Restore { queue, at, records, payload, wall: self.conditions.wall }
    }

    fn add_payload(&mut self, content: Bytes) -> u32 {
        self.proposal.payloads.push(content);
        self.proposal.payloads.len() as u32 - 1
    }

    /// Returns whether a new job can be lent in the entry of its push.
    fn take_room(&mut self, queue: QueueNumber, priority: Priority, retries: &Retries) -> bool {
        self.lend(queue);
        let is_last_attempt = self
            .state
            .queue(queue)
            .is_none_or(|it| it.settings.retry_policy(retries).attempts == 1);
        let both = self.agenda.queues.get_mut(&queue).zip(self.room.get_mut(&queue));
        both.is_some_and(|(lending, room)| lending.take_room(room, priority, is_last_attempt))
    }

    /// Decides on the loans of a queue, unless that is done.
    fn lend(&mut self, queue: QueueNumber) {
        if self.room.contains_key(&queue) {
            return;
        }
        let most = if self.agenda.is_stopping {
            0
        } else {
            MAX_LOANS.saturating_sub(self.loans.len())
        };
        let room = match self.agenda.queues.get_mut(&queue) {
            Some(lending) => {
                lending.lend(self.state, queue, most, self.conditions.now, &mut self.loans)
            }
            None => Room::default(),
        };
        self.room.insert(queue, room);
    }

    fn change(
        &mut self,
        name: Namespace,
        queue: QueueNumber,
        change: QueueChange,
        cursor: Option<Cursor>,
    ) -> Step {
        const IDLE: &[JobState] = &[JobState::Waiting, JobState::Delayed, JobState::Failed];
        const FAILED: &[JobState] = &[JobState::Failed];
        let all = cursor.unwrap_or(self.first_cursor());
        let (jobs, rest) = match &change {
            QueueChange::Resume => return Step::Resume(name),
            QueueChange::Pause => {
                self.suspend(queue);
                return Step::SetPaused(name, true);
            }
            QueueChange::Retry(Some(id)) | QueueChange::Discard(Some(id)) => {
                (self.idle_job(queue, *id).into_iter().collect(), None)
            }
            QueueChange::Retry(None) | QueueChange::Discard(None) => {
                self.scan(queue, FAILED, all, None)
            }
            QueueChange::DiscardAll(None) => self.scan(queue, IDLE, all, None),
            QueueChange::DiscardAll(Some(JobState::Running)) => (Vec::new(), None),
            QueueChange::DiscardAll(Some(state)) => self.scan(queue, &[*state], all, None),
            QueueChange::RetryReason(reason, newest)
            | QueueChange::DiscardReason(reason, newest) => {
                let newest = self
                    .state
                    .jobs()
                    .by_id(queue, *newest)
                    .filter(|(_, job)| job.phase == Phase::Failed);
                let cursor =
                    cursor.or(newest.map(|(_, job)| Cursor { failed_until: job.time, ..all }));
                cursor
                    .map(|cursor| self.scan(queue, FAILED, cursor, Some(reason)))
                    .unwrap_or_default()
            }
        };
        if matches!(change, QueueChange::Retry(_) | QueueChange::RetryReason(..)) {
            return Step::Retry(jobs, rest);
        }
        self.suspend(queue);
        let ids: Vec<u128> = jobs
            .iter()
            .filter_map(|job| Some(self.state.jobs().get(*job)?.id().0))
            .collect();
        self.agenda.queues.entry(queue).or_default().setbacks.forget(&ids);
        Step::Discard(jobs, rest)
    }

    fn cancel_group(&mut self, name: Namespace, queue: QueueNumber, group: Box<str>) -> Step {
        if self.scanned >= MAX_SCANNED {
            return Step::Answer(Outcome::Changed { jobs: 0, rest: Some(self.first_cursor()) });
        }
        self.suspend(queue);
        let jobs = self.state.jobs();
        let lending = self.agenda.queues.entry(queue).or_default();
        lending.setbacks.forget_if(|id| {
            jobs.by_id(queue, id)
                .is_some_and(|(job, _)| jobs.options(job).group.as_ref() == Some(&group))
        });
        let held: Vec<_> = jobs
            .of_group(queue, &group, Phase::Lent, 0)
            .filter(|job| !lending.loans.is_running(*job))
            .collect();
        self.scanned += held.len();
        Step::CancelGroup { queue: name, group, held }
    }

    fn retry_group(&mut self, queue: QueueNumber, group: &str, cursor: Option<Cursor>) -> Step {
        let cursor = cursor.unwrap_or(self.first_cursor());
        let (jobs, rest) = self.next_part(
            self.state.jobs().of_group(queue, group, Phase::Failed, cursor.first),
            cursor,
        );
        Step::Retry(jobs, rest)
    }

    /// Returns the cursor of a change that begins now.
    fn first_cursor(&self) -> Cursor {
        Cursor { first: 0, end: self.state.jobs().end(), failed_until: Millis::MAX }
    }

    /// Takes as many jobs of a change as this entry has room for, and returns them with the cursor for the rest.
    fn next_part(
        &mut self,
        jobs: impl Iterator<Item = JobNumber>,
        cursor: Cursor,
    ) -> (Vec<JobNumber>, Option<Cursor>) {
        let mut jobs = jobs.take_while(|job| *job < cursor.end);
        let part: Vec<_> = jobs.by_ref().take(MAX_SCANNED.saturating_sub(self.scanned)).collect();
        self.scanned += part.len();
        (part, jobs.next().map(|first| Cursor { first, ..cursor }))
    }

    /// Finds a job, unless it is running.
    fn idle_job(&mut self, queue: QueueNumber, id: JobId) -> Option<JobNumber> {
        let (number, job) = self.state.jobs().by_id(queue, id)?;
        (self.agenda.queues.entry(queue).or_default().state_of(number, job) != JobState::Running)
            .then_some(number)
    }

    /// Finds the next jobs for a change of many, and the cursor for the rest.
    fn scan(
        &mut self,
        queue: QueueNumber,
        states: &[JobState],
        cursor: Cursor,
        reason: Option<&str>,
    ) -> (Vec<JobNumber>, Option<Cursor>) {
        let most = MAX_SCANNED.saturating_sub(self.scanned);
        let lending = self.agenda.queues.entry(queue).or_default();
        let jobs = lending.list(self.state, queue, states, cursor.first, most + 1);
        let (mut jobs, rest) = self.next_part(jobs.into_iter(), cursor);
        if let Some(pattern) = reason {
            jobs.retain(|job| {
                let job = self.state.jobs().get(*job).filter(|job| job.time <= cursor.failed_until);
                job.is_some_and(|job| reason_matches(pattern, job.reason().unwrap_or_default()))
            });
        }
        (jobs, rest)
    }

    fn suspend(&mut self, queue: QueueNumber) {
        self.agenda.queues.entry(queue).or_default().is_suspended = true;
        self.proposal.suspended.push(queue);
    }
}

/// Returns the queue of a command that lowers its number of attempts.
fn loses_attempts(state: &State, command: &Command) -> Option<QueueNumber> {
    let (Action::Open(settings) | Action::Adopt(settings, _)) = &command.action else {
        return None;
    };
    let queue = state.number_of(&command.queue)?;
    let present = state.queue(queue)?.settings.retry_policy(&Retries::NONE).attempts;
    (settings.attempts? < present).then_some(queue)
}
