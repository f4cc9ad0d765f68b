//! Hands the lent jobs of one queue to workers, and puts their outcomes on the agenda.
//!
//! The proposer wakes the feeder after a commit that concerns its queue, and the leader when it stops feeding or a test
//! moves its clock. The feeder wakes the proposer when it has added an outcome, or needs more loans.

use std::{collections::HashMap, sync::Arc, time::Duration};

use dchan_core::{
    JobId, Namespace,
    internal::{
        Attempt, JobOutcome, LentJob, Loan, QueueHost, QueueSender, QueuedJob,
        environment::{Step, observe},
        retry::Failure,
    },
};
use foldhash::fast::RandomState;
use tokio::{
    sync::Notify,
    task::coop::consume_budget,
    time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout},
};
use tracing::{debug, error};

use super::{
    LEASE_CHECK_PERIOD, Leader,
    agenda::Agenda,
    lending::is_outranked,
    read_ahead::{Content, ReadAhead},
    search::missing,
};
use crate::{
    base::content,
    entry::{JobNumber, Return, millis},
    state::{Job, Options, PacedState, QueueNumber, State, group_time},
    targets,
};

/// The maximum number of jobs that are handed out before the feeder looks at outcomes again.
const MAX_DELIVERY_BATCH: usize = 64;
/// How often the feeder recalls jobs from the router. A job that one worker cannot decode waits there for another one.
const RECALL_PERIOD: Duration = Duration::from_secs(1);
/// How long a new feeder waits for workers that do not answer. It may have to connect to them first.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(250);
/// The shortest time that it then allows for their slots. A busy worker lends none.
const MIN_SLOT_TIMEOUT: Duration = Duration::from_millis(50);
/// The longest wait for a time of the group, after which its clock is read again.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// Begins the reason of a job that has failed without a further attempt, because its queue has got fewer attempts.
pub(super) const NO_FURTHER_ATTEMPT: &str = "the queue allows no further attempt";

struct Feeder {
    leader: Arc<Leader>,
    queue: QueueNumber,
    sender: Arc<QueueSender>,
    sent: HashMap<JobId, Sent, RandomState>,
    ahead: ReadAhead,
    /// When the rate limit allows the next job, or a held job expires.
    wake_at: Option<Instant>,
}

/// A job that a worker has.
struct Sent {
    number: JobNumber,
    lent: LentJob,
    began: Instant,
}

/// A job on its way to a worker.
struct Delivery {
    number: JobNumber,
    id: JobId,
    attempts: u32,
    loan: Loan,
    /// The handle from an earlier attempt whose worker was lost.
    lost: Option<LentJob>,
    content: Content,
    /// Why the job must not begin.
    exhausted: Option<Failure>,
}

/// What the feeder has decided under the locks.
struct Decision {
    next: Result<Delivery, Need>,
    /// No job may begin.
    is_halted: bool,
    /// The time of the group at which the feeder has something to do even without news.
    due: Option<Duration>,
}

/// What the feeder waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// A worker with a free slot.
    Slot,
    /// The commit of a loan, for which the feeder keeps its slot.
    Loan,
    /// The content of the next job. The feeder keeps its slot.
    Content,
    /// A new job, the end of a pause, or room within a limit.
    News,
    Lease,
    /// Nothing, because the queue is deleted.
    End,
}

