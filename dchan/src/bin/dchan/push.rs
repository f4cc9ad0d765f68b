//! `dchan push`: enqueues the input as jobs.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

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
/// A replicated queue may take a job of this size in parts, so that later jobs could overtake it. It is pushed alone.
const LARGE_JOB: usize = 128 << 10;
/// How long the id of an imported job stays taken after its end, unless `--remember` is given.
const REMEMBER_IMPORTED: Duration = Duration::from_secs(3600);
/// How long a keeper may take to say what attempts the queue has, which only a warning needs.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

const MAX_LOCAL_ATTEMPTS: u8 = 15;

/// Runs `dchan push`.
pub(crate) async fn run(args: PushArgs, stop: Stop) -> Result<Exit, Failure> {
    let headers: Headers = args.headers.iter().cloned().collect();
    headers.check().map_err(|error| Failure::new(Exit::Usage, error))?;
    if args.attempts > Some(MAX_LOCAL_ATTEMPTS.into()) && !(args.replicated || args.import) {
        return Err(Failure::new(
            Exit::Usage,
            anyhow!("--attempts above {MAX_LOCAL_ATTEMPTS} needs --replicated"),
        ));
    }
    let node = start_with_http(&args.node, &args.http, &stop).await?;
    let _watching = give_up_when_cut_off(&node, &stop);
    let queue = match open(&node, &args).await {
        Ok(queue) => queue,
        Err(error) => {
            shut_down(node).await;
            return Err(open_failure(error));
        }
    };
    let is_replicated = !matches!(queue, Target::Own(_));
    // A replicated queue warns by itself.
    if !is_replicated {
        for doubt in push_warnings(args.unique.as_deref(), Duration::ZERO, None) {
            warn!(target: TARGET, "{doubt}");
        }
    }
    if has_disk(&node) && !is_replicated {
        warn!(target: TARGET, "the jobs go into this command's own data directory, and run only while a node has it open: start `dchan node` with it afterwards, or push without one");
    }
    info!(target: TARGET, addr = %node.addr(), queue = %args.queue, "ready");
    let source = Source::new(args.files.clone(), args.null);
    let counts = Arc::new(InputCounts::default());
    let counted = counts.clone();
    let count = move |read| _ = counted.read.fetch_add(read, Ordering::Relaxed);
    let format = Format::new(args.json || args.import, args.text);
    let limit = if args.import {
        job_line::longest_line()
    } else {
        largest_message()
    };
    let mut pushing = Pushing {
        queue,
        args,
        headers,
        source: source.clone(),
        number: 0,
        pushed: 0,
        known: 0,
        left_out: Vec::new(),
        unconfirmed: Vec::new(),
        is_input_over: false,
        has_warned: false,
    };
    let done = match source.read(format, limit, count) {
        Ok(input) => pushing.push_all(input, &stop).await,
        Err(error) => Err(error.into()),
    };
    shut_down(node).await;
    let Pushing { pushed, known, .. } = pushing;
    let returned = counts.read.load(Ordering::Relaxed).saturating_sub(pushed + known);
    if pushing.args.import && pushing.is_input_over && pushing.number == 0 {
        warn!(target: TARGET, "the input has no jobs: check that its export has succeeded");
    }
    let account = pushing.account();
    if !account.is_empty() {
        stderr::print(&account);
    }
    stderr::print_last(&format!("pushed={pushed} known={known} returned={returned}\n"));
    match done {
        Ok(()) if returned == 0 => Ok(Exit::Done),
        Ok(()) => Ok(Exit::NotAllTaken),
        Err(error) if is_replicated && !pushing.unconfirmed.is_empty() => {
            Err(Failure::new(Exit::NoAnswer, error))
        }
        Err(error) => Err(Failure::new(Exit::Broken, error)),
    }
}

/// Opens the queue with the settings of the arguments.
#[expect(deprecated, reason = "copies go on working")]
async fn open(node: &Node, args: &PushArgs) -> Result<Target, OpenQueueError> {
    let name = args.queue.as_str();
    if args.replicated || args.import {
        let mut opening = node.jobs(name);
        if let Some(attempts) = args.attempts {
            warn_of_other_attempts(vec![QueueStore::replicated(node)], args, attempts).await;
            opening = opening.attempts(attempts);
        }
        let queue = opening.await?;
        return Ok(if args.import {
            Target::Import(node.clone())
        } else {
            Target::Replicated(queue)
        });
    }
    let opening = || {
        args.copies
            .into_iter()
            .fold(node.queue(name), |opening, copies| opening.copies(copies))
    };
    let queue = opening().await?;
    let Some(attempts) = args.attempts else {
        return Ok(Target::Own(queue));
    };
    let homes = match has_disk(node) {
        true => vec![QueueStore::local(node, node.id())],
        false => node
            .nodes_with_queues()
            .into_iter()
            .map(|at| QueueStore::Local(node.queues_at(at)))
            .collect(),
    };
    warn_of_other_attempts(homes, args, attempts).await;
    opening()
        .attempts(attempts.try_into().unwrap_or(MAX_LOCAL_ATTEMPTS))
        .await
        .map(Target::Own)
}

