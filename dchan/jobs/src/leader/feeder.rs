//! Hands the lent jobs of one queue to workers, and puts their outcomes on the agenda (rule `queue-delivery`).
//!
//! - A *slot* is a worker's capacity for one more job. A job is handed out only for a free slot. The methods of
//!   `QueueSender` call a slot *room* or a *place*.
//! - A job is *lent* once a committed entry allows a worker to have it. A *waiting* job still needs that entry.
//! - A *held* job is lent, but not handed out yet. To *give it back* is to end its loan, so that it waits again.
//! - An *early* job is a held job that is set aside until the rate of its group lets it begin. It is then in
//!   `loans.early()` instead of `loans.held()`.
//! - `idle_slots` tells the proposer how many free slots have no job for lack of a loan. Jobs that must not be lent
//!   ahead, such as last attempts, are lent only while it is above 0.
//! - The sender's *router* picks the worker, and a job that was handed out may still wait there. To *recall* takes such
//!   jobs back, each with the outcome `Returned` or `Unreadable`.
//!
//! The proposer wakes the feeder after a commit that concerns its queue, and the leader when it stops feeding or a test
//! moves its clock. The feeder wakes the proposer when it has added an outcome, or needs more loans.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use dchan_core::{
    JobId, Namespace,
    internal::{
        Attempt, EncodedJob, JobOutcome, LentJob, Loan, QueueHost, QueueSender,
        environment::{self, observe},
        retry::Failure,
        suspend,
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
    capacity::pool_size,
    content_pool::Share,
    lending::is_outranked,
    read_ahead::{Content, ReadAhead, Room},
};
use crate::{
    base::content,
    entry::{JobCause, JobNumber, Return, millis},
    state::{Job, Options, PacedState, QueueNumber, State, raft_time},
};

/// The maximum number of jobs that are handed out before the feeder looks at outcomes again.
const MAX_DELIVERIES_IN_A_ROW: usize = 64;
/// How often the feeder recalls jobs from the router. A job that a worker cannot decode waits there for another worker.
const RECALL_PERIOD: Duration = Duration::from_secs(1);
/// How long a new feeder waits for workers that do not answer. It may have to connect to them first.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(250);
/// The shortest time that a new feeder then waits for the workers' slots. A busy worker offers none.
const MIN_SLOT_TIMEOUT: Duration = Duration::from_millis(50);

/// The memory that a job takes besides its content while it is handed out, in bytes.
const SENT_JOB_OVERHEAD: u64 = 512;

struct Feeder {
    leader: Arc<Leader>,
    queue: QueueNumber,
    sender: Arc<QueueSender>,
    /// The jobs that were handed out, and have no outcome yet.
    sent: HashMap<JobId, Sent, RandomState>,
    /// The memory that these take, in bytes. Their lanes keep them until their outcomes.
    sent_bytes: u64,
    read_ahead: ReadAhead,
    share: Share,
    /// The room that the pool had when it was last asked, less the jobs that were handed out since.
    room: Option<Room>,
    /// When the rate limit allows the next job, or a held job expires.
    wake_at: Option<Instant>,
}

/// A job that was handed out. A worker has it, or it is on its way to one.
struct Sent {
    number: JobNumber,
    /// The sender's handle for the job. While it exists, even a worker that was considered lost can complete the job.
    lent: LentJob,
    began: Instant,
    bytes: u64,
}

/// A job on its way to a worker.
struct Delivery {
    number: JobNumber,
    id: JobId,
    /// The number of attempts that have ended.
    attempts: u32,
    loan: Loan,
    /// The handle from an earlier attempt whose worker was lost.
    lost: Option<LentJob>,
    content: Content,
    /// Set if the job has no attempt left. It then fails with this instead of going to a worker.
    exhausted: Option<(Failure, JobCause)>,
}

