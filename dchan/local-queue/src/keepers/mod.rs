//! Pushes jobs from a node without a disk to a keeper (protocol rule 50).
//!
//! A *keeper* is a node that stores queues for nodes without a disk. Keepers advertise themselves with a tag in the view.
//! On a node without a disk, a push is a call to a keeper, which is then the job's home:
//!
//! 1. [`Keepers`] ranks the keepers by rendezvous hashing of the job's id. A job with a unique key is hashed by that key, and
//!    may go only to the first keeper, because no other one knows whether the key is taken.
//! 2. The keeper's `answer` module handles the request, and replies after the fsync.
//! 3. If the reply is lost, the pushing node retries at the same keeper for 5 s. The keeper deduplicates by job id
//!    (`recent`), even if the job has finished in the meantime.
//! 4. After that, the push fails over to the next keeper, and the job may run twice. A circuit breaker moves a keeper that
//!    has failed a push to the end of the ranking for 5 s.

pub(crate) mod recent;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use dchan_core::{CallError, LogLimit, Namespace, Node, NodeId, internal::QueueHost};
use dchan_jobs::{
    PushOutcome,
    internal::{QUEUES_TAG, hash_u64, time_limit},
};
use parking_lot::Mutex;
use tokio::{
    task::coop::unconstrained,
    time::{Instant, sleep},
};
use tracing::warn;

use crate::{
    home::Unstored,
    open::Settings,
    push::Refusal,
    service::{Answer, Pushed, QUEUES, Request},
    store::StoreError,
    targets,
};

/// The value of [`QUEUES_TAG`] on a node that only stores its own queues.
pub const OWN: &str = "own";
/// The tag's value on a keeper, which also stores queues for other nodes.
pub const FOR_ALL: &str = "all";

/// How long a push is retried while no keeper answers. Time that a keeper spends on the push is not
/// counted.
pub(crate) const PUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a keeper may be silent before a request to it fails.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between rounds of attempts.
pub const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a push waits for a keeper that may have stored the job, before it fails over to another
/// keeper.
const FAILOVER_DELAY: Duration = Duration::from_secs(5);
/// How long a keeper is ranked last after it has failed a push.
const AVOID_DURATION: Duration = Duration::from_secs(5);

/// The client with which a node without a disk pushes the jobs of one queue to keepers.
pub struct Keepers {
    node: Node,
    pub(crate) name: Namespace,
    settings: Settings,
    /// The circuit breaker: the time of each keeper's last failed push.
    failures: Mutex<BTreeMap<NodeId, Instant>>,
    /// The total size of the pushes in progress.
    bytes_under_way: AtomicU64,
    log: LogLimit,
}

/// The failover state of one push.
#[derive(Default)]
struct Failover {
    /// The last keeper that may have stored the job without answering, and the time of its first
    /// such failure.
    unanswered: Option<(NodeId, Instant)>,
    /// The keepers that could not be reached in this round.
    out_of_reach: Vec<NodeId>,
    /// The keepers that have refused the job with a disk error.
    refusing: Vec<NodeId>,
    /// The error of the last attempt.
    last_error: Option<Refusal>,
}

/// A guard that counts the bytes of a job until its push ends.
struct UnderWay<'a>(&'a AtomicU64, u64);

impl Keepers {
    pub fn new(node: Node, name: Namespace, settings: Settings) -> Self {
        let (failures, bytes_under_way, log) = Default::default();
        Self { node, name, settings, failures, bytes_under_way, log }
    }

