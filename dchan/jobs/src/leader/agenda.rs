//! What the leader knows beyond the replicated state. It is forgotten when the term ends.
//!
//! - A *held* job is lent, and not handed out to a worker yet.
//! - To *settle* a loan is to put its end into `outcomes`, from where the proposer takes it into an entry.
//! - To *give back* a held job settles its loan without an attempt, so that the job waits again.
//! - The *entry in flight* is the one entry that is proposed, and not applied yet.

mod ended_attempt;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use dchan_core::{
    NodeId,
    internal::{
        environment,
        retry::{Cause, Failure, Retry},
    },
};
use tokio::{sync::oneshot, time::Instant};

use self::ended_attempt::{EndedAttempt, Sequel};
use super::{
    action_log::ActionLog, busy_nodes::BusyNodes, leases::SingletonLeases, lending::Lending,
    losses, room::Room, timetable::Timetable, topic_activity::TopicActivity, watches::Watches,
};
use crate::{
    entry::{JobCause, JobNumber, Op, Return, millis},
    info::truncated,
    options::limits::Limits,
    protocol::{Answer, MAX_REASON_LEN, Request},
    state::{Job, Options, PacedState, QueueNumber, State, raft_time},
};

/// From this many waiting requests on, those whose calls have ended are dropped. The services admit fewer calls at a time.
const MAX_REQUESTS: usize = 256;
/// How long the outcome of a job waits for an entry that is needed anyway, unless a limit or a client waits for it. A job
/// that is done can wait for the next push, and then costs one commit instead of two. One that returns has to run again.
const DONE_LINGER: Duration = Duration::from_millis(25);
const RETURN_LINGER: Duration = Duration::from_millis(5);
/// An upper bound for the bytes that an outcome adds to an entry, without its reason.
const OUTCOME_WEIGHT: usize = 32;

/// The work that waits for the next entries, and the leader's view of each queue. The leader's tasks share it under one lock.
#[derive(Default)]
pub(super) struct Agenda {
    pub(super) queues: BTreeMap<QueueNumber, Lending>,
    /// The queues that may need more lent jobs.
    pub(super) needing_loans: BTreeSet<QueueNumber>,
    /// The requests for the next entries.
    pub(super) requests: VecDeque<(Request, Requester)>,
    pub(super) busy_nodes: BusyNodes,
    /// The outcomes of jobs for the next entries.
    pub(super) outcomes: VecDeque<Settlement>,
    pub(super) timetable: Timetable,
    pub(super) singleton_leases: SingletonLeases,
    pub(super) watches: Watches,
    pub(super) room: Room,
    pub(super) topics: TopicActivity,
    pub(super) actions: ActionLog,
    /// When the entry in flight was proposed, if there is one.
    pub(super) proposed_at: Option<Instant>,
    /// When an entry has last added a job.
    pub(super) pushed_at: Option<Instant>,
    /// The jobs that the entry in flight lends, and whose loans count as attempts.
    pub(super) proposed_counted_loans: Vec<JobNumber>,
    /// A test has moved the Raft time forward. Only an entry makes that survive a restart.
    pub(super) has_skipped: bool,
    /// An entry of this term has been built.
    pub(super) has_begun: bool,
    /// No more jobs are lent or handed out in this term.
    pub(super) is_stopping: bool,
    /// The term has ended, and no more requests are taken.
    is_closed: bool,
}

/// Who has sent a request.
pub(super) struct Requester {
    pub(super) node: Option<NodeId>,
    pub(super) answer: oneshot::Sender<Answer>,
}

/// The end of a loan. A job that a worker has got counts as running until this is committed.
pub(super) struct Settlement {
    pub(super) queue: QueueNumber,
    pub(super) job: JobNumber,
    /// Why the job is back in its queue, or `None` if it is done.
    pub(super) back: Option<Return>,
    /// When this settlement is worth an entry of its own.
    pub(super) due: Instant,
}

impl Agenda {
    /// Returns the agenda of a leader whose term begins now.
    pub(super) fn new(state: &State, now: Duration) -> Self {
        let mut agenda = Self::default();
        for queue in state.queues_after(None) {
            agenda.queues.insert(queue, Lending::new(state, queue, now));
            agenda.needing_loans.insert(queue);
        }

        for key in state.schedules().keys() {
            agenda.timetable.update(state, key, raft_time(now));
        }

        for name in state.singletons().holders.keys() {
            agenda.singleton_leases.begin(name.clone());
        }

        agenda
    }

