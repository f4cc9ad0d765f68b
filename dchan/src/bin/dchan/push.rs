//! `dchan push`: enqueues the input as jobs.
//!
//! The jobs go to one of two kinds of queue. The *replicated* queue is stored on all founders. A *local* queue is on
//! the disk of one node: this one if it has a data directory, and otherwise a *keeper*, which is a node that stores
//! queues for others.

use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use dchan::{
    Headers, JobId, JobState, Namespace, Node, OpenQueueError, Push, PushOutcome, Queue,
    QueueError, ReplicatedPush, ReplicatedQueue, internal,
};
use dchan_jobs::internal::push_warnings;
use futures::{FutureExt, future::join_all};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::{
    args::PushArgs,
    exit::{Exit, Failure},
    import::Importer,
    input::describe_excess,
    jobs::count_jobs,
    log::TARGET,
    node::{give_up_when_cut_off, shut_down, start_with_http},
    payload::Payload,
    push_input::PushInput,
    push_session::{Counted, NotPushed, PushSession, PushTarget, Pushing},
    queue_store::QueueStore,
    stderr,
    stop::Stop,
};

/// How long to wait for the status of a queue, which is needed only for a warning.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The highest limit of attempts that a local queue supports.
const MAX_LOCAL_ATTEMPTS: u8 = 15;

/// Runs `dchan push`.
pub(crate) async fn run(args: PushArgs, stop: Stop) -> Result<Exit, Failure> {
    let headers: Headers = args.headers.iter().cloned().collect();
    headers.check().map_err(|error| Failure::new(Exit::Usage, error))?;
    let is_above_local_limit =
        args.attempts.is_some_and(|attempts| attempts > u32::from(MAX_LOCAL_ATTEMPTS));
    if is_above_local_limit && !args.is_replicated() {
        let error = anyhow!("--attempts above {MAX_LOCAL_ATTEMPTS} needs --replicated");
        return Err(Failure::new(Exit::Usage, error));
    }

    let mut input = if args.import {
        PushInput::of_export(&args.input)
    } else {
        PushInput::new(&args.input)
    };
    if args.after_batch.is_some() {
        stop.unless_stopped(input.expect_one("--after-batch takes one job")).await??;
    }

    let node = start_with_http(&args.node, &args.http, &stop).await?;
    // If the node loses its cluster for good, this requests `stop`, so that the summary is still printed.
    let _watching = give_up_when_cut_off(&node, &stop);
    let target = match open(&node, &args).await {
        Ok(target) => target,
        Err(error) => {
            shut_down(node).await;
            return Err(open_failure(error));
        }
    };

    if !args.is_replicated() {
        // A replicated queue logs these warnings by itself. A job of a local queue has no expiry that its delay could
        // exceed, so only an empty unique key can cause one.
        for warning in push_warnings(args.unique.as_deref(), Duration::ZERO, None) {
            warn!(target: TARGET, "{warning}");
        }
        if has_disk(&node) {
            warn!(target: TARGET, "the jobs go into this command's own data directory, and run only while a node has it open: start `dchan node` with it afterwards, or push without one");
        }
        if !args.local {
            warn_of_single_disk(&node, &args).await;
        }
    }
    info!(target: TARGET, addr = %node.addr(), queue = %args.queue, "ready");

    let waits_for_room = args.wait_for_room;

    // An import pushes through the node. Opening has created the queue, and has applied `--attempts`.
    if args.import {
        let importer = Importer::new(&node, &args);
        return run_session(PushSession::new(importer, input, None, waits_for_room), node, &stop)
            .await;
    }

    let base_id = args.ids;
    let pusher = Pusher { target, args, headers, answered: 0, has_warned_of_failed_job: false };
    run_session(PushSession::new(pusher, input, base_id, waits_for_room), node, &stop).await
}

/// Pushes the input, stops the node, and prints the summary.
async fn run_session(
    mut session: PushSession<impl PushTarget>,
    node: Node,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let result = session.push_all(stop).await;
    shut_down(node).await;
    session.report(result)
}