/// Feeds the workers of a queue until the task is aborted or the queue is deleted. `wake` tells of changes.
pub(super) async fn run(
    leader: Arc<Leader>,
    queue: QueueNumber,
    name: Namespace,
    wake: Arc<Notify>,
) {
    let sender = match QueueHost(&leader.node).fenced_lender(name.as_str()) {
        Ok(sender) => Arc::new(sender),
        Err(error) => {
            return debug!(target: targets::LEADER_FEEDER, queue = %name, %error, "the node stops, and hands out no jobs");
        }
    };
    meet_workers(&sender).await;
    let ahead = ReadAhead::new(leader.group.clone());
    let mut feeder = Feeder {
        leader,
        queue,
        sender: sender.clone(),
        sent: HashMap::default(),
        ahead,
        wake_at: None,
    };
    let mut outcomes = Vec::new();
    let mut slot = None;
    let mut recalls = interval(RECALL_PERIOD);
    recalls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        consume_budget().await;
        let need = feeder.deliver_some(&mut slot);
        match need {
            Need::Loan | Need::Content => {}
            Need::Slot | Need::News | Need::Lease => slot = None,
            Need::End => return,
        }
        let wake_at = feeder.wake_at.take();
        tokio::select! {
            biased;
            _ = recalls.tick(), if !feeder.sent.is_empty() => sender.recall(),
            () = sender.outcomes(&mut outcomes) => feeder.settle(&mut outcomes),
            read = feeder.ahead.finish() => if let Err(error) = read {
                return error!(target: targets::LEADER_FEEDER, %error, "cannot read a job of a replicated queue: another founder takes over");
            },
            found = sender.keep_place(), if need == Need::Slot => match found {
                Some(found) => slot = Some(found),
                None => return,
            },
            () = wake.notified() => {}
            () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            () = sleep(LEASE_CHECK_PERIOD), if need == Need::Lease => {}
        }
    }
}

/// Gives all workers a moment to lend their slots. The first jobs would otherwise all go to the nearest one.
async fn meet_workers(sender: &QueueSender) {
    let began = Instant::now();
    let _some_are_silent = timeout(ANSWER_TIMEOUT, sender.wait_for_workers()).await;
    let round_trip = began.elapsed();
    let _some_are_busy = timeout(MIN_SLOT_TIMEOUT + round_trip, sender.wait_for_places()).await;
}

/// Returns the failure of a job that has had its last attempt, or may have had it, because its queue has got fewer attempts
/// since. `attempts` of the `allowed` ones have ended.
fn why_exhausted(job: &Job, attempts: u32, allowed: u32) -> Option<Failure> {
    if attempts >= allowed {
        let last = job.reason().unwrap_or("unknown");
        let reason = format!("{NO_FURTHER_ATTEMPT}; the last error was: {last}");
        return Some(Failure::Failed(reason, None));
    }
    (job.misses > 0 && attempts + 1 == allowed).then(missing)
}

impl Feeder {
    /// Hands out jobs while workers have free slots, up to one batch. `slot` is one that is reserved already.
    fn deliver_some(&mut self, slot: &mut Option<impl Send>) -> Need {
        let leader = self.leader.clone();
        for _ in 0..MAX_DELIVERY_BATCH {
            if !self.leader.term.has_lease() {
                self.sender.recall();
                return Need::Lease;
            }
            let has_slot = slot.is_some() || self.sender.has_room_now();
            let now = self.leader.group.now();
            let Decision { next, is_halted, due } =
                leader.with_mut(|agenda, state| self.decide(agenda, state, has_slot, now));
            self.wake_at = due.map(|due| Instant::now() + due.saturating_sub(now).min(MAX_SLEEP));
            match next {
                Ok(delivery) => {
                    self.deliver(delivery);
                    *slot = None;
                }
                Err(Need::Slot | Need::News) if is_halted => {
                    self.sender.recall();
                    return Need::News;
                }
                // The slot is reserved first, so that it is still free after the commit.
                Err(Need::Loan) if slot.is_none() => return Need::Slot,
                Err(need) => return need,
            }
        }
        Need::Slot
    }

    /// Gives back the held jobs that are not going to begin, and takes the next one if it may.
    fn decide(
        &mut self,
        agenda: &mut Agenda,
        state: &mut PacedState<'_>,
        has_slot: bool,
        now: Duration,
    ) -> Decision {
        if agenda.pace(state, self.queue, now) {
            self.leader.has_news.notify_one();
        }
        self.give_back_outdated(agenda, state, now);
        let is_paused =
            agenda.is_stopping || state.queue(self.queue).is_none_or(|queue| queue.is_paused);
        if is_paused {
            self.give_back(agenda, state, |_| true);
        }
        let is_halted =
            is_paused || agenda.queues.get(&self.queue).is_none_or(|it| it.is_suspended);
        let next = self.take_next(agenda, state, has_slot && !is_halted, now);
        Decision { next, is_halted, due: self.next_due(agenda, now) }
    }

