//! `dchan push`: enqueues the input as jobs.
//!
//! A *message* is one unit of the input, such as a line or a file. Messages are numbered from 1, so that the command
//! can name those that did not become jobs.
//!
//! The jobs go to one of two kinds of queue. The *replicated* queue is stored on all founders. A *local* queue is on
//! the disk of one node: this one if it has a data directory, and otherwise a *keeper*, which is a node that stores
//! queues for others.
//!
//! The summary counts each message that was read as one of:
//!
//! - *pushed*: it has become a job.
//! - *known*: the queue has a job with its unique key or id already, so it was skipped.
//! - *returned*: all others. Such a message is certainly not in the queue (*left out*), or its push got no answer and
//!   may have been stored (*unconfirmed*).

use std::{sync::Arc, time::Duration};

use anyhow::anyhow;
use bytes::Bytes;
use dchan::{
    Headers, JobState, Node, OpenQueueError, Push, PushError, PushOutcome, Queue, ReplicatedPush,
    ReplicatedQueue, internal,
};
use dchan_jobs::internal::push_warnings;
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use tokio::time::timeout;
use tracing::{error, info, warn};

use crate::{
    args::PushArgs,
    escape::Escaped,
    exit::{Exit, Failure},
    input::{Format, Input, Source, describe_excess, largest_message},
    input_counts::InputCounts,
    job_line,
    jobs::count_jobs,
    lines::Line,
    log::TARGET,
    node::{give_up_when_cut_off, shut_down, start_with_http},
    payload::Payload,
    progress::Progress,
    queue_store::QueueStore,
    stderr,
    stop::Stop,
};

/// The maximum number of concurrent pushes. They can share one fsync (group commit).
const MAX_IN_FLIGHT: usize = 256;
/// A replicated queue may take a job above this size in parts, so that later jobs could overtake it. They wait instead.
const LARGE_JOB: usize = 128 << 10;
/// How long the id of an imported job stays taken after its end, unless `--remember` is given.
const REMEMBER_IMPORTED: Duration = Duration::from_secs(3600);
/// How long to wait for the queue's present limit of attempts, which is needed only for a warning.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The highest limit of attempts that a local queue supports.
const MAX_LOCAL_ATTEMPTS: u8 = 15;