/// Reports that the queue did not open. Without a majority, that is like a push that no keeper takes.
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

/// Warns if `attempts` changes those of jobs that are in the queue already.
async fn warn_of_other_attempts(homes: Vec<QueueStore<'_>>, args: &PushArgs, attempts: u32) {
    // A keeper that does not answer gets no job either.
    let ask = async |home: QueueStore<'_>| timeout(STATUS_TIMEOUT, home.status()).await.ok()?.ok();
    let all = join_all(homes.into_iter().map(ask)).await.into_iter().flatten().flatten();
    let (mut jobs, mut before) = (0, 0);
    for status in all.filter(|status| status.name == args.queue) {
        if let Some(other) = status.attempts.filter(|other| *other != attempts) {
            jobs += status.jobs.waiting + status.jobs.delayed + status.jobs.running;
            before = other;
        }
    }
    if jobs > 0 {
        warn!(target: TARGET, "--attempts is a setting of the whole queue: it goes from {before} to {attempts}, also for the {} in it", count_jobs(jobs));
    }
}

/// Where the jobs go.
enum Target {
    /// The own queues of keepers, or of this node.
    Own(Queue<Payload>),
    Replicated(ReplicatedQueue<Payload>),
    /// The replicated queue, for jobs that were exported.
    Import(Node),
}

struct Pushing {
    queue: Target,
    args: PushArgs,
    headers: Headers,
    source: Source,
    /// The number of the message that was read last, from 1.
    number: u64,
    pushed: u64,
    /// Messages that were not pushed, as a job with the unique key or the id is in the queue.
    known: u64,
    /// The numbers of the messages that are not in the queue.
    left_out: Vec<u64>,
    /// Those that may have been stored without an answer.
    unconfirmed: Vec<u64>,
    is_input_over: bool,
    /// The command has said that a failed job has the unique key.
    has_warned: bool,
}

/// What has become of a message that was on its way.
struct Answered {
    number: u64,
    len: u64,
    outcome: Result<PushOutcome, NotPushed>,
}

/// The error of a push, without its job.
struct NotPushed {
    reason: String,
    may_be_stored: bool,
    /// Other jobs may still succeed.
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

/// The messages that are on their way.
type Open = FuturesUnordered<BoxFuture<'static, Answered>>;

impl Pushing {
    /// Pushes all messages of the input, or those until the command is to stop. Waits for those that are on their way, also
    /// after an error.
    async fn push_all(&mut self, input: Input, stop: &Stop) -> anyhow::Result<()> {
        let progress = Progress::of_input(&self.source);
        let mut open = Open::new();
        let mut done = self.push_input(input, &mut open, &progress, stop).await;
        while let Some(answered) = open.next().await {
            done = done.and(self.settle(answered, &progress));
        }
        done
    }

    async fn push_input(
        &mut self,
        mut input: Input,
        open: &mut Open,
        progress: &Progress,
        stop: &Stop,
    ) -> anyhow::Result<()> {
        let stopped = stop.requested();
        tokio::pin!(stopped);
        loop {
            let messages = tokio::select! {
                biased;
                () = &mut stopped => return Ok(()),
                Some(answered) = open.next(), if !open.is_empty() => {
                    self.settle(answered, progress)?;
                    continue;
                }
                messages = input.recv() => messages,
            };
            let Some(messages) = messages else {
                self.is_input_over = true;
                return Ok(());
            };
            for (number, message) in messages? {
                self.number = number;
                let is_large =
                    matches!(&message, Line::Whole(message) if message.len() > LARGE_JOB);
                let is_alone = is_large && !matches!(self.queue, Target::Own(_));
                open.extend(self.begin(message));
                // Until a keeper has answered, pushes may be repeated, which mixes up their order.
                let at_once = if is_alone || self.pushed + self.known == 0 {
                    1
                } else {
                    MAX_IN_FLIGHT
                };
                while open.len() >= at_once
                    && let Some(answered) = open.next().await
                {
                    self.settle(answered, progress)?;
                }
            }
        }
    }

    /// Begins to push the message that was read last. `None`: it cannot be pushed, and the log says why.
    fn begin(&mut self, message: Line) -> Option<BoxFuture<'static, Answered>> {
        let why = match message {
            Line::Whole(message) => {
                let (number, len) = (self.number, message.len() as u64 + 1);
                match self.push(message) {
                    Ok(push) => {
                        return Some(
                            push.map(move |outcome| Answered { number, len, outcome }).boxed(),
                        );
                    }
                    Err(why) => format!("{}; it is not pushed", Escaped(&why)),
                }
            }
            Line::TooLong(size) => format!("{}; it is not pushed", describe_excess(size)),
        };
        error!(target: TARGET, "{} {why}", self.source.name(self.number));
        self.left_out.push(self.number);
        None
    }