    /// Gives back the held jobs that have expired or are outranked in their groups, and all of them if the limits have changed.
    fn give_back_outdated(&self, agenda: &mut Agenda, state: &State, now: Duration) {
        let Some(lending) = agenda.queues.get_mut(&self.queue) else {
            return;
        };
        let limits = state.throttle(self.queue).limits;
        let now = group_time(now);
        let has_new_limits = std::mem::replace(&mut lending.limits, limits) != limits;
        let has_expired = lending.loans.held().first_expiry().is_some_and(|at| at <= now);
        let may_be_outranked = std::mem::take(&mut lending.has_changed);
        if has_new_limits || has_expired {
            self.give_back(agenda, state, |job| has_new_limits || job.expires <= now);
        }
        let has_group_rate = state.group_rates().get(self.queue).is_some();
        if may_be_outranked
            && let Some(limit) = limits.per_group.or(has_group_rate.then_some(u32::MAX))
        {
            self.give_back(agenda, state, |job| is_outranked(state, self.queue, limit, job));
        }
    }

    fn give_back(
        &self,
        agenda: &mut Agenda,
        state: &State,
        is_unwanted: impl Fn(&Options) -> bool,
    ) {
        for _ in 0..agenda.give_back(state, self.queue, is_unwanted) {
            self.leader.has_news.notify_one();
        }
    }

    fn next_due(&self, agenda: &Agenda, now: Duration) -> Option<Duration> {
        let lending = agenda.queues.get(&self.queue)?;
        let expiry = lending.loans.held().first_expiry().map(Duration::from_millis);
        expiry.into_iter().chain(lending.rate_due(now)).min()
    }

    /// Takes the next job for a worker, or returns what is needed for that.
    fn take_next(
        &mut self,
        agenda: &mut Agenda,
        state: &State,
        has_slot: bool,
        now: Duration,
    ) -> Result<Delivery, Need> {
        let lending = agenda.queues.get_mut(&self.queue).ok_or(Need::End)?;
        let has_waiting = state.jobs().ready().best(self.queue).is_some();
        let may_begin =
            lending.brake(now).is_none() && (has_waiting || !lending.loans.held().is_empty());
        if lending.loans.held().is_empty() && lending.loans.early().is_empty() {
            self.ahead.clear();
        } else if !has_slot && !self.sent.is_empty() {
            // The workers are busy, and will soon want the next jobs.
            self.ahead.request(state, lending.loans.held());
        }
        if !(has_slot && may_begin) {
            lending.idle_slots = 0;
            return Err(if may_begin { Need::Slot } else { Need::News });
        }
        let fence = self.leader.term.fence();
        let next = lending.next_job(state, self.queue, now);
        let mut content = None;
        match next {
            Some((number, job)) => {
                let Some(read) = self.ahead.take(number, job) else {
                    self.ahead.request(state, lending.loans.held());
                    return Err(Need::Content);
                };
                content = read;
                lending.hand_out(state.jobs().options(number).group_key(), now);
            }
            None if has_waiting => lending.on_starved(self.sender.free_places()),
            None => lending.idle_slots = 0,
        }
        let is_low = next.is_none_or(|(number, _)| lending.may_run_low(state, number));
        if has_waiting && is_low && agenda.hungry.insert(self.queue) {
            self.leader.has_news.notify_one();
        }
        let (number, job) = next.ok_or(if has_waiting { Need::Loan } else { Need::News })?;
        let waited = Duration::from_millis(group_time(now).saturating_sub(job.time));
        lending.activity.waits.record(waited);
        let attempts = state.jobs().attempts(number, job);
        let allowed = state.retry_policy(number, job).attempts;
        let attempt = Some(Box::new(Attempt {
            number: attempts + 1,
            is_last: attempts + 1 >= allowed,
            pushed_at: job.pushed_at,
            group: state.jobs().options(number).group.clone(),
        }));
        Ok(Delivery {
            number,
            id: job.id(),
            attempts,
            loan: Loan { fence, stamp: job.stamp(number), may_have_run: job.misses > 0, attempt },
            lost: lending.setbacks.take_lost(job.id(), Some(number)),
            content,
            exhausted: why_exhausted(job, attempts, allowed),
        })
    }