/// Opens the queue with the settings of the arguments.
async fn open(node: &Node, args: &PushArgs) -> Result<Target, OpenQueueError> {
    if args.is_replicated() {
        let mut opening = node.jobs(args.queue.as_str());
        if let Some(attempts) = args.attempts {
            warn_of_other_attempts(vec![QueueStore::replicated(node)], args, attempts).await;
            opening = opening.attempts(attempts);
        }
        return Ok(Target::Replicated(opening.await?));
    }

    // The queue is first opened without `--attempts`, because it reports its present limit only while it is open.
    let unchanged = open_local(node, args, None).await?;
    let Some(attempts) = args.attempts else {
        return Ok(Target::Local(unchanged));
    };

    let stores = if has_disk(node) {
        vec![QueueStore::local(node, node.id())]
    } else {
        node.nodes_with_queues()
            .into_iter()
            .map(|keeper| QueueStore::Local(node.queues_at(keeper)))
            .collect()
    };
    warn_of_other_attempts(stores, args, attempts).await;

    let attempts = u8::try_from(attempts).unwrap_or(MAX_LOCAL_ATTEMPTS);
    let queue = open_local(node, args, Some(attempts)).await?;
    Ok(Target::Local(queue))
}

/// Opens the local queue, and sets its limit of attempts if one is given.
#[expect(deprecated, reason = "copies go on working")]
async fn open_local(
    node: &Node,
    args: &PushArgs,
    attempts: Option<u8>,
) -> Result<Queue<Payload>, OpenQueueError> {
    let mut opening = node.local_queue(args.queue.as_str());
    if let Some(copies) = args.copies {
        opening = opening.copies(copies);
    }
    if let Some(attempts) = attempts {
        opening = opening.attempts(attempts);
    }
    opening.await
}

/// Returns the failure for a queue that did not open. A missing quorum is reported like a push that no keeper takes:
/// with the summary, and with the same exit code.
fn open_failure(error: OpenQueueError) -> Failure {
    let OpenQueueError::NoQuorum(_) = error else {
        return Failure::new(Exit::Start, error);
    };

    stderr::print("not in the queue: all of the input\n");
    stderr::print_last("pushed=0 known=0 returned=0\n");
    Failure::new(Exit::Broken, anyhow!("{error}; no job is stored"))
}

/// Whether the node stores its jobs itself.
fn has_disk(node: &Node) -> bool {
    node.nodes_with_queues().contains(&node.id())
}

/// Warns if the jobs of a command that has chosen no kind of queue are stored only once.
async fn warn_of_single_disk(node: &Node, args: &PushArgs) {
    if args.copies.is_some_and(|copies| copies > 0) {
        return;
    }

    // A keeper passes the jobs on if their name is replicated, but a node with a disk of its own does not.
    let mut condition = "";
    if !has_disk(node) {
        match timeout(STATUS_TIMEOUT, is_replicated_already(node, &args.queue)).await {
            Ok(Ok(true)) => return,
            Ok(Ok(false)) => {}
            Ok(Err(_)) | Err(_) => condition = "unless the queue is replicated already, ",
        }
    }

    warn!(target: TARGET, "{condition}the jobs go to a single disk, and are lost with it: give --replicated to store them on all founders, or --local if one disk is enough");
}

/// Returns whether the cluster has a replicated queue with this name.
async fn is_replicated_already(node: &Node, queue: &Namespace) -> Result<bool, QueueError> {
    // A cluster that has never had replicated queues has no leader for them that could be asked.
    if !internal::has_replicated_queues(node).await? {
        return Ok(false);
    }

    let status = internal::queue_client(node).status(queue).await?;
    Ok(status.is_some())
}

/// Warns if `attempts` changes the limit for jobs that are in the queue already. `stores` are where the queue may be.
async fn warn_of_other_attempts(stores: Vec<QueueStore<'_>>, args: &PushArgs, attempts: u32) {
    let asking = stores
        .into_iter()
        .map(|store| async move { timeout(STATUS_TIMEOUT, store.status()).await });
    let answers = join_all(asking).await;

    let mut jobs = 0;
    let mut before = 0;
    for answer in answers {
        // A keeper that does not answer gets no job either, so its limit does not change.
        let Ok(Ok(statuses)) = answer else {
            continue;
        };
        for status in statuses {
            if status.name == args.queue
                && let Some(present) = status.attempts
                && present != attempts
            {
                jobs += status.jobs.waiting + status.jobs.delayed + status.jobs.running;
                before = present;
            }
        }
    }

    if jobs > 0 {
        warn!(target: TARGET, "--attempts is a setting of the whole queue: it goes from {before} to {attempts}, also for the {} in it", count_jobs(jobs));
    }
}

/// Where the jobs go.
enum Target {
    /// The local queue on a keeper, or on the disk of this node.
    Local(Queue<Payload>),
    Replicated(ReplicatedQueue<Payload>),
}

/// Pushes messages to a queue, with the options of the command.
struct Pusher {
    target: Target,
    args: PushArgs,
    headers: Headers,
    /// How many messages were added or known.
    answered: u64,
    /// Whether the log has said that a failed job holds the unique key.
    has_warned_of_failed_job: bool,
}

