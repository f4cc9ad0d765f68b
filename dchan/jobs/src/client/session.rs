//! Sends the commands of a node in batches, one at a time, so that they take effect once and in order.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use dchan_core::internal::environment;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::oneshot,
    task::yield_now,
    time::{Instant, sleep},
};

use super::{
    ClientError,
    leader_search::{Attempts, LeaderSearch},
};
use crate::{
    entry::{BatchId, Format, Outcome},
    protocol::{Answer, Cause, Command, MAX_BATCH_COMMANDS, MAX_BATCH_WEIGHT, Refusal, Request},
};

/// How often the task yields without getting a command, before it gives up on the callers of its last batch.
const MAX_IDLE_YIELDS: usize = 4;

/// How long a command waits for a cancelled job that is in its way.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest and the longest pause before it is repeated. Each repeat costs a commit.
const STOPPING_PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Who waits for the outcome of a command.
struct Caller {
    reply: oneshot::Sender<Result<Outcome, ClientError>>,
    since: Instant,
}

/// Why the leader has refused one command.
#[derive(Clone)]
struct Refused {
    cause: Cause,
    reason: String,
}

pub(super) struct Session {
    search: Arc<LeaderSearch>,
    runtime: Handle,
    waiting: Mutex<Waiting>,
}

struct Waiting {
    commands: VecDeque<(Command, Caller)>,
    /// The id of the last batch. The task that sends batches takes it for as long as it runs.
    last: Option<BatchId>,
    /// The format that the queues are known to have. Commands that need a later one get batches of their own, because a
    /// batch is refused as a whole.
    format: Format,
}

impl Waiting {
    /// Returns the format that the queues have at least, once this command is applied.
    fn format_for(&self, command: &Command) -> Format {
        command.action.format().max(self.format)
    }
}

impl Session {
    /// Call it in the node's runtime.
    pub(super) fn new(search: Arc<LeaderSearch>) -> Arc<Self> {
        let last = Some(BatchId { session: environment::unpredictable(), sequence: 0, seen: 0 });
        let waiting = Mutex::new(Waiting { commands: VecDeque::new(), last, format: Format::One });
        Arc::new(Self { search, runtime: Handle::current(), waiting })
    }

