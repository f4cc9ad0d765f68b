//! Failover: finds the jobs that earlier leaders have lent (rule `queue-failover`).
//!
//! The new leader asks all processes for these jobs. The question *fences* a process: from then on, it begins no job of
//! an earlier leader. So a job that no process has can be lent again. The later jobs of its queue wait for that only
//! briefly, and not for a worker that is silent.
//!
//! A job is *sought* until its loan is settled. A process is *known* once it has answered or ended. A *bystander* is a process
//! for which the view shows no worker of the job's queue.
//!
//! The search wakes the proposer after each round and after new answers, for the outcomes that it has added.
//!
//! A process is one run of a node's program. It has a job *in hand* while one of its workers has the job and no outcome
//! for it. A loan is named by the id of its job and a *stamp*, which differs for each loan. A job is *absent* if no
//! process has it in hand, and *missing* if besides no process has told what has become of it.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use dchan_core::{
    Boot, CallContext, CallError, JobId, Namespace, NodeId,
    internal::{
        FencedOutcome, JobOutcome, JobState as StateAtWorker, QueueHost,
        environment::{self, observe},
        retry::Failure,
    },
};
use dchan_raft::internal::MEMBER_TAG;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::info;

use super::{Leader, agenda::Agenda, lending::Lending, loans::LoanId};
use crate::{
    JobState, QueueChange,
    entry::{JobNumber, Return},
    info::listed::Listing,
    protocol::{Action, Query, Request},
    state::{Phase, State},
};

/// The time between two questions to a process that has not answered yet, or still has jobs.
const ROUND_PERIOD: Duration = Duration::from_millis(200);
/// For how long a bystander may be silent before a job goes on without its answer. It has the job only if its worker is
/// closing.
const BYSTANDER_TIMEOUT: Duration = Duration::from_secs(2);
/// For how long after the start of a failover the later jobs of a queue wait for the sought ones.
const ORDER_TIMEOUT: Duration = BYSTANDER_TIMEOUT;

/// For how long after the start of the term a request waits for the search. It covers [`BYSTANDER_TIMEOUT`] and a commit.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a request that waits looks at the search.
const UNCLAIMED_PERIOD: Duration = Duration::from_millis(20);

/// A node, and one run of its program.
type ProcessId = (NodeId, Boot);
/// The jobs that a process knows: the id and the stamp of each, and what has become of it.
type Found = Vec<(JobId, u64, StateAtWorker)>;

struct Search<'a> {
    leader: &'a Leader,
    began: Instant,
    /// The processes that have been in the view during the search.
    processes: BTreeMap<ProcessId, Process>,
    /// The sought jobs, by id and stamp.
    sought: HashMap<LoanId, JobNumber>,
    /// The failures that processes have reported, or have caused by their end, each with the node of that process.
    failures: HashMap<JobNumber, (Failure, NodeId)>,
    /// The jobs that workers have handed back, or have not begun.
    returned: BTreeSet<JobNumber>,
}

#[derive(Default)]
struct Process {
    /// The process has answered or ended, so it has no jobs but those in `in_hand`.
    is_known: bool,
    /// For how long the process had been silent when the search began. The previous leader usually has.
    earlier_silence: Duration,
    /// The process was the previous leader, and its port is closed. It is not awaited as a bystander.
    is_fallen_leader: bool,
    /// A question to the process is under way.
    is_asked: bool,
    /// The sought jobs that its workers had at its last answer.
    in_hand: BTreeSet<JobNumber>,
    /// The channels for which the view has shown a receiver of the process, while the process was not known. The
    /// workers of a queue are the receivers of the channel with its name.
    channels: BTreeSet<Namespace>,
}

/// Returns once all jobs of earlier terms are accounted for.
pub(super) async fn run(leader: &Leader) {
    let host = QueueHost(&leader.node);
    let fence = leader.term.fence();
    let mut search = Search::new(leader);
    let mut rounds = interval(ROUND_PERIOD);
    let mut asked = FuturesUnordered::new();
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);

    if !search.sought.is_empty() {
        info!(jobs = search.sought.len(), "asking workers for the jobs of the previous leader");
    }

    while !search.sought.is_empty() {
        tokio::select! {
            biased;
            Some((process, answer)) = asked.next() => search.on_answer(process, answer),
            _ = rounds.tick() => {
                for (process, jobs) in search.begin_round() {
                    let (node, _) = process;
                    asked.push(async move { (process, host.fence_and_find(node, fence, &jobs).await) });
                }
            }
        }

        // A conclusion looks at all processes and jobs, so the answers that have arrived share one.
        while let Some((process, answer)) = asked.next().now_or_never().flatten() {
            search.on_answer(process, answer);
        }
        search.conclude();
    }
}