    fn deliver(&mut self, delivery: Delivery) {
        let Delivery { number, id, attempts, loan, lost, content, exhausted } = delivery;
        if let Some(failure) = exhausted {
            return self.fail_unsent(number, &failure);
        }
        // A job without content is usually over, because a worker that was considered lost has completed it. It then
        // cannot fail.
        let Some((headers, message)) = content.as_ref().and_then(content::decode) else {
            let failure = Failure::Refused(match content {
                Some(content) if !content.is_empty() => {
                    "this version of dchan cannot read the job".into()
                }
                _ => content::LOST.into(),
            });
            return self.fail_unsent(number, &failure);
        };
        observe(|| Step::HandedOut { fence: loan.fence });
        let lent =
            self.sender
                .lend_fenced(QueuedJob { id, attempts, headers, message }, loan, lost);
        self.sent.insert(id, Sent { number, lent, began: Instant::now() });
    }

    fn fail_unsent(&self, number: JobNumber, failure: &Failure) {
        self.leader
            .with(|agenda, state| agenda.fail_attempt(state, number, failure, &self.leader.log));
        self.leader.has_news.notify_one();
    }

    fn settle(&mut self, outcomes: &mut Vec<(JobId, JobOutcome)>) {
        let leader = self.leader.clone();
        // The workers of a node that closes are not lost, and the next leader asks them.
        let is_closed = self.sender.is_closed();
        leader.with(|agenda, state| {
            for (id, outcome) in outcomes.drain(..) {
                if !is_closed || outcome != JobOutcome::Lost {
                    self.on_outcome(agenda, state, id, outcome);
                }
            }
        });
        leader.has_news.notify_one();
    }

    fn on_outcome(&mut self, agenda: &mut Agenda, state: &State, id: JobId, outcome: JobOutcome) {
        let Some(lending) = agenda.queues.get_mut(&self.queue) else {
            return;
        };
        let Sent { number, lent, began } = match self.sent.remove(&id) {
            // The outcome belongs to an earlier, discarded job with the same id.
            Some(sent) if outcome != JobOutcome::Lost && !sent.lent.is_settled() => {
                self.sent.insert(id, sent);
                return;
            }
            Some(sent) => sent,
            None => {
                let job =
                    state.jobs().by_id(self.queue, id).filter(|_| outcome == JobOutcome::Done);
                if let Some((number, _)) = job
                    && lending.setbacks.take_lost(id, Some(number)).is_some()
                {
                    agenda.settle(self.queue, number, None);
                }
                return;
            }
        };
        if matches!(
            outcome,
            JobOutcome::Done | JobOutcome::Failed { .. } | JobOutcome::Refused { .. }
        ) {
            lending.activity.runs.record(began.elapsed());
            lending.setbacks.forget(&[id.0]);
        }
        let failure = match outcome {
            JobOutcome::Done => return agenda.settle(self.queue, number, None),
            JobOutcome::Returned => {
                return agenda.settle(self.queue, number, Some(Return::Unbegun));
            }
            JobOutcome::Unreadable => {
                let delay = millis(lending.setbacks.on_unreadable(id));
                return agenda.settle(self.queue, number, Some(Return::Unreadable { delay }));
            }
            // The node has stopped, and the next leader asks the workers.
            JobOutcome::Unknown => return,
            JobOutcome::Failed { reason, retry_in } => Failure::Failed(reason, retry_in),
            JobOutcome::Refused { reason } => Failure::Refused(reason),
            JobOutcome::Lost => {
                lending.setbacks.on_lost(id, Some(number), lent);
                Failure::Lost
            }
        };
        agenda.fail_attempt(state, number, &failure, &self.leader.log);
    }
}