/// What the feeder has decided under the locks.
struct Decision {
    /// The job to hand out, or what is lacking for that.
    next: Result<Delivery, Need>,
    /// No job may begin: the queue is paused, the leader is stopping, or the queue is *suspended*, which means that an
    /// entry is in flight that may remove its held jobs, or change whether they may begin.
    is_halted: bool,
    /// The Raft time at which the feeder has something to do even without news.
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
    /// Memory for that content.
    Memory,
    /// A new job, the end of a pause, or a limit that allows another job.
    News,
    /// The renewal of the leader's lease: a majority must answer again, so that no other leader can have been elected.
    LeaderLease,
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
            return debug!(queue = %name, %error, "the node stops, and hands out no jobs");
        }
    };
    meet_workers(&sender).await;

    let read_ahead = ReadAhead::new(leader.raft.clone());
    let share = Share::new(leader.contents.clone(), wake.clone());
    let mut feeder = Feeder {
        leader,
        queue,
        sender: sender.clone(),
        sent: HashMap::default(),
        sent_bytes: 0,
        read_ahead,
        share,
        room: None,
        wake_at: None,
    };
    let mut outcomes = Vec::new();
    let mut slot = None;
    let mut recalls = interval(RECALL_PERIOD);
    recalls.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        // A feeder that always finds work must still let other tasks run.
        consume_budget().await;
        let need = feeder.deliver_some(&mut slot);
        feeder.update_share();
        feeder.share.set_waiting(need == Need::Memory);

        // A reserved slot is withheld from other nodes, so the feeder keeps it only for a job that is about to come.
        match need {
            Need::Loan | Need::Content => {}
            Need::Slot | Need::Memory | Need::News | Need::LeaderLease => slot = None,
            Need::End => return,
        }

        let wake_at = feeder.wake_at.take();
        tokio::select! {
            biased;
            // This also has the feeder look whether other queues need the memory of what it has read ahead.
            _ = recalls.tick(), if !feeder.share.is_empty() => sender.recall(),
            () = sender.outcomes(&mut outcomes) => feeder.settle(&mut outcomes),
            read = feeder.read_ahead.finish() => if let Err(error) = read {
                return error!(%error, "cannot read a job of a replicated queue: another founder takes over");
            },
            // This waits for a free slot, and reserves it for as long as the value in `slot` lives.
            found = sender.keep_place(), if need == Need::Slot => match found {
                Some(found) => slot = Some(found),
                // The sender is closed.
                None => return,
            },
            () = wake.notified() => {}
            () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            () = sleep(LEASE_CHECK_PERIOD), if matches!(need, Need::LeaderLease | Need::Memory) => {}
        }
    }
}

/// Gives all workers a moment to offer their slots. The first jobs would otherwise all go to the nearest worker.
async fn meet_workers(sender: &QueueSender) {
    let began = Instant::now();
    let _some_are_silent = timeout(ANSWER_TIMEOUT, sender.wait_for_workers()).await;

    let round_trip = began.elapsed();
    let _some_are_busy = timeout(MIN_SLOT_TIMEOUT + round_trip, sender.wait_for_places()).await;
}

/// Returns the failure of a job that has had its last attempt, or may have had it, because its queue has got fewer attempts
/// since. `attempts` of the `allowed` ones have ended.
fn why_exhausted(job: &Job, attempts: u32, allowed: u32) -> Option<(Failure, JobCause)> {
    if attempts >= allowed {
        let last = job.reason().unwrap_or("unknown");
        let reason = format!("the queue allows no further attempt; the last error was: {last}");
        return Some((Failure::Failed(reason, None), JobCause::NoFurtherAttempt));
    }

    // The job was missing after a failover, so the attempt that has become its last may have run already.
    if job.misses > 0 && attempts + 1 == allowed {
        return Some((Failure::Failover, JobCause::Failover));
    }
    None
}

/// Returns an upper bound for the size of a job, if it has parts.
fn large_len(state: &State, number: JobNumber) -> Option<u64> {
    let job = state.jobs().get(number).filter(|job| job.has_parts())?;
    Some((job.blobs(number).count() * content::PART_LEN) as u64)
}