impl PushTarget for Pusher {
    const VERB: &str = "pushed";
    const STORED: &str = "in the queue";

    type Outcome = PushOutcome;

    fn is_replicated(&self) -> bool {
        self.args.is_replicated()
    }

    fn push(&mut self, message: Bytes, id: Option<JobId>) -> Result<Pushing<PushOutcome>, String> {
        match &self.target {
            Target::Local(queue) => {
                let job = Payload::read(message, self.args.input.json, None)?;
                let push = self.local_push(queue, job);
                Ok(async move { push.with_outcome().await.map_err(NotPushed::from) }.boxed())
            }
            Target::Replicated(queue) => {
                let job = Payload::read(message, self.args.input.json, None)?;
                let push = self.replicated_push(queue, job, id);
                Ok(async move { push.await.map_err(NotPushed::from) }.boxed())
            }
        }
    }

    fn describe_excess() -> String {
        describe_excess()
    }

    fn count(&mut self, outcome: PushOutcome) -> Counted {
        self.answered += 1;
        if self.answered == 2 {
            self.warn_of_shared_key();
        }

        let PushOutcome::Known { id, state } = outcome else {
            return Counted::Pushed;
        };
        if self.args.after_batch.is_some() {
            warn!(target: TARGET, "--after-batch: the batch has got its one follow-up before, so this job is not added. That is right only if this command repeats an earlier one");
        }

        // A repeated input finds the failed jobs that it has added before, which needs no warning.
        let is_repeatable = self.args.ids.is_some() || self.args.after_batch.is_some();
        let is_blocked =
            state == Some(JobState::Failed) && (self.args.unique.is_some() || !is_repeatable);
        if is_blocked && !self.has_warned_of_failed_job {
            self.has_warned_of_failed_job = true;
            warn!(target: TARGET, "job {id} has failed and still has the key, so nothing is pushed with it: free the key by `dchan jobs NAME --retry {id}` or `--discard {id}`");
        }
        Counted::Known
    }
}

impl Pusher {
    /// Warns if the messages of an input are duplicates of each other. That is no error, because a stream of messages
    /// with one key can be meant to debounce.
    fn warn_of_shared_key(&self) {
        if self.args.id.is_some() {
            warn!(target: TARGET, "--id gives all messages of the input the same id, so the later ones are skipped while it is taken: --ids gives each its own");
        } else if self.args.replace {
            warn!(target: TARGET, "--unique gives all messages of the input the same key, so each replaces the one before it, unless that has begun");
        } else if self.args.until_begun {
            warn!(target: TARGET, "--unique gives all messages of the input the same key, so they are skipped while one of them has not begun");
        } else if self.args.unique.is_some() {
            warn!(target: TARGET, "--unique gives all messages of the input the same key, so they are skipped while one of them is in the queue");
        }
    }

    /// Builds a push to a local queue, with the options of the command.
    fn local_push(&self, queue: &Queue<Payload>, job: Payload) -> Push<Payload> {
        let mut push = queue.push(job).headers(self.headers.clone());
        if let Some(delay) = self.args.after {
            push = push.after(delay);
        }
        if let Some(key) = &self.args.unique {
            push = push.unique(key);
        }
        if let Some(id) = self.args.id {
            push = push.id(id);
        }
        push
    }

    /// Builds a push to a replicated queue, with the options of the command.
    fn replicated_push(
        &self,
        queue: &ReplicatedQueue<Payload>,
        job: Payload,
        id: Option<JobId>,
    ) -> ReplicatedPush<Payload> {
        let args = &self.args;
        let mut push = queue.push(job).headers(self.headers.clone());
        if let Some(delay) = args.after {
            push = push.after(delay);
        }
        if let Some(key) = &args.unique {
            push = push.unique(key);
        }
        if let Some(id) = id.or(args.id) {
            push = push.id(id);
        }
        if let Some(time) = args.remember {
            push = push.remember(time);
        }
        push = push.priority(args.priority.map(Into::into).unwrap_or_default());
        if let Some(group) = &args.group {
            push = push.group(group);
        }
        if let Some(time) = args.expires_after {
            push = push.expires_after(time);
        }
        if let Some(time) = args.at {
            push = push.at(time);
        }
        if let Some(attempts) = args.job_attempts {
            push = push.attempts(attempts);
        }
        if let Some(delays) = &args.retry_after {
            push = push.retry_after(delays.clone());
        }
        if let Some(batch) = args.batch {
            push = push.batch(batch);
        }
        if let Some(batch) = args.after_batch {
            push = push.after_batch(batch);
        }
        if args.replace {
            push = push.replace();
        }
        if args.until_begun {
            push = push.until_begun();
        }
        push
    }
}
