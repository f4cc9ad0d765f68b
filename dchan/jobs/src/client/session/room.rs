//! Keeps the pushes and publishes that wait for room, and sends them again when the leader grants some.
//!
//! A refused command is *parked* in the *line* of its queue or topic, and the later commands of its list join it there unsent.
//! So the session goes on with all others. Each line has a task, which asks the leader for room (`leader/room`) and
//! *releases* as many commands as fit. The *producers* of a line, which are its lists and its single pushes, take turns.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use dchan_core::{Namespace, internal::environment};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

use super::{Caller, Session};
use crate::{
    client::{ClientError, leader_search::Attempts},
    entry::millis,
    protocol::{Action, Answer, Attempt, Command, MAX_BUNDLE_COMMANDS, Request, RoomRequest},
};

/// How often a line looks for callers that have stopped waiting.
const SWEEP_PERIOD: Duration = Duration::from_millis(100);
/// A line that has had no room for this time logs a warning, and then one in each [`WARNING_PERIOD`].
const FIRST_WARNING: Duration = Duration::from_secs(10);
const WARNING_PERIOD: Duration = Duration::from_secs(60);

/// The lines of a node.
#[derive(Default)]
pub(super) struct Lines(BTreeMap<LineKey, Line>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LineKey {
    name: Namespace,
    is_topic: bool,
}

#[derive(Default)]
struct Line {
    parked: BTreeMap<Place, (Command, Caller)>,
    /// The producers that have parked commands, in the order of their turns.
    turns: VecDeque<u64>,
    /// The number of released commands that have come back since the last release.
    returned: usize,
}

/// Sorts the commands of a line by their producers, and those of one producer in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) producer: u64,
    pub(super) number: u64,
}

/// What a caller has that waits for room.
pub(super) struct Patience {
    pub(super) place: Place,
    /// Set from a release until the answer. The task of the line goes on when all of one release have dropped it.
    pub(super) grant: Option<Arc<DropGuard>>,
}

impl Lines {
    /// Returns whether an earlier command of the same list is parked.
    pub(super) fn has_earlier(&self, command: &Command, place: Place) -> bool {
        let line = self.0.get(&LineKey::of(command));
        line.and_then(|line| line.first_of(place.producer))
            .is_some_and(|first| first < place)
    }

    /// Adds a command to its line. Returns whether that line is new, and so needs a task.
    pub(super) fn park(&mut self, command: Command, mut caller: Caller, place: Place) -> bool {
        let key = LineKey::of(&command);
        let is_new = !self.0.contains_key(&key);
        let line = self.0.entry(key).or_default();

        let was_released = caller.take_grant().is_some();
        line.returned += usize::from(was_released);

        // A producer whose room another one has taken keeps its turn.
        if line.first_of(place.producer).is_none() {
            if was_released {
                line.turns.push_front(place.producer);
            } else {
                line.turns.push_back(place.producer);
            }
        }

        line.parked.insert(place, (command, caller));
        is_new
    }

    /// Removes all parked commands. The task of each line then removes that line.
    pub(super) fn take_all(&mut self) -> Vec<(Command, Caller)> {
        let mut all = Vec::new();
        for line in self.0.values_mut() {
            all.extend(std::mem::take(line).parked.into_values());
        }
        all
    }
}

impl LineKey {
    fn of(command: &Command) -> Self {
        let is_topic = matches!(command.action, Action::Publish { .. });
        Self { name: command.queue.clone(), is_topic }
    }
}

impl Line {
    fn first_of(&self, producer: u64) -> Option<Place> {
        let (first, _) = self.parked.range(Place { producer, number: 0 }..).next()?;
        (first.producer == producer).then_some(*first)
    }

    /// Returns the size of the job whose turn it is, or `None` if the line is empty.
    fn next_size(&self) -> Option<u64> {
        let (command, _) = &self.parked[&self.first_of(*self.turns.front()?)?];
        match command.action {
            Action::Push { size, .. } => Some(size),
            _ => Some(0),
        }
    }

    /// Takes the command whose turn it is.
    fn take_next(&mut self) -> Option<(Command, Caller)> {
        let producer = self.turns.pop_front()?;
        let first = self.first_of(producer)?;
        let next = self.parked.remove(&first);

        if self.first_of(producer).is_some() {
            self.turns.push_back(producer);
        }
        next
    }

    /// Takes up to so many commands, for another attempt. `answered` is dropped once all of them have their answers.
    fn release(&mut self, most: usize, answered: DropGuard) -> Vec<(Command, Caller)> {
        let grant = Arc::new(answered);
        let mut released = Vec::new();
        while released.len() < most
            && let Some((mut command, mut caller)) = self.take_next()
        {
            if caller.has_left() {
                caller.answer(Err(ClientError::Skipped));
                continue;
            }

            command.attempt = Some(Attempt::Granted);
            // The wait does not count towards the time in which a leader must answer.
            caller.since = Instant::now();
            if let Some(patience) = &mut caller.patience {
                patience.grant = Some(grant.clone());
            }
            released.push((command, caller));
        }

        self.returned = 0;
        released
    }