impl Feeder {
    /// Hands out jobs while workers have free slots, and returns what to wait for. `slot` is a slot that is reserved already.
    fn deliver_some(&mut self, slot: &mut Option<impl Send>) -> Need {
        let leader = self.leader.clone();
        self.room = None;

        for _ in 0..MAX_DELIVERIES_IN_A_ROW {
            // Without the lease, another leader may be lending the same jobs.
            if !self.leader.term.has_lease() {
                self.sender.recall();
                return Need::LeaderLease;
            }

            // A slot is reserved already, or one is free at this moment. Asking reserves nothing.
            let has_slot = slot.is_some() || self.sender.has_room_now();
            let now = self.leader.raft.now();
            let Decision { next, is_halted, due } =
                leader.with_mut(|agenda, state| self.decide(agenda, state, has_slot, now));
            self.wake_at =
                due.map(|due| Instant::now() + due.saturating_sub(now).min(suspend::MAX_SLEEP));

            match next {
                Ok(delivery) => {
                    self.deliver(delivery);
                    *slot = None;
                }
                // The jobs that still wait in the router must not begin either.
                Err(Need::Slot | Need::News) if is_halted => {
                    self.sender.recall();
                    return Need::News;
                }
                // The slot is reserved first, so that it is still free after the commit.
                Err(Need::Loan) if slot.is_none() => return Need::Slot,
                Err(need) => return need,
            }
        }

        // More jobs may be ready. The wait for a slot ends at once if one is free, but the outcomes are taken first.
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
        // This finds the groups that have waited long enough for their rate: they get loans again, and their early jobs
        // rejoin the held ones.
        let has_more_to_lend = agenda.pace(state, self.queue, now);
        if has_more_to_lend {
            self.leader.has_news.notify_one();
        }

        self.give_back_outdated(agenda, state, now);
        let is_paused_or_stopping =
            agenda.is_stopping || state.queue(self.queue).is_none_or(|queue| queue.is_paused);
        if is_paused_or_stopping {
            self.give_back(agenda, state, |_| true);
        }

        // A suspension lasts for only one commit, so its jobs stay held.
        let is_halted = is_paused_or_stopping
            || agenda.queues.get(&self.queue).is_none_or(|lending| lending.is_suspended);
        let next = self.take_next(agenda, state, has_slot && !is_halted, now);
        Decision { next, is_halted, due: self.next_due(agenda, now) }
    }

    /// Gives back the held jobs that have expired or are outranked, and all of them if the limits have changed. A job
    /// is *outranked* if it keeps a waiting job of its group with a higher priority from being lent.
    fn give_back_outdated(&self, agenda: &mut Agenda, state: &State, now: Duration) {
        let Some(lending) = agenda.queues.get_mut(&self.queue) else {
            return;
        };

        let limits = state.throttle(self.queue).limits;
        let has_new_limits = lending.limits != limits;
        lending.limits = limits;
        let may_be_outranked = std::mem::take(&mut lending.has_changed);

        let now = raft_time(now);
        let has_expired = lending.loans.held().first_expiry().is_some_and(|at| at <= now);
        if has_new_limits || has_expired {
            self.give_back(agenda, state, |job| has_new_limits || job.expires <= now);
        }

        // A group with a rate gets no loans while it has held jobs, so these are in the way as they are under a limit.
        let has_group_rate = state.group_rates().get(self.queue).is_some();
        if may_be_outranked && (limits.per_group.is_some() || has_group_rate) {
            let limit = limits.per_group.unwrap_or(u32::MAX);
            self.give_back(agenda, state, |job| is_outranked(state, self.queue, limit, job));
        }
    }

    /// Gives back the held jobs that are unwanted, and wakes the proposer to commit that.
    fn give_back(
        &self,
        agenda: &mut Agenda,
        state: &State,
        is_unwanted: impl Fn(&Options) -> bool,
    ) {
        let given_back = agenda.give_back(state, self.queue, is_unwanted);
        for _ in 0..given_back {
            self.leader.has_news.notify_one();
        }
    }

    /// Returns the Raft time at which a held job expires, or a rate allows more.
    fn next_due(&self, agenda: &Agenda, now: Duration) -> Option<Duration> {
        let lending = agenda.queues.get(&self.queue)?;
        let expiry = lending.loans.held().first_expiry().map(Duration::from_millis);
        expiry.into_iter().chain(lending.rate_due(now)).min()
    }