    /// Brings the rates of a queue's groups up to date: marks the groups that must wait for their rate so that they get
    /// no loans, unmarks those whose time has come, and lets their jobs be handed out again. If the rate itself has
    /// changed, this gives back all held jobs that have a group. Returns whether the proposer must be woken to lend
    /// more.
    pub(super) fn pace(
        &mut self,
        state: &mut PacedState<'_>,
        queue: QueueNumber,
        now: Duration,
    ) -> bool {
        let Some(lending) = self.queues.get_mut(&queue) else {
            return false;
        };

        let old_rate = lending.group_pacers.rate();
        let has_more_to_lend = lending.group_pacers.update(state, queue, &mut lending.loans, now);
        if lending.group_pacers.rate() != old_rate {
            // The held jobs of groups were lent under the old rate.
            self.give_back(state, queue, |job| job.group.is_some());
        }

        if !has_more_to_lend {
            return false;
        }
        // If the queue is in the set already, the proposer has been told.
        self.needing_loans.insert(queue)
    }

    /// Adds a request for one of the next entries. Returns `None` if the term has ended.
    pub(super) fn add_request(&mut self, request: Request, requester: Requester) -> Option<()> {
        if self.requests.len() >= MAX_REQUESTS {
            self.requests.retain(|(_, requester)| !requester.answer.is_closed());
        }
        if self.is_closed {
            return None;
        }

        if let Some(node) = requester.node {
            self.busy_nodes.on_request(node);
        }
        self.requests.push_back((request, requester));
        Some(())
    }

    /// Iterates over the jobs of all queues that count as running.
    pub(super) fn running(&self) -> impl Iterator<Item = JobNumber> {
        self.queues.values().flat_map(|lending| lending.loans.running())
    }

