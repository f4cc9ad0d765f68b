//! Sends the commands of a node to the leader, so that they take effect once and in order (rule `queue-sessions`).
//!
//! A *bundle* is the commands that travel in one request. A *session* numbers its bundles, and has only one of them in
//! flight, so the founders recognise a repeat by its number (`state/sessions`). The commands that are submitted meanwhile
//! wait for the next bundle, and share its commit. Full bundles of pushes do not wait: they are sent *ahead*, each in a
//! session of its own ([`Window`]).
//!
//! The founders forget sessions that are long unused. So each bundle also has `seen`, the number of log entries as of
//! the session's last answer, or 0 before the first. If they have forgotten no session that was used after that entry,
//! a bundle from an unknown session cannot be a repeat.

mod room;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use dchan_core::{Namespace, internal::environment};
use futures::{StreamExt, TryFutureExt, stream::FuturesOrdered};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::oneshot,
    task::yield_now,
    time::{Instant, sleep},
};
use tokio_util::sync::DropGuard;

use self::room::{Lines, Patience, Place};
use super::{
    ClientError,
    leader_search::{Attempts, LeaderSearch},
    list::List,
    window::Window,
};
use crate::{
    entry::{BundleId, Outcome},
    protocol::{
        Action, Answer, Attempt, Cause, Command, MAX_BUNDLE_COMMANDS, MAX_BUNDLE_WEIGHT, Refusal,
        Request, STOPPING, STOPPING_TIMEOUT,
    },
};

/// How often the sending task yields without getting a command, before it stops waiting for the callers of its last bundle.
const MAX_IDLE_YIELDS: usize = 4;

/// The range of the pause before a command is repeated that waits for a cancelled job. Each repeat costs a commit.
const MIN_REPEAT_PAUSE: Duration = Duration::from_millis(50);
const MAX_REPEAT_PAUSE: Duration = Duration::from_secs(1);

/// Who waits for the outcome of a command.
struct Caller {
    reply: oneshot::Sender<Result<Outcome, ClientError>>,
    /// When the command was first submitted.
    since: Instant,
    list: Option<Arc<List>>,
    /// Set if the caller waits for room.
    patience: Option<Box<Patience>>,
}

/// Why the leader has refused one command.
#[derive(Clone)]
struct Refused {
    cause: Cause,
    reason: String,
}

/// The sessions of one node. It has a task that sends bundles for as long as commands wait.
pub(super) struct Session {
    search: Arc<LeaderSearch>,
    runtime: Handle,
    waiting: Mutex<Waiting>,
}

/// The commands that are in no bundle yet.
struct Waiting {
    commands: VecDeque<(Command, Caller)>,
    /// This is `None` while the sending task runs, which has the window for that time.
    window: Option<Window<Vec<Caller>>>,
    /// The number of commands that fill a bundle.
    bundle_len: usize,
    /// The commands that wait for room.
    lines: Lines,
    /// Numbers the commands that can wait for room.
    last_patient: u64,
    /// The node has stopped, so no command may wait here any more.
    is_closed: bool,
}

/// The commands for one request. There is at least one.
struct Bundle {
    commands: Vec<Command>,
    /// The caller of each command.
    callers: Vec<Caller>,
    /// When the newest of the commands was submitted.
    newest: Instant,
    /// Whether it can be in flight together with others. That holds for pushes, which the leader never defers. It does
    /// not hold for those that can wait for room.
    can_overlap: bool,
}

/// A bundle that has got its id.
struct Flight {
    id: BundleId,
    request: Arc<Request>,
    attempts: Attempts,
}

/// The result of each command of a bundle, or why the whole bundle has failed.
type Sent = Result<Vec<Result<Outcome, Refused>>, ClientError>;

impl Caller {
    /// Returns whether an earlier command of the same list has failed.
    fn is_skipped(&self) -> bool {
        self.list.as_ref().is_some_and(|list| list.is_stopped())
    }

    /// Returns whether the command is not to be sent any more.
    fn has_left(&self) -> bool {
        self.reply.is_closed() || self.is_skipped()
    }

    /// Returns the place of a caller that can wait for room.
    fn place(&self) -> Option<Place> {
        Some(self.patience.as_ref()?.place)
    }

    fn take_grant(&mut self) -> Option<Arc<DropGuard>> {
        self.patience.as_mut()?.grant.take()
    }

