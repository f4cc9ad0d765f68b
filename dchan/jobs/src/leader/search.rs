//! Failover: finds the jobs that earlier leaders have lent.
//!
//! The new leader asks all processes for these jobs. The question *fences* a process: from then on, it begins no job of
//! an earlier leader. So a job that no process has can be lent again. All other jobs are served meanwhile.
//!
//! The search wakes the proposer after each round and each answer, for the outcomes that it has added.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use dchan_core::{
    Boot, CallError, JobId, Namespace, NodeId,
    internal::{
        FencedOutcome, JobOutcome, JobState, QueueHost,
        environment::{Step, observe},
        retry::Failure,
    },
};
use dchan_raft::internal::MEMBER_TAG;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::info;

use super::{Leader, agenda::Agenda};
use crate::{
    QueueChange,
    entry::{JobNumber, Return},
    protocol::{Action, Command},
    state::{Phase, State},
    targets,
};

/// How often the processes are asked that have not answered yet, or still have jobs.
const ROUND_PERIOD: Duration = Duration::from_millis(200);
/// How long a job waits for the answer of a process that has no worker for its queue in the view. Such a process has
/// the job only if its worker is closing.
const BYSTANDER_TIMEOUT: Duration = Duration::from_secs(2);

/// For how long after the start of the term a discard waits for the search. It covers [`BYSTANDER_TIMEOUT`] and a commit.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a discard that waits looks at the search.
const DISCARD_PERIOD: Duration = Duration::from_millis(20);

/// The ids and stamps of the jobs that a process is asked for.
type Asked = Vec<(JobId, u64)>;
type Found = Vec<(JobId, u64, JobState)>;

struct Search<'a> {
    leader: &'a Leader,
    began: Instant,
    /// The processes that have been in the view during the search.
    processes: BTreeMap<(NodeId, Boot), Process>,
    /// The sought jobs, by id and stamp.
    numbers: HashMap<(JobId, u64), JobNumber>,
    /// The failures that processes have reported, or have caused by their end.
    failures: HashMap<JobNumber, Failure>,
    /// The jobs that workers have handed back, or have not begun.
    returned: BTreeSet<JobNumber>,
}

#[derive(Default)]
struct Process {
    /// It has answered or ended, so it has no jobs but those in `in_hand`.
    is_known: bool,
    is_asked: bool,
    in_hand: BTreeSet<JobNumber>,
    /// The channels for which the view has shown it with a receiver, while it was not known.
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
    if !search.numbers.is_empty() {
        info!(target: targets::LEADER_SEARCH, jobs = search.numbers.len(), "asking workers for the jobs of the previous leader");
    }
    while !search.numbers.is_empty() {
        tokio::select! {
            biased;
            Some((process, answer)) = asked.next() => search.on_answer(process, answer),
            _ = rounds.tick() => for (process @ (node, _), jobs) in search.begin_round() {
                asked.push(async move { (process, host.fence_and_find(node, fence, &jobs).await) });
            },
        }
        search.conclude();
    }
}

/// Holds commands back while any of them would pass over a job that no worker is known to have.
///
/// All jobs of earlier leaders count as running until they are accounted for, so they cannot be discarded. But most of
/// them were only lent ahead.
pub(super) async fn wait_before_discarding(leader: &Leader, commands: &[Command]) {
    while leader.began.elapsed() < DISCARD_TIMEOUT
        && leader.term.has_lease()
        && leader.with(|agenda, state| {
            commands.iter().any(|command| is_premature(agenda, state, command))
        })
    {
        sleep(DISCARD_PERIOD).await;
    }
}

/// Returns whether a command can discard waiting jobs, and its queue has unclaimed ones.
fn is_premature(agenda: &Agenda, state: &State, command: &Command) -> bool {
    let Action::Change(QueueChange::Discard(Some(_)) | QueueChange::DiscardAll(_), _) =
        command.action
    else {
        return false;
    };
    let lending = state.number_of(&command.queue).and_then(|queue| agenda.queues.get(&queue));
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
    for number in Vec::from_iter(agenda.running()) {
        let Some(job) = state.jobs().get(number).filter(|job| job.phase == Phase::Lent) else {
            continue;
        };
        match reported.get(&(job.id(), job.stamp(number))).map(|last| last.outcome()) {
            Some(JobOutcome::Done) => agenda.settle(job.queue, number, None),
            // The other outcomes of this term's jobs reach their feeders.
            Some(_) if agenda.sought(state, number).is_none() => {}
            Some(JobOutcome::Returned) => agenda.settle(job.queue, number, Some(Return::Unbegun)),
            Some(outcome) => {
                if let Some(failure) = failure_of(outcome) {
                    agenda.fail_attempt(state, number, &failure, &leader.log);
                }
            }
            None => {}
        }
    }
}

impl<'a> Search<'a> {
    fn new(leader: &'a Leader) -> Self {
        let numbers = leader.with(|agenda, state| {
            let key = |number| {
                agenda.sought(state, number).map(|job| ((job.id(), job.stamp(number)), number))
            };
            agenda.running().filter_map(key).collect()
        });
        Self {
            leader,
            began: Instant::now(),
            processes: BTreeMap::new(),
            numbers,
            failures: HashMap::new(),
            returned: BTreeSet::new(),
        }
    }

