//! Builds the next entry from the agenda.
//!
//! An entry has the revocations of expired leases of singletons, one page of a selection or one deletion, the outcomes of
//! jobs, the ticks of schedules, the other requests of clients and the loans of waiting jobs, in this order. Applying an entry
//! involves no choice, so each command is *resolved* here into a [`Step`] that contains what only the leader knows, such as
//! which lent jobs no worker has.
//!
//! That knowledge must stay true until the entry is committed. A step that relies on it *suspends* its queue, whose feeder
//! then hands out no job until the commit.
//!
//! - A *held* job is lent, and not handed out to a worker yet. An *idle* job is any job that is not running.
//! - A *tick* adds the job of a schedule that is due.
//! - A *payload* is the content of a job. It travels beside the entry, whose operations name it by its index.
//! - The *outcome* of a job is the end of its loan. An `Outcome` is something else: the result of a client's command.
//! - A *bulk change*, such as a retry of all failed jobs, can take several entries. Each answers with a `Cursor` for
//!   the rest, which the client sends back with its next command.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{JobId, Namespace};
use dchan_report::internal::reason_matches;

use super::{
    action_log::LoggedCommand,
    admission::{Admission, Decision, Reasons},
    agenda::{Agenda, Requester, Settlement},
    canceller::holds_up_list,
    capacity::Resources,
    deletion,
    fan_out::FanOut,
    filter::Filter,
    lending::{Quota, successor},
    refusals::BundleOutline,
    timetable::{NO_JOB, with_tick},
    until_begun::KeysInEntry,
};
use crate::{
    JobState, QueueChange,
    entry::{
        BundleId, Cursor, Entry, Event, Format, Holder, JobNumber, Millis, NO_PAYLOAD, NewJob, Op,
        Outcome, Recurring, RestorePosition, Return, Role, Step, Tick, backup::Record,
    },
    info::selection::PageChange,
    options::{doubtful::NEVER_DUE, retry::Retries},
    protocol::{Action, Answer, Command, DELETED, LeaseAction, LeaseRequest, Request, STOPPING},
    push::{Placement, Push},
    state::{GroupKey, Phase, QueueNumber, ScheduleKey, State, UNGROUPED, group_key, raft_time},
};

/// The limits for the parts of one entry. Together they stay below the size that Raft allows for an entry.
const MAX_REQUEST_BYTES: usize = 1 << 20;
const MAX_OUTCOME_BYTES: usize = 384 << 10;
const MAX_TICK_BYTES: usize = 96 << 10;
const MAX_LOANS: usize = 16 << 10;
/// How many jobs the bulk changes of one entry may look at together. A change that has more goes on with a [`Cursor`].
const MAX_SCANNED: usize = 20_000;
/// How many of them a change by reason may look at. It parses their reasons while the state is locked.
const MAX_MATCHED: usize = 5_000;
/// The bytes that a tick counts for, besides the name of its schedule and the content of its job.
const TICK_WEIGHT: usize = 128;

const IDLE: &[JobState] = &[JobState::Waiting, JobState::Delayed, JobState::Failed];

/// An entry, and what is to be done once it is committed.
#[derive(Default)]
pub(super) struct Proposal {
    pub(super) entry: Entry,
    /// The contents of the new jobs, to which the entry refers by index.
    pub(super) payloads: Vec<Bytes>,
    /// The jobs whose outcomes the entry contains.
    pub(super) settled: Vec<(QueueNumber, JobNumber)>,
    /// The queues for which the entry may have loans.
    pub(super) lending: Vec<QueueNumber>,
    /// The queues whose jobs must not begin until the entry is committed.
    pub(super) suspended: Vec<QueueNumber>,
    /// The clients whose requests the entry contains, in the order of these.
    pub(super) waiters: Vec<(Waiter, Requester)>,
    pub(super) reasons: Reasons,
}

/// What the answer to a request is made of.
pub(super) enum Waiter {
    /// The verdict on a bundle, some of whose commands are logged.
    Bundle(BundleOutline, Vec<LoggedCommand>),
    /// An answer that does not depend on what applying the entry finds.
    Fixed(Answer),
}

/// What an entry depends on besides the agenda and the state.
pub(super) struct Conditions {
    /// The maximum size of a job, in bytes.
    pub(super) max_message: u64,
    /// Why no job is accepted, if the disks are too full.
    pub(super) full: Option<String>,
    /// The Raft time.
    pub(super) now: Duration,
    /// The time on the leader's wall clock, in milliseconds since 1970.
    pub(super) wall: Millis,
    /// The number of recoveries of the cluster.
    pub(super) epoch: u32,
    /// No tick is made without the leader's lease. Such a tick could be committed after an outage, in addition to the tick that
    /// makes up for the outage.
    pub(super) has_leader_lease: bool,
}