    fn answer(self, result: Result<Outcome, ClientError>) {
        let has_failed = matches!(
            result,
            Err(_)
                | Ok(Outcome::PartsMissing
                    | Outcome::TooLarge { .. }
                    | Outcome::NeverDue
                    | Outcome::TooManyQueues
                    | Outcome::TooManySubscribers)
        );
        if has_failed && let Some(list) = &self.list {
            list.stop();
        }
        let _has_stopped_waiting = self.reply.send(result);
    }
}

impl Waiting {
    /// Takes as many of the oldest commands as fit into one bundle. Returns `None` if no caller waits.
    fn take_bundle(&mut self) -> Option<Bundle> {
        let most = self.commands.len().min(self.bundle_len);
        let mut commands: Vec<Command> = Vec::with_capacity(most);
        let mut callers = Vec::with_capacity(most);
        let mut newest = None;
        let mut weight = 0;
        let mut has_list = false;

        while commands.len() < self.bundle_len
            && let Some((command, caller)) = self.commands.pop_front()
        {
            // A caller that drops its future withdraws a command that is not sent yet.
            if caller.has_left() {
                caller.answer(Err(ClientError::Skipped));
                continue;
            }
            if let Some(place) = caller.place()
                && self.lines.has_earlier(&command, place)
            {
                self.lines.park(command, caller, place);
                continue;
            }

            // Any other command could make room between two jobs of a list.
            let only_adds = matches!(command.action, Action::Push { .. } | Action::Publish { .. });

            // The first command is taken whatever it weighs, so that it cannot block those behind it.
            weight += command.weight();
            if !commands.is_empty() && (weight > MAX_BUNDLE_WEIGHT || (has_list && !only_adds)) {
                self.commands.push_front((command, caller));
                break;
            }

            has_list |= caller.list.is_some();
            newest = newest.max(Some(caller.since));
            commands.push(command);
            callers.push(caller);
        }

        let can_overlap = commands.iter().all(can_overlap);
        Some(Bundle { commands, callers, newest: newest?, can_overlap })
    }

    /// Takes the next bundle if it can be sent ahead, and no further command could join it.
    fn take_full_bundle(&mut self) -> Option<Bundle> {
        if !self.can_fill_bundle() {
            return None;
        }

        let bundle = self.take_bundle()?;
        let is_full = bundle.commands.len() == self.bundle_len || !self.commands.is_empty();
        if is_full && bundle.can_overlap {
            return Some(bundle);
        }

        self.put_back(bundle.commands.into_iter().zip(bundle.callers));
        None
    }

    /// Returns whether enough commands wait for a full bundle. Asking is cheaper than taking them and putting them back.
    fn can_fill_bundle(&self) -> bool {
        let weights = self.commands.iter().map(|(command, _)| command.weight());
        self.commands.len() >= self.bundle_len || weights.sum::<usize>() > MAX_BUNDLE_WEIGHT
    }

    /// Makes these commands the first of the next bundle.
    fn put_back(&mut self, commands: impl DoubleEndedIterator<Item = (Command, Caller)>) {
        for command in commands.rev() {
            self.commands.push_front(command);
        }
    }

    /// Fails all commands that wait for a bundle or for room, if the node has stopped. None of them has taken effect.
    fn fail_all_if_closed(&mut self) {
        if !self.is_closed {
            return;
        }

        let queued = std::mem::take(&mut self.commands);
        for (_, caller) in queued.into_iter().chain(self.lines.take_all()) {
            caller.answer(Err(ClientError::node_stopped()));
        }
    }

    /// Returns what the next command of a list needs to wait for room.
    fn new_patience(&mut self, list: &List) -> Box<Patience> {
        self.last_patient += 1;
        let number = self.last_patient;
        let producer = *list.producer.get_or_init(|| number);
        Box::new(Patience { place: Place { producer, number }, grant: None })
    }
}

impl Session {
    /// Call it in the node's runtime.
    pub(super) fn new(search: Arc<LeaderSearch>) -> Arc<Self> {
        let waiting = Waiting {
            commands: VecDeque::new(),
            window: Some(Window::default()),
            bundle_len: MAX_BUNDLE_COMMANDS,
            lines: Lines::default(),
            last_patient: 0,
            is_closed: false,
        };
        Arc::new(Self { search, runtime: Handle::current(), waiting: Mutex::new(waiting) })
    }

    /// Fails the commands that are in no bundle, and all later ones.
    pub(super) fn close(&self) {
        let mut waiting = self.waiting.lock();
        waiting.is_closed = true;
        waiting.fail_all_if_closed();
    }