    /// Updates the processes from the view. Returns those to ask now, each with its jobs.
    fn begin_round(&mut self) -> Vec<((NodeId, Boot), Asked)> {
        let host = QueueHost(&self.leader.node);
        let view = self.leader.node.view().borrow().clone();
        for (node, entry) in &view.nodes {
            self.processes.entry((*node, entry.boot)).or_default();
        }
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
        for (&(node, boot), process) in
            self.processes.iter_mut().filter(|(_, process)| process.is_open())
        {
            // Founders can dial each other, so a closed port counts even if this node has never seen it open.
            let is_member =
                view.nodes.get(&node).is_some_and(|entry| entry.tags.contains_key(MEMBER_TAG));
            if host.has_ended(node, boot) || (is_member && host.is_presumed_gone(node, boot)) {
                process.is_known = true;
                for job in std::mem::take(&mut process.in_hand) {
                    self.failures.entry(job).or_insert(Failure::Lost);
                }
            } else if !process.is_asked {
                process.is_asked = true;
                let may_have = |number| !process.is_known || process.in_hand.contains(number);
                let jobs = self.numbers.iter().filter(|(_, number)| may_have(*number));
                let mut jobs: Vec<_> = jobs.map(|(key, _)| *key).collect();
                jobs.sort_unstable();
                questions.push(((node, boot), jobs));
            }
        }
        questions
    }

    fn on_answer(&mut self, (node, boot): (NodeId, Boot), answer: Result<Found, CallError>) {
        let Some(process) = self.processes.get_mut(&(node, boot)) else {
            return;
        };
        process.is_asked = false;
        // The next round asks again, or finds that the process has ended.
        let Ok(found) = answer else {
            return;
        };
        observe(|| Step::Searched { node: node.0, fence: self.leader.term.fence() });
        let had = std::mem::take(&mut process.in_hand);
        process.is_known = true;
        let mut done = Vec::new();
        for (id, stamp, state) in found {
            let Some(&number) = self.numbers.get(&(id, stamp)) else {
                continue;
            };
            match state {
                JobState::InHand => _ = process.in_hand.insert(number),
                JobState::Over(JobOutcome::Done) => done.push(number),
                JobState::Over(JobOutcome::Returned) => _ = self.returned.insert(number),
                JobState::Over(outcome) => {
                    if let Some(failure) = failure_of(outcome) {
                        self.failures.insert(number, failure);
                    }
                }
            }
        }
        // The answer has come from the successor of the process.
        if QueueHost(&self.leader.node).has_ended(node, boot) {
            for job in had {
                self.failures.entry(job).or_insert(Failure::Lost);
            }
        }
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
        let Self { leader, processes, numbers, failures, returned, .. } = self;
        let unknown: Vec<_> = processes.values().filter(|process| !process.is_known).collect();
        let waits_for_all = !unknown.is_empty() && self.began.elapsed() < BYSTANDER_TIMEOUT;
        let in_hand: BTreeSet<_> =
            processes.values().flat_map(|process| &process.in_hand).collect();
        let is_absent = |number: &JobNumber| !waits_for_all && !in_hand.contains(number);
        let mut absent: Vec<_> = numbers.values().copied().filter(is_absent).collect();
        // The order of a hash map must not decide that of the outcomes.
        absent.sort_unstable();
        leader.with(|agenda, state| {
            for number in absent {
                let Some(job) = agenda.sought(state, number) else {
                    continue;
                };
                let name = state.queue(job.queue).map(|queue| &queue.name);
                if unknown
                    .iter()
                    .any(|process| name.is_some_and(|name| process.channels.contains(name)))
                {
                    continue;
                }
                // The queue may have got fewer attempts since the job was lent.
                let is_counted = job.is_counted || state.is_last_attempt(number, job);
                if let Some(failure) = failures.remove(&number) {
                    agenda.fail_attempt(state, number, &failure, &leader.log);
                } else if returned.contains(&number) {
                    agenda.settle(job.queue, number, Some(Return::Unbegun));
                } else if is_counted {
                    agenda.fail_attempt(state, number, &missing(), &leader.log);
                } else {
                    agenda.settle(job.queue, number, Some(Return::Missing));
                }
            }
            numbers.retain(|_, number| agenda.sought(state, *number).is_some());
            for number in numbers.values() {
                let queue = state.jobs().get(*number).map(|job| job.queue);
                if let Some(lending) = queue.and_then(|queue| agenda.queues.get_mut(&queue)) {
                    lending.loans.set_found(*number, in_hand.contains(number));
                }
            }
        });
        leader.has_news.notify_one();
    }
}

impl Process {
    /// Returns whether it must be asked again.
    fn is_open(&self) -> bool {
        !self.is_known || !self.in_hand.is_empty()
    }
}

/// Returns the failure of a job that no process has, and whose loan counts as an attempt.
pub(super) fn missing() -> Failure {
    let reason =
        "it was handed out when the leader changed, and no worker has it: it may never have begun";
    Failure::Failed(reason.into(), Some(Duration::ZERO))
}

/// Returns `None` for an outcome that is no failed attempt.
fn failure_of(outcome: JobOutcome) -> Option<Failure> {
    match outcome {
        JobOutcome::Failed { reason, retry_in } => Some(Failure::Failed(reason, retry_in)),
        JobOutcome::Refused { reason } => Some(Failure::Refused(reason)),
        _ => None,
    }
}