    /// Stores a job on a keeper (protocol rule 50). Pushes reach a keeper in the order in which
    /// they are first polled.
    pub async fn push(&self, job: Unstored) -> Result<PushOutcome, Refusal> {
        let (size, limit) = (job.size(), QueueHost(&self.node).max_message());
        if size > limit {
            return Err(Refusal::TooLarge { size, limit });
        }
        let _under_way = UnderWay::begin(&self.bytes_under_way, size);
        let began = Instant::now();
        let (mut deadline, mut failover) = (began + PUSH_TIMEOUT, Failover::default());
        while Instant::now() < deadline {
            let keepers = self.ranked(&job);
            if !keepers.is_empty() && keepers.iter().all(|node| failover.refusing.contains(node)) {
                break;
            }
            let Some(keeper) = failover.next(&keepers) else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let (asked, within) = (Instant::now(), time_limit(self.bytes_under_way.load(Relaxed)));
            let age = failover.unanswered.map_or(Duration::ZERO, |_| asked - began);
            match self.ask(keeper, &job, age, within).await {
                Ok(Ok(outcome)) => {
                    self.on_stored(&job, keeper, &failover);
                    return Ok(outcome);
                }
                Ok(Err(Refusal::Disk(reason))) => failover.on_refused(keeper, &reason),
                Ok(Err(refusal)) => return Err(failover.end(refusal)),
                Err(CallError::NodeStopped { may_have_run }) => {
                    failover.on_failed(keeper, may_have_run, "this node has stopped".into());
                    break;
                }
                Err(error) => {
                    let reason = format!("node {keeper} did not take the job: {error}");
                    failover.on_failed(keeper, error.may_have_run(), reason);
                }
            }
            self.on_failure(keeper);
            if asked.elapsed() < within {
                deadline += asked.elapsed().saturating_sub(SILENCE_TIMEOUT);
            }
        }
        let no_keeper = "no node keeps queues: start `dchan node --data DIR`, or a node with a data \
                         directory and `Builder::keep_queues`";
        let error = failover.last_error.take();
        Err(failover.end(error.unwrap_or_else(|| Refusal::NoKeeper(no_keeper.into()))))
    }

    /// Warns that `method` has no effect on a node without a disk.
    pub(crate) fn warn_of(&self, method: &'static str) {
        if let Some(held) = self.log.pass(method) {
            warn!(target: targets::KEEPER, queue = %self.name, method, suppressed = held.lines(), "this node has no data directory, so the method finds and changes no jobs: use `Node::change_queue`, `Node::queues_at` or `dchan jobs`");
        }
    }

    /// Ranks the keepers for a job by rendezvous hashing, best first. A job with a unique key gets
    /// only one keeper, because no other keeper knows whether the key is in use.
    fn ranked(&self, job: &Unstored) -> Vec<NodeId> {
        let mut keepers = self.node.nodes_with(QUEUES_TAG, FOR_ALL);
        if let Some(key) = &job.unique {
            let seed = key.bytes().fold(0, |hash: u64, byte| hash_u64(hash ^ u64::from(byte)));
            return keepers
                .into_iter()
                .max_by_key(|node| hash_u64(seed ^ node.0))
                .into_iter()
                .collect();
        }
        let failures = self.failures.lock();
        let is_avoided = |node| failures.get(&node).is_some_and(|at| at.elapsed() < AVOID_DURATION);
        keepers
            .sort_by_key(|node| (is_avoided(*node), Reverse(hash_u64(job.id.0 as u64 ^ node.0))));
        keepers
    }

    /// Sends the job to one keeper. `age` is the time since the push began if this is a retry, and
    /// otherwise zero.
    async fn ask(
        &self,
        keeper: NodeId,
        job: &Unstored,
        age: Duration,
        within: Duration,
    ) -> Result<Result<PushOutcome, Refusal>, CallError> {
        let mut request = Pushed::new(self.name.clone(), job);
        (request.settings, request.age) = (self.settings.clone(), Some(age));
        let request = Request::Push(request);
        let asked = self.node.ask_live_node(keeper, QUEUES, request, SILENCE_TIMEOUT, within);
        // If tokio's cooperative scheduling deferred the first poll, later pushes of the task would
        // overtake this one.
        Ok(match unconstrained(asked).await? {
            Answer::Stored(outcome) => Ok(outcome),
            Answer::Pushed(Ok(id)) if id == job.id => Ok(PushOutcome::Added(id)),
            Answer::Pushed(Ok(id)) => Ok(PushOutcome::Known { id, state: None }),
            Answer::Pushed(Err(refusal)) => Err(refusal),
            _ => return Err(CallError::NoServer { name: format!("node {keeper}") }),
        })
    }

