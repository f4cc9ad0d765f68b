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
    payload::{MESSAGE_LIMIT, Payload},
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
    let pusher = Pusher { queue, args, headers, first_keyed: None };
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
    /// The first message, if the input has a `--unique` key that may skip later ones although they differ.
    first_keyed: Option<Bytes>,
}

/// The answer to a push, and what is needed to judge it.
struct Answered {
    outcome: PushOutcome,
    /// The id from `--ids`.
    own_id: Option<JobId>,
    /// The message differs from the first one, whose key it has.
    shares_key: bool,
}

impl PushTarget for Pusher {
    const VERB: &str = "pushed";
    const STORED: &str = "in the queue";

    type Outcome = Answered;

    fn push(&mut self, message: Bytes, id: Option<JobId>) -> Result<Pushing<Answered>, String> {
        let shares_key = self.differs_from_first_keyed(&message);
        let job = payload_of(message, &self.args.input, *MESSAGE_LIMIT)?;
        let push = self.push_with_options(job, id);

        let pushing = async move {
            let outcome = push.await.map_err(NotPushed::from)?;
            Ok(Answered { outcome, own_id: id, shares_key })
        };
        Ok(pushing.boxed())
    }

    fn describe_excess() -> String {
        describe_excess()
    }

    fn count(&mut self, Answered { outcome, own_id, shares_key }: Answered) -> Counted {
        let PushOutcome::Known { id, state } = outcome else {
            return Counted::Pushed;
        };
        if shares_key && own_id != Some(id) {
            return Counted::Dropped(
                "has the --unique key of another message, and so is skipped: give each its own key, or add \
                 --until-begun or --replace if one job is to stand for all",
            );
        }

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
    /// Returns whether a message would be lost if the key of the input skips it. `--replace` and `--until-begun` say that
    /// this is meant, and a repeat of the same message loses nothing.
    fn differs_from_first_keyed(&mut self, message: &Bytes) -> bool {
        if self.args.unique.is_none() || self.args.replace || self.args.until_begun {
            return false;
        }
        self.first_keyed.get_or_insert_with(|| message.clone()) != message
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
