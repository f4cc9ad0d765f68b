//! `dchan push`: enqueues the input as jobs.

use anyhow::anyhow;
use bytes::Bytes;
use dchan::{
    Headers, JobId, JobState, Node, OpenQueueError, PushOutcome, ReplicatedPush, ReplicatedQueue,
};
use futures::FutureExt;
use tracing::{info, warn};

use crate::{
    args::PushArgs,
    exit::{Exit, Failure},
    import::Importer,
    input::describe_excess,
    log::TARGET,
    node::{give_up_when_cut_off, shut_down, start_with_http},
    payload::Payload,
    push_input::{PushInput, payload_of},
    push_session::{Counted, NotPushed, PushSession, PushTarget, Pushing},
    stderr,
    stop::Stop,
};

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
    if args.id.is_some() {
        // Each job after the first would be skipped as its duplicate.
        stop.unless_stopped(input.expect_at_most_one("unlike --ids, --id takes one job"))
            .await??;
    }

    let node = start_with_http(&args.node, &args.http, &stop).await?;
    // If the node loses its cluster for good, this requests `stop`, so that the summary is still printed.
    let _watching = give_up_when_cut_off(&node, &stop);
    let queue = match node.jobs(args.queue.as_str()).await {
        Ok(queue) => queue,
        Err(error) => {
            shut_down(node).await;
            return Err(open_failure(error));
        }
    };
    info!(target: TARGET, addr = %node.addr(), queue = %args.queue, "ready");

    let waits_for_room = args.wait_for_room;

    // An import pushes through the node. Opening has created the queue.
    if args.import {
        let importer = Importer::new(&node, &args);
        return run_session(PushSession::new(importer, input, None, waits_for_room), node, &stop)
            .await;
    }

    let base_id = args.ids;
    let pusher = Pusher { queue, args, headers, answered: 0 };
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

/// Pushes messages to a queue, with the options of the command.
struct Pusher {
    queue: ReplicatedQueue<Payload>,
    args: PushArgs,
    headers: Headers,
    /// How many messages were added or known.
    answered: u64,
}

impl PushTarget for Pusher {
    const VERB: &str = "pushed";
    const STORED: &str = "in the queue";

    type Outcome = PushOutcome;

    fn push(&mut self, message: Bytes, id: Option<JobId>) -> Result<Pushing<PushOutcome>, String> {
        let job = payload_of(message, &self.args.input)?;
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
        } else if self.args.id == Some(id) && state == Some(JobState::Failed) {
            warn!(target: TARGET, "the job with this id is in the queue, and has failed: `dchan jobs NAME --retry {id}` runs it again");
        }
        Counted::Known
    }

    fn warn_of_empty_input(&self) {
        if let Some(attempts) = self.args.attempts {
            warn!(target: TARGET, "--attempts is for the jobs of the input, which has none: `dchan jobs NAME --attempts {attempts}` sets the number of the queue");
        }
    }
}

impl Pusher {
    /// Warns if the messages of an input are duplicates of each other. That is no error, because a stream of messages
    /// with one key can be meant to debounce.
    fn warn_of_shared_key(&self) {
        if self.args.replace {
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
        if let Some(attempts) = args.attempts {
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
        if args.even_if_incomplete {
            push = push.even_if_incomplete();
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