    /// An error says why the message is no job.
    fn push(
        &self,
        message: Bytes,
    ) -> Result<BoxFuture<'static, Result<PushOutcome, NotPushed>>, String> {
        let PushArgs { json, after, ref unique, id, remember, .. } = self.args;
        Ok(match &self.queue {
            Target::Own(queue) => {
                let push =
                    queue.push(Payload::read(message, json, None)?).headers(self.headers.clone());
                let push = after.into_iter().fold(push, Push::after);
                let push = unique.iter().fold(push, Push::unique);
                let push = id.into_iter().fold(push, Push::id);
                async move { Ok(push.with_outcome().await?) }.boxed()
            }
            Target::Replicated(queue) => {
                let push =
                    queue.push(Payload::read(message, json, None)?).headers(self.headers.clone());
                let push = after.into_iter().fold(push, ReplicatedPush::after);
                let push = unique.iter().fold(push, ReplicatedPush::unique);
                let push = id.into_iter().fold(push, ReplicatedPush::id);
                let push = remember.into_iter().fold(push, ReplicatedPush::remember);
                let PushArgs { priority, ref group, expires_after, replace, .. } = self.args;
                let push = push.priority(priority.map(Into::into).unwrap_or_default());
                let push = group.iter().fold(push, ReplicatedPush::group);
                let push = expires_after.into_iter().fold(push, ReplicatedPush::expires_after);
                let push = self.args.at.into_iter().fold(push, ReplicatedPush::at);
                let push = self.args.job_attempts.into_iter().fold(push, ReplicatedPush::attempts);
                let push =
                    self.args.retry_after.iter().cloned().fold(push, ReplicatedPush::retry_after);
                let push = if replace { push.replace() } else { push };
                async move { Ok(push.await?) }.boxed()
            }
            Target::Import(node) => {
                let job =
                    job_line::read(&message).map_err(|why| format!("is no exported job: {why}"))?;
                let (node, queue) = (node.clone(), self.args.queue.clone());
                let remember = remember.unwrap_or(REMEMBER_IMPORTED);
                async move { Ok(internal::import(&node, &queue, job, remember).await?) }.boxed()
            }
        })
    }

    /// Counts a message that was pushed, or logs why it was not. Fails if others have no better chance.
    fn settle(
        &mut self,
        Answered { number, len, outcome }: Answered,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let NotPushed { reason: error, may_be_stored, is_too_large } = match outcome {
            Ok(outcome) => {
                self.count(outcome);
                progress.add(1, len);
                return Ok(());
            }
            Err(error) => error,
        };
        match may_be_stored {
            true => self.unconfirmed.push(number),
            false => self.left_out.push(number),
        }
        if is_too_large {
            error!(target: TARGET, "{}: {error}", self.source.name(number));
            return Ok(());
        }
        Err(anyhow!("{}: {error}", self.source.name(number)))
    }

    fn count(&mut self, outcome: PushOutcome) {
        let PushOutcome::Known { id, state } = outcome else {
            self.pushed += 1;
            return;
        };
        self.known += 1;
        // A repeated import finds its own failed jobs.
        let is_blocked = state == Some(JobState::Failed) && !self.args.import;
        if is_blocked && !std::mem::replace(&mut self.has_warned, true) {
            warn!(target: TARGET, "job {id} has failed and still has the key, so nothing is pushed with it: free the key by `dchan jobs NAME --retry {id}` or `--discard {id}`");
        }
    }

    /// Says which messages are not in the queue, and which may be.
    fn account(&mut self) -> String {
        let mut left_out = name_runs(&self.source, &mut self.left_out);
        if !self.is_input_over {
            left_out.push(match self.number {
                0 => "all of the input".into(),
                last => format!("all after {}", self.source.name(last)),
            });
        }
        let unconfirmed = name_runs(&self.source, &mut self.unconfirmed);
        let lines = [("not in the queue", left_out), ("perhaps in the queue", unconfirmed)];
        let lines = lines.into_iter().filter(|(_, names)| !names.is_empty());
        lines
            .map(|(what, names)| format!("{what}: {}\n", Escaped(&names.join(", "))))
            .collect()
    }
}

/// Names the messages with these numbers, such as `line 3` and `line 7 to line 9`.
fn name_runs(source: &Source, numbers: &mut [u64]) -> Vec<String> {
    numbers.sort_unstable();
    let name = |run: &[u64]| match run {
        [first, .., last] => format!("{} to {}", source.name(*first), source.name(*last)),
        _ => run.iter().map(|number| source.name(*number)).collect(),
    };
    numbers.chunk_by(|before, number| before + 1 == *number).map(name).collect()
}