    /// Takes the next job for a worker, or returns what is needed for that. `has_usable_slot` means that a worker has a
    /// free slot, and that the queue is not halted.
    fn take_next(
        &mut self,
        agenda: &mut Agenda,
        state: &State,
        has_usable_slot: bool,
        now: Duration,
    ) -> Result<Delivery, Need> {
        let lending = agenda.queues.get_mut(&self.queue).ok_or(Need::End)?;
        // Waiting jobs count only if the limit and the rate of their group allow a loan.
        let has_waiting = state.jobs().ready().best(self.queue).is_some();
        let has_held = !lending.loans.held().is_empty();
        let may_begin = lending.reached_limit(now).is_none() && (has_waiting || has_held);

        lending.lacks_memory = false;

        // The contents that were read ahead are kept while early jobs remain, which need theirs soon.
        let are_contents_needed = has_held || !lending.loans.early().is_empty();
        let must_wait = !has_usable_slot || !may_begin || !has_held;
        if !are_contents_needed || (must_wait && self.leader.contents.is_contended()) {
            self.read_ahead.clear();
        } else if !has_usable_slot && !self.sent.is_empty() {
            // No job can go out now, but workers have jobs, and will soon want the next ones.
            let room = self.room(state, lending.loans.held().peek());
            self.read_ahead.request(state, lending.loans.held(), room);
        }

        // A loan would not let any job begin now, so no slot counts as idle.
        if !has_usable_slot || !may_begin {
            lending.idle_slots = 0;
            return Err(if may_begin { Need::Slot } else { Need::News });
        }

        // There is no next job if none is held, if all held ones turn out to be early or over, or if a job with a
        // higher priority must be lent first.
        let Some((number, job)) = lending.advance_to_next_job(state, self.queue, now) else {
            if !has_waiting {
                lending.idle_slots = 0;
                return Err(Need::News);
            }

            // A worker has a free slot and a job is waiting, so only the job's loan is lacking. This sets `idle_slots`,
            // and lets the proposer lend more jobs ahead.
            // A slot counts only if there is memory for its job, because a last attempt that is held fails in a failover.
            let room = self.room(state, None);
            let jobs_that_fit =
                room.bytes.div_ceil(room.job_len.max(1)).try_into().unwrap_or(usize::MAX);
            lending.on_starved(self.sender.free_places().min(jobs_that_fit));
            self.ask_for_loans(&mut agenda.needing_loans);
            return Err(Need::Loan);
        };

        let room = self.room(state, Some(number));
        if room.bytes == 0 && !self.read_ahead.has(number) {
            // The read has its memory already, and may bring this job.
            if self.read_ahead.is_reading() {
                return Err(Need::Content);
            }

            // What was read for other jobs must not be in the way of this one.
            self.read_ahead.clear();
            lending.lacks_memory = true;
            lending.idle_slots = 0;
            return Err(Need::Memory);
        }
        let Some(content) = self.read_ahead.take(number, job) else {
            self.read_ahead.request(state, lending.loans.held(), room);
            return Err(Need::Content);
        };

        // From here on, the job is not held but counts as running, and has used its share of the rates.
        lending.hand_out(state.jobs().options(number).group_key(), now);
        if has_waiting && lending.may_run_low(state, number) {
            self.ask_for_loans(&mut agenda.needing_loans);
        }
        let waited = Duration::from_millis(raft_time(now).saturating_sub(job.time));
        lending.activity.waits.record(waited);

        let attempts = state.jobs().attempts(number, job);
        let allowed = state.retry_policy(number, job).attempts;
        let attempt = Attempt {
            number: attempts + 1,
            is_last: attempts + 1 >= allowed,
            pushed_at: job.pushed_at,
            group: state.jobs().options(number).group.clone(),
            topic: job.topic().map(Into::into),
        };
        // The fence lets a worker refuse the job once it has heard from a later leader. By the stamp, that leader asks
        // for this very loan. `misses` counts the failovers after which no worker had the job.
        let loan = Loan {
            fence: self.leader.term.fence(),
            stamp: job.stamp(number),
            may_have_run: job.misses > 0,
            attempt: Box::new(attempt),
        };

        Ok(Delivery {
            number,
            id: job.id(),
            attempts,
            loan,
            lost: lending.redeliveries.take_lost(job.id(), number),
            content,
            exhausted: why_exhausted(job, attempts, allowed),
        })
    }

    /// Returns how much memory further jobs may take. The pool is asked once for many small jobs.
    fn room(&mut self, state: &State, next: Option<JobNumber>) -> Room {
        let large_len = next.and_then(|number| large_len(state, number));
        if let Some(room) = self.room.filter(|room| room.bytes > 0 && large_len.is_none()) {
            return room;
        }

        self.update_share();
        let job_len = state.usage(self.queue).disk / state.jobs().total(self.queue).max(1) as u64;
        let size = pool_size(self.leader.budget.borrow().as_ref(), state, job_len);

        // Each byte that the queue takes also lowers its limit.
        let bytes = self.share.room(size, job_len, large_len).div_ceil(2);
        *self.room.insert(Room { bytes, job_len })
    }

    fn update_share(&mut self) {
        self.share.set(self.sent_bytes + self.read_ahead.bytes());
    }

    /// Tells the proposer that the queue may need more loans, unless it has been told.
    fn ask_for_loans(&self, needing_loans: &mut BTreeSet<QueueNumber>) {
        let is_news = needing_loans.insert(self.queue);
        if is_news {
            self.leader.has_news.notify_one();
        }
    }

