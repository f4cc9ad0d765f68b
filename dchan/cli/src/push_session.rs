//! Pushes the messages of the input in their order, and accounts for each. `dchan push` and `dchan publish` share this.
//!
//! A *message* is one unit of the input, such as a line or a file. Its *number* is that of its line or file, from 1, by
//! which the command names those that did not become jobs. Its *position* counts only messages, from 0.
//!
//! The summary counts each message that was read as one of:
//!
//! - *pushed*: it has become a job.
//! - *known*: the queue has a job with its unique key or id already, so it was skipped.
//! - *returned*: all others. Such a message is certainly not in the queue (*left out*), or its push got no answer and
//!   may have been stored (*unconfirmed*).

use anyhow::anyhow;
use bytes::Bytes;
use dchan::{JobId, PushError};
use dchan_core::internal::counted;
use dchan_jobs::internal::{MAX_PUSHES_IN_FLIGHT, as_list, list_has_stopped, stop_list};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::task::coop::unconstrained;
use tracing::warn;

use crate::{
    escape::Escaped,
    exit::{Exit, Failure},
    input::{Input, Source},
    lines::Line,
    log::{TARGET, report_invalid_input},
    progress::Progress,
    push_input::PushInput,
    stderr,
    stop::Stop,
};

/// No further push begins while the messages in flight have this many bytes. That is enough to fill each commit.
const MAX_BYTES_IN_FLIGHT: u64 = 8 << 20;
/// The summary names this many of the messages that cannot become jobs, and counts the others.
const MAX_NAMED_INVALID: u64 = 1000;

/// Where a [`PushSession`] puts the messages: a queue or a topic.
pub(crate) trait PushTarget {
    /// What has been done with a message, such as `pushed`.
    const VERB: &str;
    /// What follows `not` and `perhaps` in the lists of missing messages, such as `in the queue`.
    const STORED: &str;

    /// The answer to a push that has succeeded.
    type Outcome: Send + 'static;

    /// Returns the future that pushes a message, or why the message cannot be pushed. `id` follows from `--ids`.
    fn push(&mut self, message: Bytes, id: Option<JobId>)
    -> Result<Pushing<Self::Outcome>, String>;

    /// Says that a message is too long, in words that follow its name.
    fn describe_excess() -> String;

    /// Takes note of an outcome, and says how its message counts.
    fn count(&mut self, outcome: Self::Outcome) -> Counted;

    /// Called once if the input has ended without a message.
    fn warn_of_empty_input(&self) {}

    /// Called once before the summary, to say what its counts would hide.
    fn explain_counts(&self) {}

    /// Returns further counts for the summary, each with a space before it.
    fn more_counts(&self) -> String {
        String::new()
    }
}

/// A push that begins when it is first polled.
pub(crate) type Pushing<O> = BoxFuture<'static, Result<O, NotPushed>>;

/// How a push that has succeeded counts in the summary.
pub(crate) enum Counted {
    Pushed,
    Known,
    /// The message is left out like an invalid one, for this reason.
    Dropped(&'static str),
}

/// Pushes the messages of the input, and reports what became of them.
pub(crate) struct PushSession<T> {
    target: T,
    input: PushInput,
    /// The value of `--ids`.
    base_id: Option<JobId>,
    waits_for_room: bool,
    /// A stop has ended the wait for room, so it is no error that the waiting messages are left out.
    has_ended_wait: bool,
    /// The position of the next message.
    position: u64,
    /// The number of the message that was read last, or 0 before the first.
    last_number: u64,
    /// The bytes of input that the pushes in flight have taken.
    bytes_in_flight: u64,
    /// How many messages became jobs.
    pushed: u64,
    /// How many messages were skipped, because the queue has a job with their unique key or id.
    known: u64,
    /// How many messages cannot become jobs, as they are too large or malformed, or have the key of another.
    invalid: u64,
    /// The numbers of the messages that are certainly not in the queue, with only the first of the invalid ones.
    left_out: Vec<u64>,
    /// The numbers of the messages that may have been stored, although no answer has confirmed it.
    unconfirmed: Vec<u64>,
    is_input_over: bool,
}

/// A push that has ended, with or without success.
struct FinishedPush<O> {
    /// The number of its message.
    number: u64,
    /// The bytes of input that its message took, including the end of the line.
    len: u64,
    outcome: Result<O, NotPushed>,
}

/// The error of a push, without its job.
pub(crate) struct NotPushed {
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
type InFlight<O> = FuturesUnordered<BoxFuture<'static, FinishedPush<O>>>;

impl<T: PushTarget> PushSession<T> {
    pub(crate) fn new(
        target: T,
        input: PushInput,
        base_id: Option<JobId>,
        waits_for_room: bool,
    ) -> Self {
        Self {
            target,
            input,
            base_id,
            waits_for_room,
            has_ended_wait: false,
            position: 0,
            last_number: 0,
            bytes_in_flight: 0,
            pushed: 0,
            known: 0,
            invalid: 0,
            left_out: Vec::new(),
            unconfirmed: Vec::new(),
            is_input_over: false,
        }
    }