/// Holds a request back while it would miss jobs which no worker is known to have.
///
/// All jobs of earlier leaders count as running until they are accounted for, so they are neither discarded nor listed as
/// waiting. But most of them were only lent ahead.
pub(super) async fn wait_for_unclaimed(leader: &Leader, request: &Request) {
    while leader.began.elapsed() < UNCLAIMED_TIMEOUT && leader.term.has_majority() {
        if !leader.with(|agenda, state| is_premature(agenda, state, request)) {
            return;
        }
        sleep(UNCLAIMED_PERIOD).await;
    }
}

/// Returns why a query cannot be answered yet, if it lists waiting jobs and might miss some.
pub(super) fn why_incomplete(leader: &Leader, query: &Query) -> Option<String> {
    why_waiting_unknown(leader, queue_of_waiting_list(query)?)
}

/// Returns why the leader cannot tell yet which jobs of a queue are waiting.
pub(super) fn why_waiting_unknown(leader: &Leader, queue: &Namespace) -> Option<String> {
    if !leader.with(|agenda, state| has_unclaimed(agenda, state, queue)) {
        return None;
    }

    Some(format!(
        "the new leader does not know yet which jobs of {queue:?} are waiting, because a process that may be running some has \
         not answered: ask again when it is back, or has left the cluster"
    ))
}

/// Returns the queue whose waiting jobs a query lists, if it does.
fn queue_of_waiting_list(query: &Query) -> Option<&Namespace> {
    match query {
        Query::Jobs { queue, state: JobState::Waiting, .. }
        | Query::GroupJobs { queue, state: JobState::Waiting, .. }
        | Query::Browse(Listing { queue, state: JobState::Waiting, .. }) => Some(queue),
        Query::Select(page) if page.selection.needs_running_jobs_known() => {
            Some(&page.selection.queue)
        }
        _ => None,
    }
}

/// Returns whether a query would call jobs running that the search is about to find waiting. This holds only while the
/// queue's own jobs wait for the search, and so not for a worker that is silent.
fn would_overstate_running(agenda: &Agenda, state: &State, query: &Query) -> bool {
    let is_searched = |lending: &Lending| lending.awaits_search && lending.loans.has_unclaimed();
    match query {
        Query::Queues { .. } | Query::Find { queue: None, .. } => {
            agenda.queues.values().any(is_searched)
        }
        Query::Queue(queue)
        | Query::Status { queue, .. }
        | Query::Find { queue: Some(queue), .. }
        | Query::GroupCounts { queue, .. }
        | Query::Jobs { queue, state: JobState::Running, .. }
        | Query::GroupJobs { queue, state: JobState::Running, .. } => {
            let lending = state.number_of(queue).and_then(|queue| agenda.queues.get(&queue));
            lending.is_some_and(is_searched)
        }
        _ => false,
    }
}

/// Returns whether a request shows or can discard the jobs of a queue that [has unclaimed ones](has_unclaimed).
fn is_premature(agenda: &Agenda, state: &State, request: &Request) -> bool {
    if let Some(selection) = request.selection() {
        return selection.needs_running_jobs_known()
            && has_unclaimed(agenda, state, &selection.queue);
    }
    if let Request::Query(query) = request {
        if would_overstate_running(agenda, state, query) {
            return true;
        }
        return queue_of_waiting_list(query)
            .is_some_and(|queue| has_unclaimed(agenda, state, queue));
    }

    request.commands().iter().any(|command| {
        let discards = matches!(
            command.action,
            Action::Change(QueueChange::Discard(Some(_)) | QueueChange::DiscardAll(_), _)
        );
        discards && has_unclaimed(agenda, state, &command.queue)
    })
}

/// Returns whether a queue has sought jobs that no worker has said it has.
fn has_unclaimed(agenda: &Agenda, state: &State, queue: &Namespace) -> bool {
    let lending = state.number_of(queue).and_then(|queue| agenda.queues.get(&queue));
    lending.is_some_and(|lending| lending.loans.has_unclaimed())
}