    pub(super) fn shorten_bundles(&self, commands: usize) {
        self.waiting.lock().bundle_len = commands.clamp(1, MAX_BUNDLE_COMMANDS);
    }

    pub(super) fn bundle_len(&self) -> usize {
        self.waiting.lock().bundle_len
    }

    /// Sends the next bundle of another session, whose last one had this id. Returns the result of each command.
    pub(super) async fn send_apart(
        &self,
        id: &mut BundleId,
        commands: Vec<Command>,
    ) -> Result<Vec<Result<Outcome, ClientError>>, ClientError> {
        id.sequence += 1;
        let mut request = Arc::new(Request::Bundle(*id, commands));

        let mut attempts = Attempts::since(Instant::now());
        let sent = self.send(id, &mut request, &mut attempts).await;
        let results = sent.map_err(|error| attempts.final_error(error))?;
        Ok(results.into_iter().map(|result| result.map_err(Refused::into_error)).collect())
    }

    /// Adds a command to the next bundle at once. It is not sent if the future is dropped before that bundle is taken.
    pub(super) fn submit(
        self: &Arc<Self>,
        queue: Namespace,
        action: Action,
    ) -> impl Future<Output = Result<Outcome, ClientError>> + use<> {
        let list = List::current();
        let mut command = Command::new(queue, action);
        command.is_in_list = list.as_ref().is_some_and(|list| !list.is_single);

        let mut patience = None;
        if let Some(list) = list.as_ref().filter(|list| list.waits_for_room) {
            patience = Some(self.waiting.lock().new_patience(list));

            // The probe of a large job has waited in its place.
            let has_waited = command.has_uploaded_parts();
            command.attempt = Some(if has_waited { Attempt::Granted } else { Attempt::First });
        }

        let (reply, replied) = oneshot::channel();
        self.enqueue(command, Caller { reply, since: Instant::now(), list, patience });

        replied.unwrap_or_else(|_| {
            Err(ClientError::Unconfirmed("the runtime of this node has stopped".into()))
        })
    }

    /// Adds a command to those that wait for a bundle.
    fn enqueue(self: &Arc<Self>, command: Command, caller: Caller) {
        let mut waiting = self.waiting.lock();
        if waiting.is_closed {
            return caller.answer(Err(ClientError::node_stopped()));
        }

        waiting.commands.push_back((command, caller));
        self.start_sending(&mut waiting);
    }

    /// Starts the sending task unless it runs.
    fn start_sending(self: &Arc<Self>, waiting: &mut Waiting) {
        if let Some(window) = waiting.window.take() {
            self.runtime.spawn(environment::task(self.clone().send_all(window)));
        }
    }

    /// The sending task: sends bundles until no command waits, and concludes them in their order.
    async fn send_all(self: Arc<Self>, mut window: Window<Vec<Caller>>) {
        let mut flights = FuturesOrdered::new();
        let mut last_answer = None;

        loop {
            if flights.is_empty() {
                let Some(bundle) = self.next_bundle(&mut window) else {
                    return;
                };
                flights.push_back(self.fly(Flight::new(bundle, &mut window, last_answer)));
            }
            while window.has_room_ahead()
                && let Some(bundle) = self.next_full_bundle()
            {
                flights.push_back(self.fly(Flight::new(bundle, &mut window, last_answer)));
            }

            let (flight, sent) = flights.next().await.expect("a bundle is in flight");
            if sent.is_err() && matches!(*flight.request, Request::BundleAhead(..)) {
                // The bundles before this one are applied by now, so it can be repeated as an ordinary one.
                window.stop_sending_ahead();

                // The others must still be polled meanwhile, as they may be before it in the queue for the leader's credit.
                flights.push_front(self.fly(flight.into_ordinary(window.oldest())));
                continue;
            }

            let callers = window.remove_oldest(flight.id.seen);
            // Each caller that is about to get its answer may well submit another command.
            let expected = self.count_waiting() + callers.len();
            match flight.refuse_singly_if_full(sent) {
                Ok(results) => {
                    last_answer = Some(Instant::now());
                    self.conclude_all(flight.request.commands(), callers, results);
                }
                Err(error) => {
                    // The bundles behind this one can have run only if it has, so its error is true of them too.
                    flights = FuturesOrdered::new();
                    let error = flight.attempts.final_error(error);
                    for caller in callers.into_iter().chain(window.give_up().flatten()) {
                        caller.answer(Err(error.clone()));
                    }
                }
            }

            self.gather(expected.min(MAX_BUNDLE_COMMANDS)).await;
        }
    }