    /// Pushes the messages of the input until its end, the first error or a stop. Then waits for the pushes in flight, so
    /// that each is accounted for. Returns the first error.
    pub(crate) async fn push_all(&mut self, stop: &Stop) -> anyhow::Result<()> {
        as_list(self.waits_for_room, self.push_list(stop)).await
    }

    async fn push_list(&mut self, stop: &Stop) -> anyhow::Result<()> {
        let input = self.input.read()?;
        let progress = Progress::of_input(&self.input.source);
        let mut in_flight = InFlight::new();
        let mut result = self.push_input(input, &mut in_flight, &progress, stop).await;

        while let Some(finished) = self.next_finished(&mut in_flight, stop).await {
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
        in_flight: &mut InFlight<T::Outcome>,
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
                if let Some(push) = self.begin(line) {
                    in_flight.push(push);
                }

                while !self.has_room(in_flight)
                    && let Some(finished) = self.next_finished(in_flight, stop).await
                {
                    self.record_push(finished, progress)?;
                }
            }
        }
    }

    /// Waits for the end of a push. After a stop, those that wait for room end without being added.
    async fn next_finished(
        &mut self,
        in_flight: &mut InFlight<T::Outcome>,
        stop: &Stop,
    ) -> Option<FinishedPush<T::Outcome>> {
        if self.waits_for_room && !self.has_ended_wait {
            tokio::select! {
                biased;
                () = stop.requested() => {}
                finished = in_flight.next() => return finished,
            }
            self.has_ended_wait = true;
            stop_list();
        }

        in_flight.next().await
    }

    /// Returns whether a further push may begin.
    fn has_room(&self, in_flight: &InFlight<T::Outcome>) -> bool {
        // The first push goes alone, so that a queue that does not answer leaves only one message in doubt.
        if self.pushed + self.known == 0 {
            return in_flight.is_empty();
        }

        in_flight.len() < MAX_PUSHES_IN_FLIGHT && self.bytes_in_flight < MAX_BYTES_IN_FLIGHT
    }

    /// Returns the push of the message that was read last, which runs once it is polled. If the message cannot become a
    /// job, logs why, records it as left out, and returns `None`.
    fn begin(&mut self, line: Line) -> Option<BoxFuture<'static, FinishedPush<T::Outcome>>> {
        // These are the ids of `PushAll::ids`. A message that is left out takes a position too, so that the others keep
        // their ids when it is corrected.
        let id = self.base_id.map(|base| base.child(&self.position.to_string()));
        self.position += 1;

        let message = match line {
            Line::Whole(message) => message,
            Line::TooLong => {
                self.leave_out(self.last_number, &T::describe_excess());
                return None;
            }
        };

        let number = self.last_number;
        let len = message.len() as u64 + 1;
        match self.target.push(message, id) {
            Ok(push) => {
                self.bytes_in_flight += len;

                // An answer ends a thousand pushes at once. Within the task's budget, most would be polled many times, and
                // end in another order, so the error of the command would not be that of the first message.
                let push = unconstrained(push);
                Some(push.map(move |outcome| FinishedPush { number, len, outcome }).boxed())
            }
            Err(why) => {
                self.leave_out(number, &Escaped(&why).to_string());
                None
            }
        }
    }