/// Runs `dchan push`.
pub(crate) async fn run(args: PushArgs, stop: Stop) -> Result<Exit, Failure> {
    let headers: Headers = args.headers.iter().cloned().collect();
    headers.check().map_err(|error| Failure::new(Exit::Usage, error))?;
    let is_above_local_limit =
        args.attempts.is_some_and(|attempts| attempts > u32::from(MAX_LOCAL_ATTEMPTS));
    if is_above_local_limit && !args.replicated && !args.import {
        let error = anyhow!("--attempts above {MAX_LOCAL_ATTEMPTS} needs --replicated");
        return Err(Failure::new(Exit::Usage, error));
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

    if !target.is_replicated() {
        // A replicated queue logs these warnings by itself. A job of a local queue has no expiry that its delay could
        // exceed, so only an empty unique key can cause one.
        for warning in push_warnings(args.unique.as_deref(), Duration::ZERO, None) {
            warn!(target: TARGET, "{warning}");
        }
        if has_disk(&node) {
            warn!(target: TARGET, "the jobs go into this command's own data directory, and run only while a node has it open: start `dchan node` with it afterwards, or push without one");
        }
    }
    info!(target: TARGET, addr = %node.addr(), queue = %args.queue, "ready");

    let source = Source::new(args.files.clone(), args.null);
    let format = Format::new(args.json || args.import, args.text);
    let limit = if args.import {
        job_line::longest_line()
    } else {
        largest_message()
    };
    let mut session = PushSession {
        target,
        args,
        headers,
        source: source.clone(),
        last_number: 0,
        pushed: 0,
        known: 0,
        left_out: Vec::new(),
        unconfirmed: Vec::new(),
        is_input_over: false,
        has_warned_of_failed_job: false,
    };

    let counts = Arc::new(InputCounts::default());
    let reader_counts = counts.clone();
    let reading = source.read(format, limit, move |messages| reader_counts.add_read(messages));
    let result = match reading {
        Ok(input) => session.push_all(input, &stop).await,
        Err(error) => Err(error.into()),
    };

    shut_down(node).await;
    session.report(counts.read(), result)
}

/// Opens the queue with the settings of the arguments.
async fn open(node: &Node, args: &PushArgs) -> Result<Target, OpenQueueError> {
    if args.replicated || args.import {
        let mut opening = node.jobs(args.queue.as_str());
        if let Some(attempts) = args.attempts {
            warn_of_other_attempts(vec![QueueStore::replicated(node)], args, attempts).await;
            opening = opening.attempts(attempts);
        }
        let queue = opening.await?;

        // An import pushes through the node. Opening has created the queue, and has applied `--attempts`.
        if args.import {
            return Ok(Target::Import(node.clone()));
        }
        return Ok(Target::Replicated(queue));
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
    let mut opening = node.queue(args.queue.as_str());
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
    /// The replicated queue, for jobs that were exported.
    Import(Node),
}

impl Target {
    fn is_replicated(&self) -> bool {
        !matches!(self, Self::Local(_))
    }
}

/// Pushes the messages of the input, and reports what became of them.
struct PushSession {
    target: Target,
    args: PushArgs,
    headers: Headers,
    source: Source,
    /// The number of the message that was read last, or 0 before the first.
    last_number: u64,
    /// How many messages became jobs.
    pushed: u64,
    /// How many messages were skipped, because the queue has a job with their unique key or id.
    known: u64,
    /// The numbers of the messages that are certainly not in the queue.
    left_out: Vec<u64>,
    /// The numbers of the messages that may have been stored, although no answer has confirmed it.
    unconfirmed: Vec<u64>,
    is_input_over: bool,
    /// Whether the log has said that a failed job holds the unique key.
    has_warned_of_failed_job: bool,
}

/// A push that has ended, with or without success.
struct FinishedPush {
    /// The number of its message.
    number: u64,
    /// The bytes of input that its message took, including the end of the line.
    len: u64,
    outcome: Result<PushOutcome, NotPushed>,
}

/// The error of a push, without its job.
struct NotPushed {
    reason: String,
    may_be_stored: bool,
    /// Whether the job is too large. This is the only error after which the command goes on.
    is_too_large: bool,
}

impl<T> From<PushError<T>> for NotPushed {
    fn from(error: PushError<T>) -> Self {
        Self {
            reason: error.to_string(),
            may_be_stored: matches!(error, PushError::Unconfirmed { .. }),
            is_too_large: matches!(error, PushError::TooLarge { .. }),
        }
    }
}

/// The pushes that have begun, and whose outcomes have not been counted.
type InFlight = FuturesUnordered<BoxFuture<'static, FinishedPush>>;

impl PushSession {
    /// Pushes the messages of the input until its end, the first error or a stop. Then waits for the pushes in flight, so
    /// that each is accounted for. Returns the first error.
    async fn push_all(&mut self, input: Input, stop: &Stop) -> anyhow::Result<()> {
        let progress = Progress::of_input(&self.source);
        let mut in_flight = InFlight::new();
        let mut result = self.push_input(input, &mut in_flight, &progress, stop).await;

        while let Some(finished) = in_flight.next().await {
            let recorded = self.record_push(finished, &progress);
            if result.is_ok() {
                result = recorded;
            }
        }
        result
    }

    /// Begins a push for each message of the input. Some pushes may still be in flight when this returns.
    async fn push_input(
        &mut self,
        mut input: Input,
        in_flight: &mut InFlight,
        progress: &Progress,
        stop: &Stop,
    ) -> anyhow::Result<()> {
        let stopped = stop.requested();
        tokio::pin!(stopped);

        loop {
            let messages = tokio::select! {
                biased;
                () = &mut stopped => return Ok(()),
                // Pushes advance only while they are polled. Without this branch, they would stall whenever the input
                // does.
                Some(finished) = in_flight.next(), if !in_flight.is_empty() => {
                    self.record_push(finished, progress)?;
                    continue;
                }
                messages = input.recv() => messages,
            };
            let Some(messages) = messages else {
                self.is_input_over = true;
                return Ok(());
            };

            for (number, line) in messages? {
                self.last_number = number;
                let window = self.window_for(&line);
                if let Some(push) = self.begin(line) {
                    in_flight.push(push);
                }

                while in_flight.len() >= window
                    && let Some(finished) = in_flight.next().await
                {
                    self.record_push(finished, progress)?;
                }
            }
        }
    }

    /// Returns the number of pushes in flight at which the message after `line` has to wait. With 1, it waits until the
    /// push of `line` and all earlier ones have ended.
    fn window_for(&self, line: &Line) -> usize {
        // Until a keeper has answered, pushes may be repeated, which would mix up their order.
        if self.pushed + self.known == 0 {
            return 1;
        }

        match line {
            Line::Whole(message) if message.len() > LARGE_JOB && self.target.is_replicated() => 1,
            _ => MAX_IN_FLIGHT,
        }
    }

    /// Returns the push of the message that was read last, which runs once it is polled. If the message cannot become a
    /// job, logs why, records it as left out, and returns `None`.
    fn begin(&mut self, line: Line) -> Option<BoxFuture<'static, FinishedPush>> {
        let message = match line {
            Line::Whole(message) => message,
            Line::TooLong(size) => {
                self.leave_out(&describe_excess(size));
                return None;
            }
        };

        let number = self.last_number;
        let len = message.len() as u64 + 1;
        match self.push(message) {
            Ok(push) => {
                Some(push.map(move |outcome| FinishedPush { number, len, outcome }).boxed())
            }
            Err(why) => {
                self.leave_out(&Escaped(&why).to_string());
                None
            }
        }
    }

    /// Logs and records that the message that was read last is not pushed.
    fn leave_out(&mut self, why: &str) {
        error!(target: TARGET, "{} {why}; it is not pushed", self.source.name(self.last_number));
        self.left_out.push(self.last_number);
    }

    /// Returns the future that pushes a message, or why the message is no job.
    fn push(
        &self,
        message: Bytes,
    ) -> Result<BoxFuture<'static, Result<PushOutcome, NotPushed>>, String> {
        match &self.target {
            Target::Local(queue) => {
                let job = Payload::read(message, self.args.json, None)?;
                let push = self.local_push(queue, job);
                Ok(async move { push.with_outcome().await.map_err(NotPushed::from) }.boxed())
            }
            Target::Replicated(queue) => {
                let job = Payload::read(message, self.args.json, None)?;
                let push = self.replicated_push(queue, job);
                Ok(async move { push.await.map_err(NotPushed::from) }.boxed())
            }
            Target::Import(node) => {
                let job =
                    job_line::read(&message).map_err(|why| format!("is no exported job: {why}"))?;
                let node = node.clone();
                let queue = self.args.queue.clone();
                let remember = self.args.remember.unwrap_or(REMEMBER_IMPORTED);
                let import = async move {
                    internal::import(&node, &queue, job, remember).await.map_err(NotPushed::from)
                };
                Ok(import.boxed())
            }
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
    ) -> ReplicatedPush<Payload> {
        let args = &self.args;
        let mut push = queue.push(job).headers(self.headers.clone());
        if let Some(delay) = args.after {
            push = push.after(delay);
        }
        if let Some(key) = &args.unique {
            push = push.unique(key);
        }
        if let Some(id) = args.id {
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
        if args.replace {
            push = push.replace();
        }
        push
    }

    /// Counts the outcome of a push. Fails if the push had an error that later pushes would have, too.
    fn record_push(&mut self, finished: FinishedPush, progress: &Progress) -> anyhow::Result<()> {
        let FinishedPush { number, len, outcome } = finished;
        let NotPushed { reason: error, may_be_stored, is_too_large } = match outcome {
            Ok(outcome) => {
                self.count(outcome);
                progress.add(1, len);
                return Ok(());
            }
            Err(error) => error,
        };

        if may_be_stored {
            self.unconfirmed.push(number);
        } else {
            self.left_out.push(number);
        }

        if is_too_large {
            error!(target: TARGET, "{}: {error}", self.source.name(number));
            return Ok(());
        }
        Err(anyhow!("{}: {error}", self.source.name(number)))
    }

    /// Counts a push that the queue has answered. Warns once if a failed job keeps messages out.
    fn count(&mut self, outcome: PushOutcome) {
        let PushOutcome::Known { id, state } = outcome else {
            self.pushed += 1;
            return;
        };
        self.known += 1;

        // A repeated import finds the failed jobs that it has imported before, which needs no warning.
        let is_blocked = state == Some(JobState::Failed) && !self.args.import;
        if is_blocked && !self.has_warned_of_failed_job {
            self.has_warned_of_failed_job = true;
            warn!(target: TARGET, "job {id} has failed and still has the key, so nothing is pushed with it: free the key by `dchan jobs NAME --retry {id}` or `--discard {id}`");
        }
    }

    /// Prints what became of the `read` messages of the input, and returns how the command ends.
    fn report(&mut self, read: u64, result: anyhow::Result<()>) -> Result<Exit, Failure> {
        // An export that fails at once leaves the import at the other end of the pipe with an empty input.
        if self.args.import && self.is_input_over && self.last_number == 0 {
            warn!(target: TARGET, "the input has no jobs: check that its export has succeeded");
        }

        let missing = self.describe_missing();
        if !missing.is_empty() {
            stderr::print(&missing);
        }

        let pushed = self.pushed;
        let known = self.known;
        let returned = read.saturating_sub(pushed + known);
        stderr::print_last(&format!("pushed={pushed} known={known} returned={returned}\n"));

        match result {
            Ok(()) if returned == 0 => Ok(Exit::Done),
            Ok(()) => Ok(Exit::Incomplete),
            Err(error) if self.target.is_replicated() && !self.unconfirmed.is_empty() => {
                Err(Failure::new(Exit::NoAnswer, error))
            }
            Err(error) => Err(Failure::new(Exit::Broken, error)),
        }
    }

    /// Says which messages are not in the queue, and which may be. The text is empty if all are there.
    fn describe_missing(&mut self) -> String {
        let mut left_out = name_runs(&self.source, &mut self.left_out);
        if !self.is_input_over {
            let unread = match self.last_number {
                0 => "all of the input".into(),
                last => format!("all after {}", self.source.name(last)),
            };
            left_out.push(unread);
        }
        let unconfirmed = name_runs(&self.source, &mut self.unconfirmed);

        let mut text = String::new();
        if !left_out.is_empty() {
            text += &format!("not in the queue: {}\n", Escaped(&left_out.join(", ")));
        }
        if !unconfirmed.is_empty() {
            text += &format!("perhaps in the queue: {}\n", Escaped(&unconfirmed.join(", ")));
        }
        text
    }
}

/// Sorts the numbers of messages, and names each run of consecutive ones, such as `line 3` and `line 7 to line 9`.
fn name_runs(source: &Source, numbers: &mut [u64]) -> Vec<String> {
    numbers.sort_unstable();

    let mut names = Vec::new();
    for run in numbers.chunk_by(|previous, next| previous + 1 == *next) {
        let name = match run {
            [first, .., last] => format!("{} to {}", source.name(*first), source.name(*last)),
            _ => source.name(run[0]),
        };
        names.push(name);
    }
    names
}