    /// Removes the commands whose futures are dropped, or whose lists are stopped.
    fn sweep(&mut self) {
        let left = self.parked.iter().filter(|(_, (_, caller))| caller.has_left());
        let places: Vec<Place> = left.map(|(place, _)| *place).collect();
        if places.is_empty() {
            return;
        }

        for place in places {
            if let Some((_, caller)) = self.parked.remove(&place) {
                caller.answer(Err(ClientError::Skipped));
            }
        }

        let mut turns = std::mem::take(&mut self.turns);
        turns.retain(|producer| self.first_of(*producer).is_some());
        self.turns = turns;
    }
}

/// Lets a refused command wait for room.
pub(super) fn park(session: &Arc<Session>, command: Command, caller: Caller, place: Place) {
    let key = LineKey::of(&command);
    if session.waiting.lock().lines.park(command, caller, place) {
        let task = LineTask { session: session.clone(), key };
        session.runtime.spawn(environment::task(task.run()));
    }
}

struct LineTask {
    session: Arc<Session>,
    key: LineKey,
}

impl LineTask {
    /// Releases the commands of the line until it is empty, and removes it.
    async fn run(self) {
        let mut most = MAX_BUNDLE_COMMANDS;
        let mut served_at = Instant::now();
        let mut warn_at = served_at + FIRST_WARNING;

        while let Some(request) = self.next_request(most, served_at) {
            if Instant::now() >= warn_at {
                warn_at = Instant::now() + WARNING_PERIOD;
                self.warn(served_at.elapsed());
            }

            let granted = tokio::select! {
                biased;
                () = self.session.search.node().closing() => {
                    Err(ClientError::NoQuorum("this node has stopped during the wait for room".into()))
                }
                granted = self.ask(request) => granted,
                () = self.sweep_until_empty() => Ok(0),
            };

            let jobs = match granted {
                Ok(0) => continue,
                Ok(jobs) => jobs,
                Err(error) => {
                    self.fail_all(&error);
                    continue;
                }
            };

            let released = self.release(jobs).await;
            let added = released.saturating_sub(self.with_line(|line| line.returned));
            if added > 0 {
                served_at = Instant::now();
                warn_at = warn_at.max(served_at + FIRST_WARNING);
            }

            // The leader does not know how many jobs fit into the founders' memory. So the line asks for twice as many as
            // have fitted, and sends few in vain.
            most = (2 * added).clamp(1, MAX_BUNDLE_COMMANDS).max(most / 2);
        }
    }

    /// Returns `None`, and removes the line, if that is empty.
    fn next_request(&self, most: usize, served_at: Instant) -> Option<RoomRequest> {
        let lines = &mut self.session.waiting.lock().lines.0;
        let line = lines.get(&self.key)?;
        let Some(size) = line.next_size() else {
            lines.remove(&self.key);
            return None;
        };

        Some(RoomRequest {
            name: self.key.name.clone(),
            is_topic: self.key.is_topic,
            jobs: line.parked.len().min(most),
            size,
            waited: millis(served_at.elapsed()),
        })
    }

    async fn ask(&self, request: RoomRequest) -> Result<usize, ClientError> {
        let request = Arc::new(Request::Room(request));
        let mut attempts = Attempts::since(Instant::now());
        match self.session.search.ask(&request, &mut attempts).await? {
            Answer::Room(jobs) => Ok(jobs),
            _ => Err(ClientError::NoQuorum("the leader's answer does not fit the request".into())),
        }
    }

    async fn sweep_until_empty(&self) {
        while self.with_line(|line| !line.parked.is_empty()) {
            sleep(SWEEP_PERIOD).await;
            self.with_line(Line::sweep);
        }
    }

    /// Sends up to so many commands again, waits for their answers, and returns their number.
    async fn release(&self, most: usize) -> usize {
        let answered = CancellationToken::new();
        let count = {
            // A later command of a list must find an earlier one either in the line or ahead of itself.
            let mut waiting = self.session.waiting.lock();
            let line = waiting.lines.0.entry(self.key.clone()).or_default();
            let released = line.release(most, answered.clone().drop_guard());

            let count = released.len();
            waiting.put_back(released.into_iter());
            self.session.start_sending(&mut waiting);
            count
        };

        answered.cancelled().await;
        count
    }

    fn warn(&self, waited: Duration) {
        let kind = if self.key.is_topic {
            "a subscriber of the topic"
        } else {
            "the queue"
        };
        warn!(
            name = %self.key.name, seconds = waited.as_secs(),
            "waits for room, because {kind} is full: `dchan top` says why"
        );
    }

    fn fail_all(&self, error: &ClientError) {
        self.with_line(|line| {
            while let Some((_, caller)) = line.take_next() {
                let error = if caller.is_skipped() {
                    ClientError::Skipped
                } else {
                    error.clone()
                };
                caller.answer(Err(error));
            }
        });
    }

    fn with_line<R>(&self, work: impl FnOnce(&mut Line) -> R) -> R {
        let mut waiting = self.session.waiting.lock();
        work(waiting.lines.0.entry(self.key.clone()).or_default())
    }
}