/// An entry while it is being built. `state` is the state before the entry, and shows none of its effects.
struct Builder<'a> {
    agenda: &'a mut Agenda,
    state: &'a State,
    conditions: &'a Conditions,
    admission: Admission<'a>,
    fan_out: FanOut,
    proposal: Proposal,
    /// The loans of jobs that were waiting before this entry.
    loans: Vec<Op>,
    /// For each queue whose loans are decided, how many new jobs can be lent as well.
    quotas: BTreeMap<QueueNumber, Quota>,
    /// The groups with a limit that get a job in this entry.
    entered: BTreeSet<(QueueNumber, GroupKey)>,
    keys: KeysInEntry,
    /// The queues that this entry may have deleted so far.
    deleted: BTreeSet<QueueNumber>,
    /// How much of [`MAX_SCANNED`] is used.
    scanned: usize,
    /// How much of [`MAX_TICK_BYTES`] is used.
    tick_bytes: usize,
    /// The bundle that is being resolved has begun a run.
    is_in_run: bool,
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
            fan_out: FanOut::default(),
            proposal: Self::default(),
            loans: Vec::new(),
            quotas: BTreeMap::new(),
            entered: BTreeSet::new(),
            keys: KeysInEntry::default(),
            deleted: BTreeSet::new(),
            scanned: 0,
            tick_bytes: 0,
            is_in_run: false,
        };
        builder.proposal.entry.format = Format::LATEST;

        builder.begin_term();
        builder.revoke_expired_leases();
        let request_bytes = builder.add_first_request();
        builder.return_before_fewer_attempts();
        builder.return_before_restores();
        builder.add_outcomes();
        builder.add_ticks();
        builder.add_requests(request_bytes);
        builder.add_loans();

        let Builder { mut proposal, loans, admission, quotas, .. } = builder;
        proposal.lending = quotas.into_keys().collect();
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
    /// The founders may have been started from older volumes, so the batches that they have get new positions.
    fn begin_term(&mut self) {
        let has_begun = std::mem::replace(&mut self.agenda.has_begun, true);
        if !has_begun && self.state.batches().len() > 0 {
            self.proposal.entry.ops.push(Op::NewPositions(self.conditions.wall));
        }
    }

    fn revoke_expired_leases(&mut self) {
        let ops = &mut self.proposal.entry.ops;
        self.agenda.singleton_leases.revoke_expired(self.state.singletons(), ops);
    }

    /// Adds the oldest change of a selection or deletion of a queue, and returns its weight. It goes before all else that changes
    /// jobs, so its jobs are still as the state shows them when it is applied.
    fn add_first_request(&mut self) -> usize {
        let requests = &mut self.agenda.requests;
        let position = requests.iter().position(|(request, _)| request.begins_entry());
        let Some((request, requester)) = position.and_then(|at| requests.remove(at)) else {
            return 0;
        };

        let weight = request.weight();
        let waiter = self.add_request(request);
        self.proposal.waiters.push((waiter, requester));
        weight
    }

    /// Takes back the held jobs of the queues that are about to get fewer attempts, and lends none in this entry. Their
    /// next attempts may be the last ones, which would fail at a failover even if no worker had a slot for them.
    fn return_before_fewer_attempts(&mut self) {
        let commands = self.agenda.requests.iter().flat_map(|(request, _)| request.commands());
        let queues: BTreeSet<_> =
            commands.filter_map(|command| loses_attempts(self.state, command)).collect();

        for queue in queues {
            self.return_held_jobs(queue);
            self.suspend(queue);
        }
    }

    /// Takes back the held follow-ups of the batches that are about to get members from a backup. They must then wait again,
    /// and a restore stops at one that is lent.
    fn return_before_restores(&mut self) {
        // This saves decoding the records twice.
        if self.state.batches().len() == 0 {
            return;
        }

        let commands = self.agenda.requests.iter().flat_map(|(request, _)| request.commands());
        let queues: BTreeSet<_> = commands
            .flat_map(reopened_batches)
            .filter_map(|batch| queue_of_lent_follow_up(self.state, batch))
            .collect();

        for queue in queues {
            self.return_held_jobs(queue);
        }
    }

    /// Gives back the held jobs of a queue, and lends none in this entry. The next entry lends its jobs in their order.
    fn return_held_jobs(&mut self, queue: QueueNumber) {
        self.agenda.give_back(self.state, queue, |_| true);
        // A queue that has a quota counts as decided, so it gets no loans.
        self.quotas.insert(queue, Quota::default());
    }

    /// Returns whether a job is ready again after the loss of its worker or its leader. It then goes before the jobs that
    /// were lent meanwhile.
    fn keeps_its_place(&self, outcome: &Settlement) -> bool {
        match &outcome.back {
            Some(Return::Missing) => true,
            Some(Return::Retry { delay: 0, cause, .. }) => cause.is_loss(),
            Some(Return::Unbegun) => {
                let lending = self.agenda.queues.get(&outcome.queue);
                lending.is_some_and(|lending| lending.loans.is_unclaimed(outcome.job))
            }
            _ => false,
        }
    }

    fn add_outcomes(&mut self) {
        let mut bytes = 0;
        while bytes < MAX_OUTCOME_BYTES
            && let Some(mut outcome) = self.agenda.outcomes.pop_front()
        {
            if let Some(Return::Retry { reason, cause, .. } | Return::Fail { reason, cause }) =
                &mut outcome.back
            {
                self.admission.fit_reason(outcome.job, reason, *cause);
            }
            bytes += outcome.weight();
            self.proposal.settled.push((outcome.queue, outcome.job));
            if matches!(outcome.back, None | Some(Return::Fail { .. })) {
                self.admission.note_room(outcome.queue);
            }
            if self.keeps_its_place(&outcome) {
                self.return_held_jobs(outcome.queue);
            }

            // A job that is done makes way for the next job of its group, unless the queue gets no loans in this entry.
            if outcome.back.is_none()
                && !self.agenda.is_stopping
                && !self.quotas.contains_key(&outcome.queue)
                && let Some(job) = successor(self.state, outcome.queue, outcome.job)
            {
                self.loans.push(Op::Lend { job, is_counted: false });
            }

            self.proposal.entry.ops.push(outcome.into_op());
        }
    }

    fn add_ticks(&mut self) {
        // The ticks stay due, and are made once the disks have space and the leader has its lease.
        if self.conditions.full.is_some() || !self.conditions.has_leader_lease {
            return;
        }

        let now = raft_time(self.conditions.now);
        while self.tick_bytes < MAX_TICK_BYTES {
            let payload = self.next_payload();
            let due =
                self.agenda.timetable.take_due(self.state, now, self.conditions.wall, payload);
            let Some((tick, content)) = due else {
                break;
            };

            if self.admission.admits(Some(tick.queue)) {
                self.add_tick(tick, Some(content));
            } else {
                self.skip_tick(tick);
            }
        }
    }

    /// Lets a schedule pass a tick without a job, because its queue may not grow.
    fn skip_tick(&mut self, tick: Tick) {
        let key = ScheduleKey { queue: tick.queue, name: tick.name.clone() };
        let schedule = self.state.schedules().get(&key);
        let last_job = schedule.and_then(|schedule| schedule.job).unwrap_or(NO_JOB);

        // Applying the tick counts it as skipped only if its last job is still there.
        if self.state.jobs().by_id(tick.queue, last_job).is_none() {
            self.agenda.queues.entry(tick.queue).or_default().activity.ticks_skipped += 1;
        }

        self.tick_bytes += TICK_WEIGHT + tick.name.len();
        // A tick without a payload moves the schedule on, but can add no job. It names the schedule's last job, or
        // `NO_JOB` if there has been none.
        self.add_tick(Tick { id: last_job, payload: NO_PAYLOAD, ..tick }, None);
    }

    /// Adds a tick, whose content must be the next payload.
    fn add_tick(&mut self, tick: Tick, content: Option<Bytes>) {
        if let Some(content) = content {
            let key = ScheduleKey { queue: tick.queue, name: tick.name.clone() };
            let schedule = self.state.schedules().get(&key);
            let group = schedule.and_then(|schedule| schedule.recurring.group.as_deref());
            // The tick's job is not lent in this entry. But a later push in it must know that the group has another
            // job.
            self.enter_group(tick.queue, group);

            self.tick_bytes += TICK_WEIGHT + tick.name.len() + content.len();
            self.add_payload(content);
        }
        self.proposal.entry.ops.push(Op::Tick(tick));
    }

    /// Adds the oldest requests. Earlier ones have taken `bytes` of the entry.
    fn add_requests(&mut self, mut bytes: usize) {
        while let Some((request, requester)) = self.agenda.requests.pop_front() {
            bytes += request.weight();
            let must_wait = match request {
                // The answer promises that the reported outcomes are committed, so the request waits for the last of them.
                Request::Outcomes(_) => !self.agenda.outcomes.is_empty(),
                // An entry has only one such request.
                _ if request.begins_entry() => true,
                // A bundle with a publish that this entry cannot take comes first in the next one.
                _ => {
                    bytes > MAX_REQUEST_BYTES
                        || request
                            .commands()
                            .iter()
                            .any(|command| self.fan_out.defers(&command.action))
                }
            };
            if must_wait {
                self.agenda.requests.push_front((request, requester));
                return;
            }

            let waiter = self.add_request(request);
            self.proposal.waiters.push((waiter, requester));
        }
    }

    /// Adds the operation for a request, if it needs one, and returns how to answer the request after the commit.
    fn add_request(&mut self, request: Request) -> Waiter {
        let op = match request {
            Request::BundleAhead(_, _, earlier) if !self.may_follow(&earlier) => {
                return Waiter::Fixed(Answer::OutOfTurn);
            }
            Request::Bundle(id, commands) | Request::BundleAhead(id, commands, _) => {
                let is_new = self.state.is_new(id);
                let outline = BundleOutline::new(&commands, is_new);

                // A repeated bundle is not applied again. Its operation needs no steps, and only fetches the verdict.
                let mut logged = Vec::new();
                let mut steps = Vec::new();
                if is_new {
                    logged = LoggedCommand::among(self.state, &commands);
                    steps = self.resolve_all(commands);
                }

                self.proposal.entry.ops.push(Op::Bundle(id, steps));
                return Waiter::Bundle(outline, logged);
            }
            Request::Part { upload, index, content } => {
                if let Some(reason) = &self.conditions.full {
                    self.proposal.entry.ops.push(Op::Abandon { upload });
                    return Waiter::Fixed(Answer::Full(reason.clone()));
                }

                let payload = self.add_payload(content);
                Op::Part { upload, index, payload }
            }
            Request::Lease(LeaseRequest { name, offer, action: LeaseAction::Acquire(node) }) => {
                // The token is the wall clock in microseconds. Applying the grant raises it above all earlier tokens.
                let token = self.conditions.wall.saturating_mul(1000).try_into().unwrap_or(0);
                let holder = Holder { offer, node, token };
                Op::Grant { name, holder, epoch: self.conditions.epoch }
            }
            Request::Lease(LeaseRequest { name, offer, action: LeaseAction::Release }) => {
                Op::Revoke { name, offer }
            }
            Request::RestoreToken(token) => Op::RestoreToken(token),
            // The outcomes of a request reach the entry through the agenda. The other requests are answered without an
            // entry, and never get here.
            Request::Backup(_)
            | Request::Lease(_)
            | Request::Outcomes(_)
            | Request::Query(_)
            | Request::Room(_) => {
                return Waiter::Fixed(Answer::Committed);
            }
        };

        self.proposal.entry.ops.push(op);
        Waiter::Fixed(Answer::Committed)
    }

    /// Returns whether a bundle that was sent ahead may be applied behind these. Its pushes must overtake none that was
    /// refused there. Within one entry, they are refused as well, unless a command has made room in between.
    fn may_follow(&self, earlier: &[BundleId]) -> bool {
        !self.admission.may_have_room_again()
            && !earlier.iter().any(|bundle| self.state.has_refused(*bundle))
            && self.state.are_last_bundles(earlier, &self.proposal.entry)
    }

    /// Decides on the loans of the queues that may need some. The queues beyond the entry's limit wait for the next entry.
    fn add_loans(&mut self) {
        while self.loans.len() < MAX_LOANS
            && let Some(queue) = self.agenda.needing_loans.pop_first()
        {
            self.decide_loans(queue);
        }
    }

    /// Turns the commands of a bundle into steps. From a publish on that this entry cannot take, all are deferred, so that
    /// they keep their order.
    fn resolve_all(&mut self, commands: Vec<Command>) -> Vec<Step> {
        self.is_in_run = false;
        if let [command @ Command { action: Action::ChangeSelected(page), .. }] = &commands[..] {
            self.admission.on_command(command);
            self.keys.on_command(&command.action);
            return self.change_selected(page);
        }
        if let [command @ Command { action: Action::DeleteWithJobs { has_begun }, .. }] =
            &commands[..]
        {
            self.fan_out.on_command(&command.action);
            self.admission.on_command(command);
            return self.delete_with_jobs(&command.queue, *has_begun);
        }

        let count = commands.len();
        let mut steps = Vec::with_capacity(count);
        let mut stopped_lists = Vec::new();
        let mut yielding_lists = Vec::new();
        for mut command in commands {
            if self.fan_out.defers(&command.action) {
                break;
            }

            if let Some(holder) = self.keys.resolve(self.agenda, self.state, &mut command) {
                steps.push(self.look_up(command, holder));
                continue;
            }

            let is_in_waiting_list = command.is_in_list && command.attempt.is_some();
            let mut refusal = None;
            if (command.is_in_list && stopped_lists.contains(&command.queue))
                || (is_in_waiting_list && yielding_lists.contains(&command.queue))
            {
                refusal = Some(Outcome::Full);
            } else if self.agenda.room.must_yield(self.state, &self.admission, &command) {
                if is_in_waiting_list {
                    yielding_lists.push(command.queue.clone());
                }
                refusal = Some(Outcome::Full);
            } else if let Some((outcome, reason)) = self.refusal_of_job(&command) {
                if command.is_in_list || outcome == Outcome::Full {
                    self.admission.note_stopped_list(&command.queue, &reason);
                }
                // The queue has room for the later jobs of a list, which must not overtake this one.
                if command.is_in_list {
                    stopped_lists.push(command.queue.clone());
                }
                refusal = Some(outcome);
            }

            if let Some(outcome) = refusal {
                if let Action::Push { job, .. } = &command.action {
                    self.abandon_parts(job);
                }
                steps.push(Step::Answer(outcome));
                continue;
            }

            self.fan_out.on_command(&command.action);
            self.admission.on_command(&command);
            self.keys.on_command(&command.action);
            steps.push(self.resolve(command));
        }

        steps.resize(count, Step::Answer(Outcome::Deferred));
        steps
    }

    /// Returns a step that adds no job for a push, and is `Known` if an earlier step has added the job `holder`.
    fn look_up(&mut self, push: Command, holder: JobId) -> Step {
        if let Action::Push { job, .. } = &push.action {
            self.abandon_parts(job);
        }
        Step::Push { queue: push.queue, job: NewJob::new(holder), payload: NO_PAYLOAD, lend: false }
    }

    /// Returns the outcome and the reason for a push or a publish that is refused because of its own size, expiry or id, or
    /// for lack of its queue.
    fn refusal_of_job(&self, command: &Command) -> Option<(Outcome, String)> {
        let (Action::Push { size, .. } | Action::Publish { size, .. }) = command.action else {
            return None;
        };

        let limit = self.conditions.max_message;
        if size > limit {
            return Some((Outcome::TooLarge { limit }, "an earlier job was too large".into()));
        }
        if is_never_due(&command.action, self.conditions.wall) {
            return Some((Outcome::NeverDue, NEVER_DUE.into()));
        }
        // Its client then asks for room, and is told of the deletion unless somebody has opened the queue again.
        if self.is_waiting_push_without_queue(command) {
            return Some((Outcome::Full, DELETED.into()));
        }
        if holds_up_list(self.state, command) {
            return Some((Outcome::Full, STOPPING.into()));
        }
        Some((Outcome::Full, self.admission.why_too_large(command)?))
    }

    fn is_waiting_push_without_queue(&self, command: &Command) -> bool {
        if command.attempt.is_none() || !matches!(command.action, Action::Push { .. }) {
            return false;
        }

        let queue = self.state.number_of(&command.queue);
        queue.is_none_or(|queue| self.deleted.contains(&queue))
    }

    /// Turns a command into its step. The queue has no number if it does not exist before this entry.
    fn resolve(&mut self, Command { queue: name, action, .. }: Command) -> Step {
        match (action, self.state.number_of(&name)) {
            (Action::Open(_) | Action::SetBound(_) | Action::Limit { .. }, None)
                if !self.admission.admit_queue() =>
            {
                self.refuse(&name)
            }
            (Action::Open(settings), _) => Step::Open(name, settings),
            (Action::Push { job, content, options, extras, .. }, queue) => {
                let push = Push::from_action(job, options, extras, self.conditions.wall);
                self.push(name, queue, push, content)
            }
            (Action::Publish { event, has_chosen_id, content, .. }, _) => {
                self.publish(name, event, has_chosen_id, content)
            }
            (Action::Subscribe { pattern, may_miss }, _) => self.subscribe(name, pattern, may_miss),
            (Action::Unsubscribe(pattern), _) => Step::Unsubscribe(name, pattern),
            (Action::ForgetBatch(id), _) => Step::ForgetBatch(id),
            (Action::ForgetUnusedBatches, _) => Step::ForgetUnusedBatches,
            (Action::BeginRun, _) => {
                self.is_in_run = true;
                Step::BeginRun(name)
            }
            (Action::Cancel(id), queue) => {
                // A running job is only marked as cancelled, until its worker has stopped it. Any other is removed at
                // once.
                let running = queue.and_then(|queue| self.suspend_unless_running(queue, id));
                Step::Cancel { queue: name, id, running }
            }
            (Action::Limit { limits, group_rate, clears }, queue) => {
                // The held jobs were lent under the old limits.
                if let Some(queue) = queue {
                    self.suspend(queue);
                }
                match group_rate {
                    Some(rate) => Step::LimitWithGroupRate(name, limits, clears, rate),
                    None => Step::Limit(name, limits, clears),
                }
            }
            (Action::Schedule(schedule, recurring), _) => self.schedule(name, schedule, recurring),
            (Action::Unschedule(schedule), _) => Step::Unschedule(name, schedule),
            (Action::SetSchedulePaused(schedule, is_paused), _) => {
                Step::SetSchedulePaused(name, schedule, is_paused)
            }
            (Action::RunSchedule(..), queue) if !self.admission.admits(queue) => self.refuse(&name),
            // Only full disks stop a restore. It has compared its size with the memory before it began.
            (Action::Restore(..), _) if self.conditions.full.is_some() => self.refuse(&name),
            (Action::RunSchedule(schedule, id), Some(queue)) => {
                self.run_schedule(name, ScheduleKey { queue, name: schedule }, id)
            }
            (Action::Restore(at, records), _) => self.restore(name, at, &records),
            (Action::Restored(end), _) => Step::Restored(name, end),
            (Action::ResumeRestored, _) => Step::ResumeRestored(name),
            (Action::SetBound(bound), _) => Step::SetBound(name, bound),
            (Action::RunNow(id), _) => Step::RunNow(name, id),
            (Action::Adopt(settings, pause), _) => Step::Adopt(name, settings, pause),
            (Action::Release(jobs, keep), _) => Step::Release(jobs, keep),
            (Action::Change(change, cursor), Some(queue)) => {
                self.change(name, queue, change, cursor)
            }
            (Action::CancelGroup(group), Some(queue)) => self.cancel_group(name, queue, group),
            // An earlier step of this entry may create the queue.
            (Action::CancelGroup(group), None) => {
                Step::CancelGroup { queue: name, group, held: Vec::new() }
            }
            (Action::RetryGroup(group, cursor), Some(queue)) => {
                self.retry_group(queue, &group, cursor)
            }
            // These need a bundle of their own.
            (Action::ChangeSelected(_) | Action::DeleteWithJobs { .. }, _) => {
                Step::Answer(Outcome::OutOfTurn)
            }
            (Action::Change(..) | Action::RetryGroup(..) | Action::RunSchedule(..), None) => {
                Step::Answer(Outcome::NoQueue)
            }
        }
    }

    /// Resolves a push: decides whether it is admitted, and whether its job is lent at once.
    fn push(
        &mut self,
        name: Namespace,
        queue: Option<QueueNumber>,
        mut push: Push,
        content: Bytes,
    ) -> Step {
        // The closure tells whether the lent job that has the same unique key is only held, and so can be replaced.
        let decision = self.admission.admit_push(&name, queue, &push, |holder| {
            let lending = queue.and_then(|queue| self.agenda.queues.get(&queue));
            lending.is_some_and(|lending| !lending.loans.is_running(holder))
        });
        if decision != Decision::Accept {
            self.abandon_parts(&push.job);
            if decision == Decision::Refuse {
                return Step::Answer(Outcome::Full);
            }

            // Without a payload, the push either finds its duplicate or adds no job. `refusals` explains the second case.
            push.job.upload = None;
            return push
                .into_step(name, Placement { payload: NO_PAYLOAD, lend: false, held: None });
        }

        self.keys.on_accepted(&name, &push, || !self.admission.has_id(queue, &push.job));

        let lend = match queue {
            Some(queue) => self.try_lend_at_push(queue, &push),
            None => false,
        };
        let payload = self.add_payload(content);

        // The state does not know which lent jobs are only held. So the step names the held job that it may replace.
        let held = match (queue, push.job.unique.as_deref()) {
            (Some(queue), Some(key)) if push.options.replaces => self.suspend_if_held(queue, key),
            _ => None,
        };
        push.into_step(name, Placement { payload, lend, held })
    }

    /// Resolves a publish: finds its queues, and decides for each as for a push.
    fn publish(
        &mut self,
        topic: Namespace,
        event: Event,
        has_chosen_id: bool,
        content: Bytes,
    ) -> Step {
        let routed = self.fan_out.route(
            self.state,
            &mut self.admission,
            &topic,
            &event,
            has_chosen_id,
            content.len(),
        );
        let Some(mut subscribers) = routed else {
            self.agenda.topics.crowded = Some(topic);
            return Step::Answer(Outcome::TooManySubscribers);
        };
        // The client of a run keeps the event until there is a subscriber, so it must not be counted as lost.
        if self.is_in_run && subscribers.is_empty() {
            return Step::Answer(Outcome::UNROUTED);
        }

        let push = Push::from(&event);
        for (&queue, subscriber) in &mut subscribers {
            if subscriber.has_room {
                subscriber.lend = self.try_lend_at_push(queue, &push);
            }
        }

        // If no queue gets a job, the step can only find duplicates and count misses.
        let is_blocked = subscribers.iter().any(|(queue, subscriber)| {
            !subscriber.has_room
                && !subscriber.may_miss
                && !self.admission.may_be_known(Some(*queue), &push.job)
        });
        let payload = if !is_blocked && subscribers.values().any(|subscriber| subscriber.has_room) {
            self.add_payload(content)
        } else {
            NO_PAYLOAD
        };

        if has_chosen_id {
            Step::PublishWithChosenId { topic, event, subscribers, payload }
        } else {
            Step::Publish { topic, event, subscribers, payload }
        }
    }

    fn subscribe(&mut self, queue: Namespace, pattern: Box<str>, may_miss: bool) -> Step {
        // A program subscribes at each start, which must not fail for the subscriptions that exist.
        let number = self.state.number_of(&queue);
        let present = number.and_then(|queue| self.state.subscriptions().get(queue, &pattern));
        if present.is_none() && !self.admission.has_memory_for(number) {
            return self.refuse(&queue);
        }
        if present.is_none() && !self.fan_out.admit_subscription(self.state, &queue, &pattern) {
            return Step::Answer(Outcome::TooManySubscribers);
        }

        Step::Subscribe { queue, pattern, may_miss }
    }

    /// Drops the parts of a large job whose push is refused.
    fn abandon_parts(&mut self, job: &NewJob) {
        if let Some(upload) = job.upload {
            self.proposal.entry.ops.push(Op::Abandon { upload: upload.id });
        }
    }

    /// Returns the step for a command that the founders lack space for, and notes the reason for its client.
    fn refuse(&mut self, queue: &Namespace) -> Step {
        self.admission.note_refusal(queue);
        Step::Answer(Outcome::Full)
    }

    /// Notes that a group gets a job in this entry. Returns whether that job can surely be lent at once, without
    /// exceeding the limit or the rate for each group.
    fn enter_group(&mut self, queue: QueueNumber, group: Option<&str>) -> bool {
        let group = group_key(group);
        if group == UNGROUPED {
            return true;
        }

        // The loans of a group are left to a later round if they depend on its rate, or on the removal of its cancelled jobs.
        let ready = self.state.jobs().ready();
        if self.state.group_rates().get(queue).is_some() || ready.is_being_swept(queue, group) {
            return false;
        }
        if self.state.throttle(queue).limits.per_group.is_none() {
            return true;
        }

        // Any limit allows the only job of a group.
        let is_first_in_entry = self.entered.insert((queue, group));
        is_first_in_entry && ready.any_member(queue, group).is_none()
    }

    /// Returns the job with this key if it is held, and keeps it from beginning until the entry is committed.
    fn suspend_if_held(&mut self, queue: QueueNumber, key: &str) -> Option<JobNumber> {
        let (_, job) = self.state.jobs().by_key(queue, key)?;
        if job.phase != Phase::Lent {
            return None;
        }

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
        self.agenda.queues.entry(queue).or_default().redeliveries.forget(&[id.0]);
        None
    }

    /// Resolves the declaration of a schedule.
    fn schedule(&mut self, queue: Namespace, name: Box<str>, recurring: Box<Recurring>) -> Step {
        if recurring.timing.check().is_err() {
            return Step::Answer(Outcome::UnknownTiming);
        }

        // A program declares its schedules at each start, which must not fail for those that exist.
        let number = self.state.number_of(&queue);
        let key = number.map(|queue| ScheduleKey { queue, name: name.clone() });
        let exists = key.as_ref().is_some_and(|key| self.state.schedules().contains_key(key));
        if !exists && !self.admission.has_memory_for(number) {
            return self.refuse(&queue);
        }

        // A new cron expression must count from now. So a change of the timing may first need a tick: the one that is
        // due under the old timing, or one without a job that passes over the times which the new timing has had.
        if let Some(key) = key {
            let now = raft_time(self.conditions.now);
            let payload = self.next_payload();
            let tick = self.agenda.timetable.before_change(
                self.state,
                key,
                &recurring.timing,
                now,
                self.conditions.wall,
                payload,
            );

            // An entry takes only so many jobs of ticks. The new timing makes up for a tick that is left out.
            if let Some((tick, content)) = tick
                && (content.is_none() || self.tick_bytes < MAX_TICK_BYTES)
            {
                self.add_tick(tick, content);
            }
        }

        Step::Schedule(queue, name, recurring)
    }

    fn run_schedule(&mut self, queue: Namespace, key: ScheduleKey, id: JobId) -> Step {
        let Some(schedule) = self.state.schedules().get(&key) else {
            // The client reads `OK`, which reports no changed job, as "there is no such schedule".
            return Step::Answer(Outcome::OK);
        };

        self.enter_group(key.queue, schedule.recurring.group.as_deref());
        let content = with_tick(&schedule.recurring.content, self.conditions.wall);
        let payload = self.add_payload(content);
        Step::RunSchedule { queue, name: key.name, id, payload }
    }

    fn restore(&mut self, queue: Namespace, at: RestorePosition, records: &[u8]) -> Step {
        let Some(mut records) = dchan_core::decode::<Vec<Record>>(records) else {
            return Step::Answer(Outcome::PartsMissing);
        };
        if records.iter().any(has_unknown_timing) {
            return Step::Answer(Outcome::UnknownTiming);
        }

        // The contents move from the records into payloads, in the order of the records.
        let payload = self.next_payload();
        for content in records.iter_mut().filter_map(Record::content_mut) {
            self.proposal.payloads.push(std::mem::take(content));
        }

        Step::Restore { queue, at, records, payload, wall: self.conditions.wall }
    }

    /// Returns the index that the next payload gets.
    fn next_payload(&self) -> u32 {
        self.proposal.payloads.len() as u32
    }

    /// Adds a payload, and returns its index.
    fn add_payload(&mut self, content: Bytes) -> u32 {
        let index = self.next_payload();
        self.proposal.payloads.push(content);
        index
    }

    /// Counts a new job against its group and the quota of its queue. Returns whether it is lent in the entry of its push.
    fn try_lend_at_push(&mut self, queue: QueueNumber, push: &Push) -> bool {
        let Push { job, options, retries, role, .. } = push;

        let is_allowed_by_group = self.enter_group(queue, options.group.as_deref());
        let is_follow_up = matches!(role, Some(Role::FollowUp(_)));
        let is_ready = job.delay == 0 && job.past.is_none() && !is_follow_up;
        if !is_allowed_by_group || !is_ready {
            return false;
        }

        // The jobs that are waiting already come first, and the quota is what they leave.
        self.decide_loans(queue);
        let Some(lending) = self.agenda.queues.get_mut(&queue) else {
            return false;
        };
        let Some(quota) = self.quotas.get_mut(&queue) else {
            return false;
        };

        let is_last_attempt = self
            .state
            .queue(queue)
            .is_none_or(|queue| queue.settings.retry_policy(retries).attempts == 1);
        lending.take_quota(quota, options.priority, is_last_attempt)
    }

    /// Adds the loans of a queue's waiting jobs to `loans`, and notes in `quotas` how many new jobs can be lent
    /// besides. Does nothing if that is done for this entry.
    fn decide_loans(&mut self, queue: QueueNumber) {
        if self.quotas.contains_key(&queue) {
            return;
        }

        let most = if self.agenda.is_stopping {
            0
        } else {
            MAX_LOANS.saturating_sub(self.loans.len())
        };
        let quota = match self.agenda.queues.get_mut(&queue) {
            Some(lending) => {
                lending.lend(self.state, queue, most, self.conditions.now, &mut self.loans)
            }
            None => Quota::default(),
        };
        self.quotas.insert(queue, quota);
    }

    /// Resolves a pause, a resume, a retry or a discard. With a `cursor`, it continues a bulk change of an earlier entry.
    fn change(
        &mut self,
        name: Namespace,
        queue: QueueNumber,
        change: QueueChange,
        cursor: Option<Cursor>,
    ) -> Step {
        const FAILED: &[JobState] = &[JobState::Failed];

        let range = cursor.unwrap_or(self.first_cursor());
        let (jobs, rest) = match &change {
            QueueChange::Resume => return Step::Resume(name),
            QueueChange::Pause => {
                self.suspend(queue);
                return Step::SetPaused(name, true);
            }
            QueueChange::Retry(Some(id)) => {
                return self.idle_job(queue, *id).map_or(Step::Answer(Outcome::OK), Step::Force);
            }
            QueueChange::Discard(Some(id)) => {
                let job = self.idle_job(queue, *id);
                (Vec::from_iter(job), None)
            }
            QueueChange::Retry(None) | QueueChange::Discard(None) => {
                self.scan(queue, FAILED, range, None)
            }
            QueueChange::DiscardAll(None) => self.scan(queue, IDLE, range, None),
            QueueChange::DiscardAll(Some(JobState::Running)) => (Vec::new(), None),
            QueueChange::DiscardAll(Some(state)) => self.scan(queue, &[*state], range, None),
            QueueChange::RetryReason(reason, newest)
            | QueueChange::DiscardReason(reason, newest) => {
                match cursor.or_else(|| self.cursor_until_failure(queue, *newest)) {
                    Some(cursor) => self.scan(queue, FAILED, cursor, Some(reason)),
                    None => (Vec::new(), None),
                }
            }
        };

        if matches!(change, QueueChange::Retry(_) | QueueChange::RetryReason(..)) {
            return Step::Retry(jobs, rest);
        }
        self.prepare_discard(queue, &jobs);
        Step::Discard(jobs, rest)
    }

    fn change_selected(&mut self, page: &PageChange) -> Vec<Step> {
        let PageChange { selection, start, change, jobs, .. } = page;
        let Some(queue) = self.state.number_of(&selection.queue) else {
            return Vec::new();
        };

        let lending = self.agenda.queues.entry(queue).or_default();
        let filter = Filter { selection, start: *start, state: self.state, queue, lending };
        let steps = filter.steps(*change, jobs);

        if let Some(Step::Discard(jobs, _)) = steps.last() {
            self.prepare_discard(queue, jobs);
        }
        steps
    }

    fn delete_with_jobs(&mut self, name: &Namespace, has_begun: bool) -> Vec<Step> {
        let Some(queue) = self.state.number_of(name) else {
            return vec![Step::Answer(Outcome::NoQueue)];
        };
        if let Some(outcome) = deletion::obstacle(self.agenda, self.state, name, queue, has_begun) {
            return vec![Step::Answer(outcome)];
        }

        let (jobs, rest) = self.scan(queue, IDLE, self.first_cursor(), None);
        self.prepare_discard(queue, &jobs);
        let discard = Step::Discard(jobs, rest);

        // A job that began before the next entry would keep the queue, with some of its jobs gone.
        if rest.is_some() {
            return vec![discard, Step::SetPaused(name.clone(), true)];
        }

        self.deleted.insert(queue);
        vec![discard, Step::Delete(name.clone())]
    }

    fn prepare_discard(&mut self, queue: QueueNumber, jobs: &[JobNumber]) {
        // The jobs to discard may be held, and must not reach a worker before they are removed.
        self.suspend(queue);
        let ids: Vec<u128> = jobs
            .iter()
            .filter_map(|job| Some(self.state.jobs().get(*job)?.id().0))
            .collect();
        self.agenda.queues.entry(queue).or_default().redeliveries.forget(&ids);
    }

    fn cancel_group(&mut self, name: Namespace, queue: QueueNumber, group: Box<str>) -> Step {
        // This entry can look at no more jobs. The cursor makes the client repeat the command.
        if self.scanned >= MAX_SCANNED {
            return Step::Answer(Outcome::Changed { jobs: 0, rest: Some(self.first_cursor()) });
        }

        self.suspend(queue);
        let jobs = self.state.jobs();
        let lending = self.agenda.queues.entry(queue).or_default();
        lending.redeliveries.forget_if(|id| {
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
        let failed = self.state.jobs().of_group(queue, group, Phase::Failed, cursor.first);
        let (jobs, rest) = self.next_part(failed, cursor);
        Step::Retry(jobs, rest)
    }

    /// Returns the cursor of a change that begins now. It covers all jobs that exist so far, whenever they have failed.
    fn first_cursor(&self) -> Cursor {
        Cursor { first: 0, end: self.state.jobs().end(), failed_until: Millis::MAX }
    }

    /// Returns the first cursor of a change by reason, which leaves out the jobs that have failed later than the job `newest`.
    /// Returns `None` unless that job is still failed.
    fn cursor_until_failure(&self, queue: QueueNumber, newest: JobId) -> Option<Cursor> {
        let (_, job) = self.state.jobs().by_id(queue, newest)?;
        if job.phase != Phase::Failed {
            return None;
        }
        Some(Cursor { failed_until: job.time, ..self.first_cursor() })
    }

    /// Takes as many jobs of a bulk change as this entry may still look at, and returns them with the cursor for the rest.
    fn next_part(
        &mut self,
        jobs: impl Iterator<Item = JobNumber>,
        cursor: Cursor,
    ) -> (Vec<JobNumber>, Option<Cursor>) {
        // The jobs that were pushed after the change began are no part of it.
        let mut jobs = jobs.take_while(|job| *job < cursor.end);
        let part: Vec<_> = jobs.by_ref().take(MAX_SCANNED.saturating_sub(self.scanned)).collect();
        self.scanned += part.len();

        let rest = jobs.next().map(|first| Cursor { first, ..cursor });
        (part, rest)
    }

    /// Finds a job, unless it is running.
    fn idle_job(&mut self, queue: QueueNumber, id: JobId) -> Option<JobNumber> {
        let (number, job) = self.state.jobs().by_id(queue, id)?;
        let lending = self.agenda.queues.entry(queue).or_default();
        if lending.state_of(number, job) == JobState::Running {
            return None;
        }
        Some(number)
    }

    /// Finds the next jobs for a bulk change, and the cursor for the rest. With a `reason`, only jobs that match it are taken.
    fn scan(
        &mut self,
        queue: QueueNumber,
        states: &[JobState],
        cursor: Cursor,
        reason: Option<&str>,
    ) -> (Vec<JobNumber>, Option<Cursor>) {
        // One job more than the entry can take tells where the rest begins.
        let most = MAX_SCANNED.saturating_sub(self.scanned);
        let lending = self.agenda.queues.entry(queue).or_default();
        let jobs = lending.list(self.state, queue, states, cursor.first, most + 1);
        let (mut jobs, mut rest) = self.next_part(jobs.into_iter(), cursor);

        if let Some(pattern) = reason {
            if let Some(&first) = jobs.get(MAX_MATCHED) {
                rest = Some(Cursor { first, ..cursor });
                jobs.truncate(MAX_MATCHED);
            }

            jobs.retain(|number| {
                let Some(job) = self.state.jobs().get(*number) else {
                    return false;
                };
                job.time <= cursor.failed_until
                    && reason_matches(pattern, job.reason().unwrap_or_default())
            });
        }
        (jobs, rest)
    }

    /// Keeps the jobs of a queue from being handed out until this entry is committed.
    fn suspend(&mut self, queue: QueueNumber) {
        self.agenda.queues.entry(queue).or_default().is_suspended = true;
        self.proposal.suspended.push(queue);
    }
}

/// Returns whether a job is pushed for a time at which it has expired. `wall` is the leader's time.
fn is_never_due(action: &Action, wall: Millis) -> bool {
    let Action::Push { options, extras: Some(extras), .. } = action else {
        return false;
    };
    let (Some(due), Some(expires_in)) = (extras.at, options.expires_in) else {
        return false;
    };
    wall.saturating_add(expires_in) <= due
}

/// Returns whether a record of a backup is a schedule whose timing this leader does not understand.
fn has_unknown_timing(record: &Record) -> bool {
    matches!(record, Record::Schedule(schedule) if schedule.recurring.timing.check().is_err())
}

/// Returns the queue of a command that lowers its number of attempts.
fn loses_attempts(state: &State, command: &Command) -> Option<QueueNumber> {
    let (Action::Open(settings) | Action::Adopt(settings, _)) = &command.action else {
        return None;
    };
    let queue = state.number_of(&command.queue)?;
    let present = state.queue(queue)?.settings.retry_policy(&Retries::NONE).attempts;

    if settings.attempts? < present {
        Some(queue)
    } else {
        None
    }
}

/// Returns the batches that a command restores as unfinished, with repeats.
fn reopened_batches(command: &Command) -> Vec<JobId> {
    let Action::Restore(_, records) = &command.action else {
        return Vec::new();
    };

    // Records that cannot be decoded are refused when the command is resolved.
    let records = dchan_core::decode::<Vec<Record>>(records).unwrap_or_default();
    records.iter().filter_map(Record::unfinished_batch).collect()
}

fn queue_of_lent_follow_up(state: &State, batch: JobId) -> Option<QueueNumber> {
    let number = state.batches().get(batch)?.ready_follow_up()?;
    let job = state.jobs().get(number)?;
    (job.phase == Phase::Lent).then_some(job.queue)
}