    /// Logs and records that a message cannot become a job.
    fn leave_out(&mut self, number: u64, why: &str) {
        let name = self.input.source.name(number);
        report_invalid_input(format_args!("{name} {why}; it is not {}", T::VERB));

        self.invalid += 1;
        if self.invalid <= MAX_NAMED_INVALID {
            self.left_out.push(number);
        }
    }

    /// Counts the outcome of a push. Fails if the push had an error that later pushes would have, too.
    fn record_push(
        &mut self,
        finished: FinishedPush<T::Outcome>,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let FinishedPush { number, len, outcome } = finished;
        self.bytes_in_flight -= len;

        let NotPushed { reason: error, may_be_stored, is_too_large } = match outcome {
            Ok(outcome) => {
                match self.target.count(outcome) {
                    Counted::Pushed => self.pushed += 1,
                    Counted::Known => self.known += 1,
                    Counted::Dropped(why) => self.leave_out(number, why),
                }
                progress.add(1, len);
                return Ok(());
            }
            Err(error) => error,
        };

        // A job that the founders have found too large stops the list, so it is the cause of all later errors.
        if is_too_large && !list_has_stopped() {
            self.leave_out(number, &format!("is refused: {error}"));
            return Ok(());
        }

        if may_be_stored {
            self.unconfirmed.push(number);
        } else {
            self.left_out.push(number);
        }
        if self.has_ended_wait && !may_be_stored {
            return Ok(());
        }
        Err(anyhow!("{}: {error}", self.input.source.name(number)))
    }

    /// Prints what became of the messages of the input, and returns how the command ends.
    pub(crate) fn report(&mut self, result: anyhow::Result<()>) -> Result<Exit, Failure> {
        if self.is_input_over && self.last_number == 0 {
            self.target.warn_of_empty_input();
        }
        self.target.explain_counts();
        if self.base_id.is_some() && self.known > 0 {
            warn!(target: TARGET, "--ids: skipped {} as known. That is right only if this input repeats an earlier one from its start: give each other input its own ID", counted(self.known, "message"));
        }

        let missing = self.describe_missing();
        if !missing.is_empty() {
            stderr::print(&missing);
            if self.base_id.is_some() {
                stderr::print(
                    "--ids goes by position: repeat the whole input, and add or remove no message\n",
                );
            }
        }

        let verb = T::VERB;
        let pushed = self.pushed;
        let known = self.known;
        let returned = self.input.count().saturating_sub(pushed + known);
        let more = self.target.more_counts();
        stderr::print_last(&format!("{verb}={pushed} known={known} returned={returned}{more}\n"));

        match result {
            Ok(()) if returned == 0 => Ok(Exit::Done),
            Ok(()) => Ok(Exit::Incomplete),
            Err(error) if !self.unconfirmed.is_empty() => Err(Failure::new(Exit::NoAnswer, error)),
            Err(error) => Err(Failure::new(Exit::Broken, error)),
        }
    }

    /// Says which messages are not in the queue, and which may be. The text is empty if all are there.
    fn describe_missing(&mut self) -> String {
        let mut left_out = name_runs(&self.input.source, &mut self.left_out);
        if self.invalid > MAX_NAMED_INVALID {
            let more = counted(self.invalid - MAX_NAMED_INVALID, "more invalid message");
            left_out.push(format!("{more} (-vv logs each)"));
        }
        if !self.is_input_over {
            let unread = match self.last_number {
                0 => "all of the input".into(),
                last => format!("all after {}", self.input.source.name(last)),
            };
            left_out.push(unread);
        }
        let unconfirmed = name_runs(&self.input.source, &mut self.unconfirmed);

        let mut text = String::new();
        if !left_out.is_empty() {
            text += &format!("not {}: {}\n", T::STORED, Escaped(&left_out.join(", ")));
        }
        if !unconfirmed.is_empty() {
            text += &format!("perhaps {}: {}\n", T::STORED, Escaped(&unconfirmed.join(", ")));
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
