//! Adds messages to a queue.

use std::sync::{Arc, atomic::Ordering};

use anyhow::anyhow;
use dchan::{Headers, JobId, PushError, Queue};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tracing::{error, info};

use crate::{
    args::PushArgs,
    escape::Escaped,
    exit::{Exit, Failure},
    input::{Format, Input, Source, largest_message},
    input_counts::InputCounts,
    lines::Line,
    log::TARGET,
    node::{shut_down, start},
    payload::Payload,
    progress::Progress,
    stderr,
    stop::Stop,
};

/// How many jobs are on their way to the disk at the same time: one sync is for all of them.
const AT_ONCE: usize = 256;

/// Runs `dchan push`.
pub(crate) async fn run(args: PushArgs, stop: Stop) -> Result<Exit, Failure> {
    let headers: Headers = args.headers.iter().cloned().collect();
    headers.check().map_err(|error| Failure::new(Exit::Usage, error))?;
    let node = start(&args.node, &stop).await?;
    let mut opening = node.queue::<Payload>(args.queue.as_str());
    if let Some(attempts) = args.attempts {
        opening = opening.attempts(attempts);
    }
    if let Some(copies) = args.copies {
        opening = opening.copies(copies);
    }
    let queue = match opening.await {
        Ok(queue) => queue,
        Err(error) => {
            shut_down(node).await;
            return Err(Failure::new(Exit::Start, error));
        }
    };
    info!(target: TARGET, addr = %node.addr(), queue = %args.queue, "ready");
    let source = Source::new(args.files.clone(), args.null);
    let counts = Arc::new(InputCounts::default());
    let counted = counts.clone();
    let count = move |read| _ = counted.read.fetch_add(read, Ordering::Relaxed);
    let (format, limit) = (Format::new(args.json, args.text), largest_message());
    let mut pushing =
        Pushing { queue, args, headers, source: source.clone(), number: 0, pushed: 0, known: 0 };
    let done = match source.read(format, limit, count) {
        Ok(input) => pushing.push_all(input, &stop).await,
        Err(error) => Err(error.into()),
    };
    shut_down(node).await;
    let Pushing { pushed, known, .. } = pushing;
    let returned = counts.read.load(Ordering::Relaxed).saturating_sub(pushed + known);
    stderr::print_last(&format!("pushed={pushed} known={known} returned={returned}\n"));
    match done {
        Ok(()) if returned == 0 => Ok(Exit::Done),
        Ok(()) => Ok(Exit::NotAllTaken),
        Err(error) => Err(Failure::new(Exit::Broken, error)),
    }
}

struct Pushing {
    queue: Queue<Payload>,
    args: PushArgs,
    headers: Headers,
    source: Source,
    /// The number of the message that was read last, from 1.
    number: u64,
    pushed: u64,
    /// Messages that were not pushed, as a job with the unique key is in the queue.
    known: u64,
}

/// What has become of a message that was on its way.
struct Answered {
    number: u64,
    len: u64,
    /// Whether it was added, as there was no job with the unique key.
    is_new: Result<bool, PushError<Payload>>,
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
            let Some(messages) = messages else { return Ok(()) };
            for (number, message) in messages? {
                self.number = number;
                open.extend(self.begin(message));
                if open.len() >= AT_ONCE
                    && let Some(answered) = open.next().await
                {
                    self.settle(answered, progress)?;
                }
            }
        }
    }

    /// Begins to push the message that was read last. `None`: it cannot be pushed, and the log says why.
    fn begin(&self, message: Line) -> Option<BoxFuture<'static, Answered>> {
        let why = match message {
            Line::Whole(message) => {
                let len = message.len() as u64 + 1;
                match Payload::read(message, self.args.json, None) {
                    Ok(message) => return Some(self.push(message, len)),
                    Err(why) => format!("{}; it is not pushed", Escaped(&why)),
                }
            }
            Line::TooLong(size) => format!("has {size} bytes: it is too large, and not pushed"),
        };
        error!(target: TARGET, "{} {why}", self.source.name(self.number));
        None
    }

    fn push(&self, message: Payload, len: u64) -> BoxFuture<'static, Answered> {
        let (number, id) = (self.number, JobId(fastrand::u128(..)));
        let mut push = self.queue.push(message).id(id).headers(self.headers.clone());
        if let Some(delay) = self.args.after {
            push = push.after(delay);
        }
        if let Some(key) = &self.args.unique {
            push = push.unique(key);
        }
        let push = push.into_future();
        async move { Answered { number, len, is_new: push.await.map(|known| known == id) } }.boxed()
    }

    /// Counts a message that was pushed, or logs why it was not. Fails if others have no better chance.
    fn settle(
        &mut self,
        Answered { number, len, is_new }: Answered,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        match is_new {
            Ok(is_new) => {
                *(if is_new { &mut self.pushed } else { &mut self.known }) += 1;
                progress.add(1, len);
                Ok(())
            }
            Err(error @ PushError::TooLarge { .. }) => {
                error!(target: TARGET, "{}: {error}", self.source.name(number));
                Ok(())
            }
            Err(error) => Err(anyhow!("{}: {error}", self.source.name(number))),
        }
    }
}