    /// Adds a command to the next batch at once. It is not sent if the future is dropped before that batch begins.
    pub(super) fn submit(
        self: &Arc<Self>,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, ClientError>> + use<> {
        let (reply, replied) = oneshot::channel();
        self.enqueue(command, Caller { reply, since: Instant::now() });
        let stopped =
            || Err(ClientError::Unconfirmed("the runtime of this node has stopped".into()));
        async move { replied.await.unwrap_or_else(|_| stopped()) }
    }

    fn enqueue(self: &Arc<Self>, command: Command, caller: Caller) {
        let mut waiting = self.waiting.lock();
        waiting.commands.push_back((command, caller));
        if let Some(last) = waiting.last.take() {
            self.runtime.spawn(environment::task(self.clone().send_all(last)));
        }
    }

    /// Sends batches until no command waits.
    async fn send_all(self: Arc<Self>, mut id: BatchId) {
        // Waiting behind batches that succeed does not count towards the timeout.
        let mut answered = None;
        while let Some((commands, callers, newest)) = self.next_batch(id) {
            let mut attempts =
                Attempts::since(answered.map_or(newest, |answered| newest.max(answered)));
            id.sequence += 1;
            let mut request = Request::batch(id, commands);
            let sent = self.send(&mut id, &mut request, &mut attempts).await;
            let expected = self.count() + callers.len();
            match sent {
                Ok(results) => {
                    answered = Some(Instant::now());
                    let commands = request.commands().iter();
                    for ((command, caller), result) in commands.zip(callers).zip(results) {
                        self.conclude(command, caller, result);
                    }
                }
                Err(error) => {
                    let error = attempts.end(error);
                    for caller in callers {
                        let _has_stopped_waiting = caller.reply.send(Err(error.clone()));
                    }
                }
            }
            self.gather(expected.min(MAX_BATCH_COMMANDS)).await;
        }
    }

    /// Answers a caller, or repeats its command later if a cancelled job is in its way. Other commands go on meanwhile.
    fn conclude(
        self: &Arc<Self>,
        command: &Command,
        caller: Caller,
        result: Result<Outcome, Refused>,
    ) {
        let is_held_up = matches!(result, Err(Refused { cause: Cause::CancelledJob, .. }));
        // The push of a large job cannot be repeated, because the founders have dropped its parts.
        if !is_held_up || command.has_parts() || caller.since.elapsed() >= STOPPING_TIMEOUT {
            let _has_stopped_waiting = caller.reply.send(result.map_err(Refused::into_error));
            return;
        }

        let (shortest, longest) = STOPPING_PAUSES;
        let pause = (caller.since.elapsed() / 2).clamp(shortest, longest);
        let session = self.clone();
        let command = command.clone();
        self.runtime.spawn(environment::task(async move {
            sleep(pause).await;
            session.enqueue(command, caller);
        }));
    }

    /// Lets the callers that were just woken join the next batch, while they keep coming and fewer than `expected`
    /// commands wait. Those that run on other threads would otherwise need a commit of their own.
    async fn gather(&self, expected: usize) {
        let (mut count, mut idle) = (0, 0);
        while count < expected && idle < MAX_IDLE_YIELDS {
            yield_now().await;
            let before = std::mem::replace(&mut count, self.count());
            idle = if count > before { 0 } else { idle + 1 };
        }
    }

    fn count(&self) -> usize {
        self.waiting.lock().commands.len()
    }

    /// Returns the oldest commands, their callers and the time of the newest one. If there are none, the task must end.
    fn next_batch(&self, last: BatchId) -> Option<(Vec<Command>, Vec<Caller>, Instant)> {
        let mut waiting = self.waiting.lock();
        let (mut commands, mut callers, mut newest, mut weight) = (Vec::new(), Vec::new(), None, 0);
        while commands.len() < MAX_BATCH_COMMANDS
            && let Some((command, caller)) = waiting.commands.pop_front()
        {
            if caller.reply.is_closed() {
                continue;
            }
            weight += command.weight();
            if commands.first().is_some_and(|first| {
                weight > MAX_BATCH_WEIGHT
                    || waiting.format_for(first) != waiting.format_for(&command)
            }) {
                waiting.commands.push_front((command, caller));
                break;
            }
            commands.push(command);
            newest = newest.max(Some(caller.since));
            callers.push(caller);
        }
        waiting.last = newest.is_none().then_some(last);
        Some((commands, callers, newest?))
    }

    async fn send(
        &self,
        id: &mut BatchId,
        request: &mut Request,
        attempts: &mut Attempts,
    ) -> Result<Vec<Result<Outcome, Refused>>, ClientError> {
        let count = request.commands().len();
        loop {
            match self.search.ask(request, attempts).await? {
                Answer::Applied { outcomes, seen, full, refusals } if outcomes.len() == count => {
                    id.seen = seen;
                    let mut waiting = self.waiting.lock();
                    waiting.format = waiting.format.max(request.format());
                    return Ok(results(outcomes, full, refusals));
                }
                Answer::Full(reason) => return Err(ClientError::Full(reason)),
                Answer::Forgotten { seen } => {
                    let is_news = std::mem::replace(&mut id.seen, seen) != seen;
                    match request {
                        Request::Batch(batch, _) | Request::Batch2(batch, _)
                            if is_news && !attempts.may_have_run =>
                        {
                            *batch = *id
                        }
                        _ => {
                            return Err(ClientError::NoQuorum(
                                "the founders have forgotten this node's last request".into(),
                            ));
                        }
                    }
                }
                _ => return Err(ClientError::unexpected()),
            }
        }
    }
}

impl Refused {
    fn into_error(self) -> ClientError {
        match self.cause {
            Cause::Bound => ClientError::AtBound(self.reason),
            Cause::Restore | Cause::CancelledJob | Cause::Founders | Cause::Unknown => {
                ClientError::Full(self.reason)
            }
        }
    }
}

/// Turns the outcomes that are refusals into errors. A leader of release 0.5 or before gives only the one reason `full`.
fn results(
    outcomes: Vec<Outcome>,
    full: Option<String>,
    refusals: Vec<Refusal>,
) -> Vec<Result<Outcome, Refused>> {
    let full = full.as_deref().unwrap_or("the disks of the founders were too full");
    let mut results = Vec::with_capacity(outcomes.len());
    for outcome in outcomes {
        results.push(match outcome {
            Outcome::Full => Err(Refused { cause: Cause::Unknown, reason: full.into() }),
            outcome => Ok(outcome),
        });
    }

    for Refusal { commands, reason, cause } in refusals {
        let refusal = Refused { cause, reason };
        for command in commands {
            if let Some(Err(error)) = results.get_mut(command) {
                *error = refusal.clone();
            }
        }
    }
    results
}