/// Settles the jobs whose outcomes a process reports before it exits, as it cannot be asked afterwards.
pub(super) fn on_last_outcomes(
    leader: &Leader,
    agenda: &mut Agenda,
    state: &State,
    outcomes: &[FencedOutcome],
) {
    let reported: HashMap<_, _> =
        outcomes.iter().map(|last| ((last.id, last.stamp), last)).collect();

    let running: Vec<_> = agenda.running().collect();
    for number in running {
        let Some(job) = state.jobs().get(number).filter(|job| job.phase == Phase::Lent) else {
            continue;
        };
        let Some(last) = reported.get(&(job.id(), job.stamp(number))) else {
            continue;
        };

        match last.outcome() {
            JobOutcome::Done => agenda.settle(job.queue, number, None),
            // The other outcomes of this term's jobs reach their feeders.
            _ if agenda.sought(state, number).is_none() => {}
            JobOutcome::Returned => agenda.settle(job.queue, number, Some(Return::Unbegun)),
            JobOutcome::Failed(failure) => {
                if let Some(ended) = agenda.fail_attempt(state, number, &failure) {
                    ended.log(&leader.node, CallContext::current().map(|call| call.from()));
                }
            }
            JobOutcome::Lost | JobOutcome::Unreadable | JobOutcome::Unknown => {}
        }
    }
}

impl<'a> Search<'a> {
    fn new(leader: &'a Leader) -> Self {
        let mut sought = HashMap::new();
        leader.with(|agenda, state| {
            for number in agenda.running() {
                if let Some(job) = agenda.sought(state, number) {
                    sought.insert((job.id(), job.stamp(number)), number);
                }
            }
        });

        Self {
            leader,
            began: Instant::now(),
            processes: BTreeMap::new(),
            sought,
            failures: HashMap::new(),
            returned: BTreeSet::new(),
        }
    }

    /// Updates the processes from the view. Returns those to ask now, each with its jobs.
    fn begin_round(&mut self) -> Vec<(ProcessId, Vec<LoanId>)> {
        let host = QueueHost(&self.leader.node);
        let view = self.leader.node.view().borrow().clone();

        let links = self.leader.node.links().borrow().clone();
        for (node, entry) in &view.nodes {
            let process = self.processes.entry((*node, entry.boot)).or_default();

            process.is_fallen_leader = self.leader.term.predecessor() == Some(*node)
                && host.is_port_closed(*node, entry.boot);

            // The silence of a node's earlier process says nothing about this one.
            if links.get(node).is_some_and(|link| link.boot == entry.boot && !link.alive) {
                let silence = host.unresponsive_for(*node).saturating_sub(self.began.elapsed());
                process.earlier_silence = process.earlier_silence.max(silence);
            } else {
                process.earlier_silence = Duration::ZERO;
            }
        }

        // A job waits without a time limit for each process that has had a worker for its queue.
        if self.processes.values().any(|process| !process.is_known) {
            for ((channel, receiver), node) in &view.receivers {
                if let Some(process) = self.processes.get_mut(&(*node, receiver.boot))
                    && !process.is_known
                {
                    process.channels.insert(channel.clone());
                }
            }
        }

        let mut questions = Vec::new();
        for (&(node, boot), process) in &mut self.processes {
            if !process.may_have_jobs() {
                continue;
            }

            // Founders can dial each other, so a closed port counts even if this node has never seen it open.
            let is_member =
                view.nodes.get(&node).is_some_and(|entry| entry.tags.contains_key(MEMBER_TAG));
            if host.has_ended(node, boot) || (is_member && host.is_presumed_gone(node, boot)) {
                process.is_known = true;
                for job in std::mem::take(&mut process.in_hand) {
                    self.failures.entry(job).or_insert((Failure::Lost, node));
                }
            } else if !process.is_asked {
                process.is_asked = true;
                questions.push(((node, boot), process.jobs_to_ask_for(&self.sought)));
            }
        }
        questions
    }