    fn on_stored(&self, job: &Unstored, keeper: NodeId, failover: &Failover) {
        if let Some((first, _)) = failover.unanswered.filter(|(first, _)| *first != keeper)
            && let Some(held) = self.log.pass("failover")
        {
            warn!(target: targets::KEEPER, queue = %self.name, job = %job.id, peer = %first, suppressed = held.lines(), "a keeper has not confirmed a job, and another one has stored it: the job may run twice");
        }
    }

    fn on_failure(&self, keeper: NodeId) {
        let mut failures = self.failures.lock();
        failures.retain(|_, at| at.elapsed() < AVOID_DURATION);
        failures.insert(keeper, Instant::now());
    }
}

impl Failover {
    /// Returns the keeper to try next, or `None` at the end of a round. The caller then waits
    /// before the next round.
    fn next(&mut self, ranked: &[NodeId]) -> Option<NodeId> {
        let mut usable = ranked.iter().copied().filter(|node| !self.refusing.contains(node));
        // Only this keeper can deduplicate the job by its id, so it is the only one tried for now.
        let awaited = self.unanswered.filter(|(_, since)| since.elapsed() < FAILOVER_DELAY);
        let awaited = awaited.and_then(|(first, _)| usable.clone().find(|node| *node == first));
        let next = usable.find(|node| {
            awaited.is_none_or(|first| first == *node) && !self.out_of_reach.contains(node)
        });
        if next.is_none() {
            self.out_of_reach.clear();
        }
        next
    }

    fn on_refused(&mut self, keeper: NodeId, reason: &str) {
        self.refusing.push(keeper);
        self.last_error = Some(Refusal::Disk(format!("node {keeper}: {reason}")));
        if StoreError::is_unconfirmed(reason) {
            self.unanswered.get_or_insert((keeper, Instant::now()));
        }
    }

    fn on_failed(&mut self, keeper: NodeId, may_have_it: bool, reason: String) {
        self.out_of_reach.push(keeper);
        self.last_error = Some(Refusal::NoKeeper(reason));
        if may_have_it && self.unanswered.is_none_or(|(last, _)| last != keeper) {
            self.unanswered = Some((keeper, Instant::now()));
        }
    }

    /// Returns the final error of the push, which is `Unconfirmed` if a keeper may have stored the
    /// job.
    fn end(&self, refusal: Refusal) -> Refusal {
        match self.unanswered {
            Some((keeper, _)) => {
                Refusal::Unconfirmed(format!("{refusal}; node {keeper} may have stored the job"))
            }
            None => refusal,
        }
    }
}

impl<'a> UnderWay<'a> {
    fn begin(total: &'a AtomicU64, bytes: u64) -> Self {
        total.fetch_add(bytes, Relaxed);
        Self(total, bytes)
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Arc};

    use super::*;
    use crate::answer::answer_push;

    #[test]
    fn after_a_failed_fsync_the_next_keeper_is_asked_and_its_refusal_leaves_the_push_unconfirmed() {
        let failed =
            StoreError::Failed { path: "q".into(), cause: Arc::new(io::Error::other("EIO")) };
        let refusal = Refusal::Unconfirmed(StoreError::Unconfirmed(Box::new(failed)).to_string());
        let Answer::Pushed(Err(Refusal::Disk(reason))) = answer_push(Err(refusal), true) else {
            panic!("no other keeper would be asked");
        };
        // Nodes of other versions recognise this text.
        assert!(reason.ends_with("The job may be in the queue after a restart"), "{reason}");
        let mut failover = Failover::default();
        failover.on_refused(NodeId(1), &reason);
        assert_eq!(failover.next(&[NodeId(1), NodeId(2)]), Some(NodeId(2)));
        assert!(matches!(failover.end(Refusal::Disk("full".into())), Refusal::Unconfirmed(_)));
    }
}