    /// Sends a job to a worker, or fails it if it cannot begin. This runs outside the locks.
    fn deliver(&mut self, delivery: Delivery) {
        let Delivery { number, id, attempts, loan, lost, content, exhausted } = delivery;
        if let Some((failure, cause)) = exhausted {
            return self.fail_unsent(number, &failure, cause);
        }

        let Some((headers, message)) = content.as_ref().and_then(content::split_headers) else {
            let reason = match content {
                Some(content) if !content.is_empty() => "this version of dchan cannot read the job",
                // A job without content is usually over, because a worker that was considered lost has completed it. The
                // failure then has no effect. A restored job has empty content if that was lost before its backup.
                _ => content::LOST,
            };
            return self.fail_unsent(number, &Failure::Refused(reason.into()), JobCause::Failed);
        };

        // This also lets go of the content, which the sender then frees as soon as it has a copy.
        let bytes = SENT_JOB_OVERHEAD + content.map_or(0, |content| content.len() as u64);

        observe(|| environment::Step::HandedOut { fence: loan.fence });
        let job = EncodedJob { id, attempts, headers, message };
        let lent = self.sender.lend_fenced(job, loan, lost);

        let earlier = self.sent.insert(id, Sent { number, lent, began: Instant::now(), bytes });
        self.sent_bytes += bytes;
        self.sent_bytes -= earlier.map_or(0, |earlier| earlier.bytes);
        if let Some(room) = &mut self.room {
            room.bytes = room.bytes.saturating_sub(bytes);
        }
    }

    fn fail_unsent(&self, number: JobNumber, failure: &Failure, cause: JobCause) {
        self.leader.with(|agenda, state| {
            if let Some(ended) = agenda.fail_with_cause(state, number, failure, cause) {
                ended.log(&self.leader.node, None);
            }
        });
        self.leader.has_news.notify_one();
    }

    /// Puts the outcomes that workers have reported on the agenda.
    fn settle(&mut self, outcomes: &mut Vec<(JobId, JobOutcome)>) {
        let leader = self.leader.clone();
        let is_closed = self.sender.is_closed();

        leader.with(|agenda, state| {
            for (id, outcome) in outcomes.drain(..) {
                // When this node closes, its workers only seem to be lost. The next leader asks them for their jobs.
                if is_closed && outcome == JobOutcome::Lost {
                    continue;
                }
                self.on_outcome(agenda, state, id, outcome);
            }
        });
        leader.has_news.notify_one();
    }

    fn on_outcome(&mut self, agenda: &mut Agenda, state: &State, id: JobId, outcome: JobOutcome) {
        let Some(lending) = agenda.queues.get_mut(&self.queue) else {
            return;
        };

        let Some(sent) = self.sent.remove(&id) else {
            // A worker that was considered lost can still complete its job, which then needs no further attempt.
            if outcome == JobOutcome::Done
                && let Some((number, _)) = state.jobs().by_id(self.queue, id)
            {
                let was_lost = lending.redeliveries.take_lost(id, number).is_some();
                if was_lost {
                    agenda.settle(self.queue, number, None);
                }
            }
            return;
        };

        // The sender marks the handle of a job as settled with each outcome but `Lost`. If this handle is not settled,
        // the outcome belongs to an earlier job with the same id, which was discarded.
        if outcome != JobOutcome::Lost && !sent.lent.is_settled() {
            self.sent.insert(id, sent);
            return;
        }

        let Sent { number, lent, began, bytes } = sent;
        self.sent_bytes -= bytes;

        let has_run = matches!(outcome, JobOutcome::Done | JobOutcome::Failed(_));
        if has_run {
            lending.activity.runs.record(began.elapsed());
            lending.redeliveries.forget(&[id.0]);
        }

        // `Agenda::settle` has an entry end the loan. Its last argument says why the job goes back into its queue, and
        // is `None` for a job that is done.
        let failure = match outcome {
            JobOutcome::Done => return agenda.settle(self.queue, number, None),
            JobOutcome::Returned => {
                lending.redeliveries.on_returned(id, raft_time(self.leader.raft.now()));
                return agenda.settle(self.queue, number, Some(Return::Unbegun));
            }
            JobOutcome::Unreadable => {
                let delay = millis(lending.redeliveries.on_unreadable(id));
                return agenda.settle(self.queue, number, Some(Return::Unreadable { delay }));
            }
            // The node has stopped, and the next leader asks the workers.
            JobOutcome::Unknown => return,
            JobOutcome::Failed(failure) => failure,
            JobOutcome::Lost => Failure::Lost,
        };

        let worker = lent.worker();
        if failure == Failure::Lost {
            lending.redeliveries.on_lost(id, number, lent);
        }
        if let Some(ended) = agenda.fail_attempt(state, number, &failure) {
            ended.log(&self.leader.node, worker);
        }
    }
}