    /// Returns a job if an earlier leader has lent it, and it is not accounted for yet.
    pub(super) fn sought<'a>(&self, state: &'a State, number: JobNumber) -> Option<&'a Job> {
        let job = state.jobs().get(number)?;
        self.queues.get(&job.queue)?.loans.is_sought(number).then_some(job)
    }

    /// Lets the later jobs of a queue be lent, although the search has not accounted for some earlier ones.
    pub(super) fn go_on_without_search(&mut self, queue: QueueNumber) {
        if let Some(lending) = self.queues.get_mut(&queue)
            && lending.awaits_search
        {
            lending.awaits_search = false;
            self.needing_loans.insert(queue);
        }
    }

    /// Returns whether this leader has handed out a job, and has no outcome for it.
    pub(super) fn is_sent(&self, state: &State, number: JobNumber) -> bool {
        let lending = state.jobs().get(number).and_then(|job| self.queues.get(&job.queue));
        lending.is_some_and(|lending| lending.loans.running_since(number).is_some())
    }

    /// Ends the loan of a job, which is done unless `back` says why it is not. No worker gets the job until that is committed.
    pub(super) fn settle(&mut self, queue: QueueNumber, job: JobNumber, back: Option<Return>) {
        let Some(lending) = self.queues.get_mut(&queue) else {
            return;
        };

        lending.loans.settle(job, lending.limits.per_group);
        let mut settlement = Settlement::new(queue, job, back, lending.limits);

        // A client waits for the end of this job, or for the room that it leaves.
        if self.watches.has(job) || self.room.is_awaited(queue) {
            settlement.due = Instant::now();
        }
        self.add_outcome(settlement);
    }

    fn add_outcome(&mut self, settlement: Settlement) {
        // The proposer looks only at the deadline of the first outcome.
        if let Some(first) = self.outcomes.front_mut() {
            first.due = first.due.min(settlement.due);
        }
        self.outcomes.push_back(settlement);
    }

    /// Ends the loans of the held jobs that are unwanted, and returns their number. They count as waiting throughout.
    pub(super) fn give_back(
        &mut self,
        state: &State,
        queue: QueueNumber,
        is_unwanted: impl Fn(&Options) -> bool,
    ) -> usize {
        let Some(lending) = self.queues.get_mut(&queue) else {
            return 0;
        };

        let limits = lending.limits;
        let jobs = lending.loans.give_back(state.jobs(), limits.per_group, is_unwanted);
        for &job in &jobs {
            self.add_outcome(Settlement::new(queue, job, Some(Return::Unbegun), limits));
        }
        jobs.len()
    }

    /// Settles the loan of a job whose attempt has failed. Its retry policy decides whether it is retried, or has
    /// failed for good. Returns the attempt for the log, unless the job is snoozed or cancelled.
    pub(super) fn fail_attempt<'a>(
        &mut self,
        state: &'a State,
        number: JobNumber,
        failure: &'a Failure,
    ) -> Option<EndedAttempt<'a>> {
        self.fail_with_cause(state, number, failure, failure.cause().into())
    }

    /// Like [`fail_attempt`](Self::fail_attempt), for a failure of which the leader knows more. The job gets `stored_cause`.
    pub(super) fn fail_with_cause<'a>(
        &mut self,
        state: &'a State,
        number: JobNumber,
        failure: &'a Failure,
        stored_cause: JobCause,
    ) -> Option<EndedAttempt<'a>> {
        let job = state.jobs().get(number)?;
        let attempt = state.jobs().attempts(number, job) + 1;
        let reason = truncated(failure.reason(), MAX_REASON_LEN);
        let cause = failure.cause();

        let policy = state.retry_policy(number, job);
        let back = match policy.decide(failure, attempt, environment::jitter()) {
            // The worker has snoozed the job, was interrupted or has shut down, which uses no attempt.
            Retry::After(delay) if !policy.counts(failure, attempt) => {
                Return::Snoozed { delay: millis(delay) }
            }
            Retry::After(delay) => {
                let delay = if cause.is_loss() && job.was_lost() {
                    losses::wait(&policy, attempt)
                } else {
                    millis(delay)
                };
                Return::Retry { delay, reason: reason.into(), cause: stored_cause }
            }
            // Any return removes a cancelled job, so it is not reported as failed.
            Retry::GiveUp if state.jobs().options(number).is_cancelled => Return::Unbegun,
            Retry::GiveUp => Return::Fail { reason: reason.into(), cause: stored_cause },
        };
        let sequel = match (&back, failure) {
            (Return::Fail { .. }, Failure::Refused(_)) => Some(Sequel::Refused),
            (Return::Fail { .. }, _) => Some(Sequel::Failed),
            (_, Failure::Snoozed(_)) => None,
            _ => Some(Sequel::RunsAgain),
        };

        if cause.is_loss()
            && let Some(lending) = self.queues.get_mut(&job.queue)
        {
            lending.crashes.on_loss(number, job);
        }
        self.settle(job.queue, number, Some(back));
        self.count_attempt(state, number, reason, cause, sequel?)
    }

    /// Settles the loan of a job that no worker has after a failover, without using an attempt. The job may have begun
    /// in a process that is gone, so this returns the attempt for the log, unless the job is cancelled.
    pub(super) fn return_missing<'a>(
        &mut self,
        state: &'a State,
        number: JobNumber,
    ) -> Option<EndedAttempt<'a>> {
        let job = state.jobs().get(number)?;
        self.settle(job.queue, number, Some(Return::Missing));

        static MISSING: Failure = Failure::Failover;
        self.count_attempt(state, number, MISSING.reason(), Cause::Failover, Sequel::RunsAgain)
    }

    /// Counts the current attempt of a job if the job runs again, and describes it. Returns `None` for a cancelled job,
    /// which any return removes.
    fn count_attempt<'a>(
        &mut self,
        state: &'a State,
        number: JobNumber,
        reason: &'a str,
        cause: Cause,
        sequel: Sequel,
    ) -> Option<EndedAttempt<'a>> {
        let job = state.jobs().get(number)?;
        if state.jobs().options(number).is_cancelled {
            return None;
        }

        if let Sequel::RunsAgain = sequel
            && let Some(lending) = self.queues.get_mut(&job.queue)
        {
            *lending.activity.reruns.entry(cause.name()).or_default() += 1;
        }

        let queue = &state.queue(job.queue)?.name;
        let attempt = state.jobs().attempts(number, job) + 1;
        Some(EndedAttempt { queue, job: job.id(), attempt, reason, cause, sequel })
    }

    /// Lends and hands out no more jobs in this term, and gives back the held ones.
    pub(super) fn stop_feeding(&mut self, state: &State) {
        self.is_stopping = true;

        let queues: Vec<_> = self.queues.keys().copied().collect();
        for queue in queues {
            self.give_back(state, queue, |_| true);
        }
        self.wake_feeders();
    }

    pub(super) fn wake_feeders(&self) {
        for lending in self.queues.values() {
            lending.wake_feeder();
        }
    }

    /// Ends the term. The requests that wait have changed nothing, and their clients are told so.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.actions.close();
        // Those who wait for room then look for the next leader.
        self.room = Room::default();
        for (_, Requester { answer, .. }) in self.requests.drain(..) {
            let reason = "it has just stopped leading".into();
            // An error means that the client has stopped waiting.
            let _ = answer.send(Answer::NotLeader { leader: None, reason });
        }
    }
}

impl Settlement {
    fn new(queue: QueueNumber, job: JobNumber, back: Option<Return>, limits: Limits) -> Self {
        // Under these limits, the next job may be waiting for the commit of this outcome.
        let is_awaited = limits.at_once.is_some() || limits.per_group.is_some();
        let linger = match back {
            _ if is_awaited => Duration::ZERO,
            Some(_) => RETURN_LINGER,
            None => DONE_LINGER,
        };
        Self { queue, job, back, due: Instant::now() + linger }
    }

    pub(super) fn into_op(self) -> Op {
        match self.back {
            Some(how) => Op::Back(self.job, how),
            None => Op::Done(self.job),
        }
    }

    /// Returns an upper bound for the bytes that this adds to an entry.
    pub(super) fn weight(&self) -> usize {
        match &self.back {
            Some(Return::Retry { reason, .. } | Return::Fail { reason, .. }) => {
                OUTCOME_WEIGHT + reason.len()
            }
            _ => OUTCOME_WEIGHT,
        }
    }
}