    /// Sends a bundle, and gives it back with the result.
    async fn fly(&self, mut flight: Flight) -> (Flight, Sent) {
        let sent = self.send(&mut flight.id, &mut flight.request, &mut flight.attempts).await;
        (flight, sent)
    }

    /// Concludes the commands of a bundle. Those that the leader has deferred come first in the next one.
    fn conclude_all(
        self: &Arc<Self>,
        commands: &[Command],
        callers: Vec<Caller>,
        results: Vec<Result<Outcome, Refused>>,
    ) {
        let mut deferred = Vec::new();
        for ((command, caller), result) in commands.iter().zip(callers).zip(results) {
            if matches!(result, Ok(Outcome::Deferred)) {
                deferred.push((command.clone(), caller));
            } else {
                self.conclude(command, caller, result);
            }
        }

        let mut waiting = self.waiting.lock();
        waiting.put_back(deferred.into_iter());
        // Another thread may have closed the session meanwhile, and this task may never be polled again.
        waiting.fail_all_if_closed();
    }

    /// Answers a caller, or repeats its command later if it waits for room or a cancelled job is in its way. Other commands go
    /// on meanwhile.
    fn conclude(
        self: &Arc<Self>,
        command: &Command,
        mut caller: Caller,
        result: Result<Outcome, Refused>,
    ) {
        // `OK` is the outcome of the stand-in for a skipped command.
        if matches!(result, Err(_) | Ok(Outcome::OK)) && caller.is_skipped() {
            return caller.answer(Err(ClientError::Skipped));
        }

        if let Some(place) = caller.place() {
            let lacks_room = result.as_ref().is_err_and(Refused::is_for_room);
            if lacks_room && !command.has_uploaded_parts() {
                return room::park(self, command.clone(), caller, place);
            }

            // A large job goes on with its next upload, so its list must not stop.
            if command.has_parts() && (lacks_room || matches!(result, Ok(Outcome::PartsMissing))) {
                let _has_stopped_waiting = caller.reply.send(Ok(Outcome::PartsMissing));
                return;
            }

            // Its line does not wait for a repeat.
            drop(caller.take_grant());
        }

        let is_held_up = matches!(result, Err(Refused { cause: Cause::CancelledJob, .. }));

        // The push of a large job cannot be repeated, because the founders have dropped its parts.
        if !is_held_up || command.has_parts() || caller.since.elapsed() >= STOPPING_TIMEOUT {
            caller.answer(result.map_err(Refused::into_error));
            return;
        }

        // The pause grows with the time that the command has waited, so that a slow worker costs few commits.
        let pause = (caller.since.elapsed() / 2).clamp(MIN_REPEAT_PAUSE, MAX_REPEAT_PAUSE);
        let session = self.clone();
        let command = command.clone();
        self.runtime.spawn(environment::task(async move {
            sleep(pause).await;
            session.enqueue(command, caller);
        }));
    }

    /// Lets the callers that were just woken join the next bundle, while they keep coming and fewer than `expected`
    /// commands wait. Those that run on other threads would otherwise need a commit of their own.
    async fn gather(&self, expected: usize) {
        let mut count = 0;
        let mut idle_yields = 0;
        while count < expected && idle_yields < MAX_IDLE_YIELDS {
            yield_now().await;

            let before = count;
            count = self.count_waiting();
            if count > before {
                idle_yields = 0;
            } else {
                idle_yields += 1;
            }
        }
    }

    fn count_waiting(&self) -> usize {
        self.waiting.lock().commands.len()
    }

    /// Takes the next bundle while none is in flight. If there is none, the sending task must end.
    fn next_bundle(&self, window: &mut Window<Vec<Caller>>) -> Option<Bundle> {
        let mut waiting = self.waiting.lock();
        let bundle = waiting.take_bundle();

        if bundle.is_none() {
            // The next command finds the window, and starts another task. As the lock is still held, no command is missed.
            waiting.window = Some(std::mem::take(window));
        }

        bundle
    }

    fn next_full_bundle(&self) -> Option<Bundle> {
        self.waiting.lock().take_full_bundle()
    }