    /// Notes which of the sought jobs a process has, and settles those that it has completed.
    fn on_answer(&mut self, (node, boot): ProcessId, answer: Result<Found, CallError>) {
        let Some(process) = self.processes.get_mut(&(node, boot)) else {
            return;
        };
        process.is_asked = false;

        // The next round asks again, or finds that the process has ended.
        let Ok(found) = answer else {
            return;
        };
        observe(|| environment::Step::Searched { node: node.0, fence: self.leader.term.fence() });

        let had_before = std::mem::take(&mut process.in_hand);
        process.is_known = true;

        let mut done = Vec::new();
        for (id, stamp, state) in found {
            let Some(&number) = self.sought.get(&(id, stamp)) else {
                continue;
            };
            match state {
                StateAtWorker::InHand => {
                    process.in_hand.insert(number);
                }
                StateAtWorker::Over(JobOutcome::Done) => done.push(number),
                StateAtWorker::Over(JobOutcome::Returned) => {
                    self.returned.insert(number);
                }
                StateAtWorker::Over(JobOutcome::Failed(failure)) => {
                    self.failures.insert(number, (failure, node));
                }
                StateAtWorker::Over(_) => {}
            }
        }

        // A question goes to a node, so the answer may have come from the next process there. The jobs that the ended process
        // had are then lost.
        if QueueHost(&self.leader.node).has_ended(node, boot) {
            for job in had_before {
                self.failures.entry(job).or_insert((Failure::Lost, node));
            }
        }

        // A job that is done is settled at once. Any other outcome waits in `conclude` until no process can have the job.
        self.leader.with(|agenda, state| {
            for number in done {
                if let Some(job) = agenda.sought(state, number) {
                    agenda.settle(job.queue, number, None);
                }
            }
        });
    }

    /// Settles the jobs that no process can have any more.
    fn conclude(&mut self) {
        let Self { leader, began, processes, sought, failures, returned } = self;
        let unknown: Vec<_> = processes.values().filter(|process| !process.is_known).collect();
        let in_hand: BTreeSet<_> =
            processes.values().flat_map(|process| &process.in_hand).collect();

        // At first, no job is taken for absent until all processes are known, even the bystanders.
        let elapsed = began.elapsed();
        let awaits_bystander = unknown.iter().any(|process| {
            !process.is_fallen_leader && process.earlier_silence + elapsed < BYSTANDER_TIMEOUT
        });
        let is_failover_young = processes
            .values()
            .all(|process| process.earlier_silence + elapsed < ORDER_TIMEOUT);

        let mut absent: Vec<_> =
            sought.values().copied().filter(|number| !in_hand.contains(number)).collect();
        // The order of a hash map must not decide that of the outcomes.
        absent.sort_unstable();

        leader.with(|agenda, state| {
            for number in absent {
                let Some(job) = agenda.sought(state, number) else {
                    continue;
                };

                // A silent process with a worker for the queue may be running the job.
                let awaits_worker = state.queue(job.queue).is_some_and(|queue| {
                    unknown.iter().any(|process| process.channels.contains(&queue.name))
                });
                if awaits_worker || awaits_bystander {
                    // Processes that are well answer within a round.
                    if elapsed >= ROUND_PERIOD && (awaits_worker || !is_failover_young) {
                        agenda.go_on_without_search(job.queue);
                    }
                    continue;
                }

                // The queue may have got fewer attempts since the job was lent.
                let is_counted = job.is_counted || state.is_last_attempt(number, job);
                let (failure, worker) = match failures.remove(&number) {
                    Some((failure, worker)) => (Some(failure), Some(worker)),
                    None if returned.contains(&number) => {
                        agenda.settle(job.queue, number, Some(Return::Unbegun));
                        continue;
                    }
                    None => (is_counted.then_some(Failure::Failover), None),
                };

                let ended = match &failure {
                    Some(failure) => agenda.fail_attempt(state, number, failure),
                    None => agenda.return_missing(state, number),
                };
                if let Some(ended) = ended {
                    ended.log(&leader.node, worker);
                }
            }

            // The search goes on for the unsettled jobs. Their loans learn which of them are at a worker.
            sought.retain(|_, number| agenda.sought(state, *number).is_some());
            for number in sought.values() {
                if let Some(job) = state.jobs().get(*number)
                    && let Some(lending) = agenda.queues.get_mut(&job.queue)
                {
                    lending.loans.set_found(*number, in_hand.contains(number));
                    if !lending.loans.has_unclaimed() {
                        agenda.go_on_without_search(job.queue);
                    }
                }
            }
        });

        leader.has_news.notify_one();
    }
}

impl Process {
    /// Returns whether the process must be asked again.
    fn may_have_jobs(&self) -> bool {
        !self.is_known || !self.in_hand.is_empty()
    }

    /// Returns the sought jobs that the process may have: all of them until it is known, and then those that it had.
    fn jobs_to_ask_for(&self, sought: &HashMap<LoanId, JobNumber>) -> Vec<LoanId> {
        let mut jobs = Vec::new();
        for (loan, number) in sought {
            if !self.is_known || self.in_hand.contains(number) {
                jobs.push(*loan);
            }
        }

        // The order of a hash map must not decide that of the question.
        jobs.sort_unstable();
        jobs
    }
}
