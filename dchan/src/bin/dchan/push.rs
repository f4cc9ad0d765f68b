//! `dchan push`: enqueues the input as jobs.

use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use dchan::{
    Headers, JobId, JobState, Node, OpenQueueError, PushOutcome, ReplicatedPush, ReplicatedQueue,
};
use futures::FutureExt;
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
    stderr,
    stop::Stop,
};

/// How long to wait for the status of a queue, which is needed only for a warning.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `dchan push`.
pub(crate) async fn run(args: PushArgs, stop: Stop) -> Result<Exit, Failure> {
    let headers: Headers = args.headers.iter().cloned().collect();
    headers.check().map_err(|error| Failure::new(Exit::Usage, error))?;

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
    let queue = match open(&node, &args).await {
        Ok(queue) => queue,
        Err(error) => {
            shut_down(node).await;
            return Err(open_failure(error));
        }
    };
    info!(target: TARGET, addr = %node.addr(), queue = %args.queue, "ready");

    let waits_for_room = args.wait_for_room;

    // An import pushes through the node. Opening has created the queue, and has applied `--attempts`.
    if args.import {
        let importer = Importer::new(&node, &args);
        return run_session(PushSession::new(importer, input, None, waits_for_room), node, &stop)
            .await;
    }

    let base_id = args.ids;
    let pusher = Pusher { queue, args, headers, answered: 0, has_warned_of_failed_job: false };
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
async fn open(node: &Node, args: &PushArgs) -> Result<ReplicatedQueue<Payload>, OpenQueueError> {
    let mut opening = node.jobs(args.queue.as_str());
    if let Some(attempts) = args.attempts {
        warn_of_other_attempts(node, args, attempts).await;
        opening = opening.attempts(attempts);
    }
    opening.await
}

/// Returns the failure for a queue that did not open. A missing quorum is reported like one that a push meets:
/// with the summary, and with the same exit code.
fn open_failure(error: OpenQueueError) -> Failure {
    let OpenQueueError::NoQuorum(_) = error else {
        return Failure::new(Exit::Start, error);
    };

    stderr::print("not in the queue: all of the input\n");
    stderr::print_last("pushed=0 known=0 returned=0\n");
    Failure::new(Exit::Broken, anyhow!("{error}; no job is stored"))
}

/// Warns if `attempts` changes the limit for jobs that are in the queue already.
async fn warn_of_other_attempts(node: &Node, args: &PushArgs, attempts: u32) {
    // If the leader does not answer, the opening of the queue reports that.
    let Ok(Ok(queues)) = timeout(STATUS_TIMEOUT, node.queues()).await else {
        return;
    };
    let Some(queue) = queues.iter().find(|queue| queue.name == args.queue) else {
        return;
    };

    let jobs = queue.jobs.waiting + queue.jobs.delayed + queue.jobs.running;
    let before = queue.attempts;
    if before != attempts && jobs > 0 {
        warn!(target: TARGET, "--attempts is a setting of the whole queue: it goes from {before} to {attempts}, also for the {} in it", count_jobs(jobs));
    }
}

/// Pushes messages to a queue, with the options of the command.
struct Pusher {
    queue: ReplicatedQueue<Payload>,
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

    fn push(&mut self, message: Bytes, id: Option<JobId>) -> Result<Pushing<PushOutcome>, String> {
        let job = Payload::read(message, self.args.input.json, None)?;
        let push = self.push_with_options(job, id);
        Ok(async move { push.await.map_err(NotPushed::from) }.boxed())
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

    /// Builds a push with the options of the command.
    fn push_with_options(&self, job: Payload, id: Option<JobId>) -> ReplicatedPush<Payload> {
        let args = &self.args;
        let mut push = self.queue.push(job).headers(self.headers.clone());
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