    /// Sends one bundle, and returns the result of each command. Takes over the `seen` of each answer into `id`.
    async fn send(
        &self,
        id: &mut BundleId,
        request: &mut Arc<Request>,
        attempts: &mut Attempts,
    ) -> Sent {
        let count = request.commands().len();
        loop {
            match self.search.ask(request, attempts).await? {
                Answer::Applied { outcomes, seen, refusals } if outcomes.len() == count => {
                    id.seen = seen;
                    return Ok(into_results(outcomes, refusals));
                }
                Answer::Full(reason) => return Err(ClientError::Full(reason)),
                Answer::OutOfTurn => {
                    return Err(ClientError::NoQuorum("an earlier request is missing".into()));
                }
                Answer::Forgotten { seen } => {
                    id.seen = seen;

                    // The founders do not know this session, and cannot tell whether the bundle is a repeat. If no
                    // attempt can have run, it is none, and the leader's `seen` lets them accept it as a new one.
                    match Arc::make_mut(request) {
                        Request::Bundle(sent_id, _)
                            if seen != sent_id.seen && !attempts.may_have_run =>
                        {
                            *sent_id = *id;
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

impl Flight {
    /// Adds a bundle to the window. It is sent ahead if others are in flight.
    fn new(bundle: Bundle, window: &mut Window<Vec<Caller>>, last_answer: Option<Instant>) -> Self {
        let Bundle { commands, callers, newest, can_overlap } = bundle;

        let earlier = window.ids();
        let id = window.add(callers, can_overlap);
        let request = if earlier.is_empty() {
            Request::Bundle(id, commands)
        } else {
            Request::BundleAhead(id, commands, earlier)
        };

        // Waiting behind bundles that succeed does not count towards the timeout.
        let since = last_answer.map_or(newest, |answered| newest.max(answered));
        Self { id, request: Arc::new(request), attempts: Attempts::since(since) }
    }

    /// Turns the refusal of a whole bundle for full disks into one for each command, if some of them can wait for room.
    fn refuse_singly_if_full(&self, sent: Sent) -> Sent {
        let commands = self.request.commands();
        match sent {
            Err(ClientError::Full(reason))
                if !self.attempts.may_have_run
                    && commands.iter().any(|command| command.attempt.is_some()) =>
            {
                Ok(vec![Err(Refused { cause: Cause::Founders, reason }); commands.len()])
            }
            sent => sent,
        }
    }

    /// Returns the same bundle in a request that names no earlier ones, without the commands that are skipped by now.
    fn into_ordinary(self, callers: &[Caller]) -> Self {
        // The id stays as it was first sent. A later `seen` would be wrong if one of those attempts has run.
        let request = match Arc::unwrap_or_clone(self.request) {
            Request::BundleAhead(id, mut commands, _) => {
                // If an attempt has run, the answer has its outcomes. So a command that does nothing keeps each position.
                for (command, caller) in commands.iter_mut().zip(callers) {
                    if caller.is_skipped() {
                        command.action = Action::Release(Vec::new(), 0);
                    }
                }
                Request::Bundle(id, commands)
            }
            request => request,
        };

        let mut attempts = Attempts::since(Instant::now());
        attempts.may_have_run = self.attempts.may_have_run;
        Self { id: self.id, request: Arc::new(request), attempts }
    }
}

impl Refused {
    fn is_for_room(&self) -> bool {
        // A list that has waited in vain for a cancelled job is refused like one that the founders have no room for.
        matches!(self.cause, Cause::Bound | Cause::Founders) && self.reason != STOPPING
    }

    fn into_error(self) -> ClientError {
        match self.cause {
            Cause::Bound => ClientError::AtBound(self.reason),
            Cause::Restore | Cause::CancelledJob | Cause::Founders => {
                ClientError::Full(self.reason)
            }
        }
    }
}

/// Returns whether a command can be in flight together with other bundles.
fn can_overlap(command: &Command) -> bool {
    matches!(command.action, Action::Push { .. }) && command.attempt.is_none()
}

/// Replaces the outcomes of the refused commands with their causes and reasons.
fn into_results(outcomes: Vec<Outcome>, refusals: Vec<Refusal>) -> Vec<Result<Outcome, Refused>> {
    let mut results: Vec<_> = outcomes.into_iter().map(Ok).collect();
    for Refusal { commands: positions, reason, cause, .. } in refusals {
        let refused = Refused { cause, reason };
        for position in positions {
            if let Some(result) = results.get_mut(position) {
                *result = Err(refused.clone());
            }
        }
    }
    results
}
