//! Shares the room in full queues among the nodes whose producers wait for it (long polling, rule `queue-room`).
//!
//! The node that has waited longest gets a *grant*: the number of jobs that it may push. That room is *promised* until it is
//! used, or for a moment. A grant is only advice, because applying a push enforces the bound, and a plain push can take the
//! room first. But a producer that can wait does not: its first attempt *yields* to those that wait already.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dchan_core::Namespace;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{Leader, admission::Admission};
use crate::{
    entry::{NewJob, Role},
    protocol::{Action, Answer, Attempt, Command, DELETED, RoomRequest},
    state::{QueueNumber, State},
};

/// How long a request is held. A client looks for another leader if an answer takes much longer.
const MAX_HOLD: Duration = Duration::from_millis(400);
/// The service admits 64 calls at a time. Those beyond this number are held only for [`CHECK_PERIOD`], so that all get in.
const MAX_HELD: usize = 60;
/// How often the room is looked at without a commit, because promises expire and disks are freed.
const CHECK_PERIOD: Duration = Duration::from_millis(25);
/// How long room is promised for small jobs. A grant that nobody uses delays the next one by this time.
const PROMISE_TIME: Duration = Duration::from_millis(50);
/// A promise also covers the upload of a large job, at so many bytes per millisecond and for at most this long.
const UPLOAD_RATE: u64 = 5000;
const MAX_UPLOAD_TIME: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Room {
    /// The one that has waited longest comes first.
    waiters: Vec<Waiter>,
    /// The queues for which they wait.
    awaited: BTreeSet<QueueNumber>,
    promises: BTreeMap<QueueNumber, Promise>,
}

struct Waiter {
    request: RoomRequest,
    arrived: Instant,
    grant: oneshot::Sender<usize>,
}

struct Promise {
    jobs: u64,
    until: Instant,
    /// Some of the room is for pushes, and not for events.
    has_pushes: bool,
}

/// Holds a request until there is room for it, or for a moment. Returns `None` unless a majority follows this leader.
pub(super) async fn answer(leader: &Leader, request: RoomRequest) -> Option<Answer> {
    if !leader.term.has_majority() {
        return None;
    }

    if !request.is_topic && leader.raft.read(|state| state.number_of(&request.name)).is_none() {
        return Some(Answer::Refused(DELETED.into()));
    }

    let (grant, granted) = oneshot::channel();
    let hold = leader.with(|agenda, state| {
        // Of the subscribers of a topic, the overview blames those that are at their bounds, if there are any.
        let mut queues = queues_of(state, &request.name, request.is_topic);
        if queues.iter().any(|queue| state.is_at_bound(*queue)) {
            queues.retain(|queue| state.is_at_bound(*queue));
        }
        for queue in queues {
            agenda.queues.entry(queue).or_default().awaited_at = Some(Instant::now());
        }
        agenda.room.add(Waiter { request, arrived: Instant::now(), grant })
    });
    leader.has_room_news.notify_one();

    match timeout(hold, granted).await {
        Ok(Ok(jobs)) => Some(Answer::Room(jobs)),
        Ok(Err(_)) => None,
        Err(_) => Some(Answer::Room(0)),
    }
}

/// Grants room whenever there may be some, until the future is dropped.
pub(super) async fn run(leader: &Leader) {
    loop {
        let resources = leader.resources();
        let full = leader.term.lack_of_room();
        let is_in_use = leader.with(|agenda, state| {
            agenda.room.grant(state, &Admission::new(state, &resources, full.as_deref()));
            agenda.room.is_in_use()
        });

        if is_in_use {
            let _is_due = timeout(CHECK_PERIOD, leader.has_room_news.notified()).await;
        } else {
            leader.has_room_news.notified().await;
        }
    }
}

impl Room {
    pub(super) fn is_in_use(&self) -> bool {
        !self.waiters.is_empty() || !self.promises.is_empty()
    }

    pub(super) fn is_awaited(&self, queue: QueueNumber) -> bool {
        self.awaited.contains(&queue)
    }

    /// Returns whether pushes wait for room in a queue, or are on their way to it.
    pub(super) fn expects_pushes(&self, name: &Namespace, queue: QueueNumber) -> bool {
        let is_promised = self.promises.get(&queue).is_some_and(|promise| promise.has_pushes);
        let mut requests = self.waiters.iter().map(|waiter| &waiter.request);
        is_promised || requests.any(|request| !request.is_topic && request.name == *name)
    }

    /// Notes that an entry has added so many jobs to a queue.
    pub(super) fn on_pushed(&mut self, queue: QueueNumber, jobs: u64) {
        if let Some(promise) = self.promises.get_mut(&queue) {
            promise.jobs = promise.jobs.saturating_sub(jobs);
        }
    }

    /// Returns whether a command is a first attempt that would take the room of those that wait.
    pub(super) fn must_yield(
        &self,
        state: &State,
        admission: &Admission<'_>,
        command: &Command,
    ) -> bool {
        if command.attempt != Some(Attempt::First) || !self.is_in_use() {
            return false;
        }

        // A duplicate and a replacement need no room, and no bound refuses a follow-up.
        let job = match &command.action {
            Action::Push { extras: Some(extras), .. }
                if matches!(extras.role, Some(Role::FollowUp(_))) =>
            {
                return false;
            }
            Action::Push { job, .. } => job,
            Action::Publish { event, .. } => &NewJob::from(event),
            _ => return false,
        };

        let is_topic = matches!(command.action, Action::Publish { .. });
        queues_of(state, &command.queue, is_topic).into_iter().any(|queue| {
            let is_contended = self.is_awaited(queue) || self.promised(queue) > 0;
            is_contended && !admission.has_id_or_key(queue, job)
        })
    }

    /// Adds a waiter in its place, and returns how long to hold its request.
    fn add(&mut self, waiter: Waiter) -> Duration {
        let waited = waiter.waited();
        let place = self.waiters.partition_point(|other| other.waited() >= waited);
        self.waiters.insert(place, waiter);

        if self.waiters.len() > MAX_HELD {
            CHECK_PERIOD
        } else {
            MAX_HOLD
        }
    }

    fn grant(&mut self, state: &State, admission: &Admission<'_>) {
        let now = Instant::now();
        self.promises.retain(|_, promise| promise.jobs > 0 && promise.until > now);
        self.awaited.clear();

        for waiter in std::mem::take(&mut self.waiters) {
            if waiter.grant.is_closed() {
                continue;
            }

            let request = &waiter.request;
            let queues = queues_of(state, &request.name, request.is_topic);
            let room = queues.iter().filter_map(|queue| self.free_places(state, *queue)).min();
            let jobs = room.unwrap_or(u64::MAX).min(request.jobs as u64);

            if jobs > 0 && founders_have_room(state, admission, request) {
                self.promise(state, &queues, jobs, request);
                let _has_stopped_waiting = waiter.grant.send(jobs as usize);
            } else {
                self.awaited.extend(queues);
                self.waiters.push(waiter);
            }
        }
    }

    /// Returns the room that the bound of a queue leaves for the next waiter, or `None` if it has no bound.
    fn free_places(&self, state: &State, queue: QueueNumber) -> Option<u64> {
        let room = state.room_within_bound(queue)?;

        // An event needs room in all its queues at once, so an earlier waiter keeps one place, unless that is the only one.
        let kept = u64::from(self.is_awaited(queue) && state.bound(queue) > Some(1));
        Some(room.saturating_sub(self.promised(queue)).saturating_sub(kept))
    }

    fn promised(&self, queue: QueueNumber) -> u64 {
        self.promises.get(&queue).map_or(0, |promise| promise.jobs)
    }

    fn promise(&mut self, state: &State, queues: &[QueueNumber], jobs: u64, request: &RoomRequest) {
        let upload_time = Duration::from_millis(request.size / UPLOAD_RATE).min(MAX_UPLOAD_TIME);
        let until = Instant::now() + PROMISE_TIME + upload_time;

        for &queue in queues {
            if state.bound(queue).is_some() {
                let promise = self.promises.entry(queue).or_insert(Promise {
                    jobs: 0,
                    until,
                    has_pushes: false,
                });
                promise.jobs = promise.jobs.saturating_add(jobs);
                promise.until = promise.until.max(until);
                promise.has_pushes |= !request.is_topic;
            }
        }
    }
}

impl Waiter {
    fn waited(&self) -> Duration {
        Duration::from_millis(self.request.waited).saturating_add(self.arrived.elapsed())
    }
}

/// Returns the queues that must have room for a push to a queue, or for a publish to a topic.
fn queues_of(state: &State, name: &Namespace, is_topic: bool) -> Vec<QueueNumber> {
    if !is_topic {
        return Vec::from_iter(state.number_of(name));
    }

    let subscribers = state.subscriptions().subscribers(name.as_str()).into_iter();
    subscribers.filter(|(_, may_miss)| !may_miss).map(|(queue, _)| queue).collect()
}

fn founders_have_room(state: &State, admission: &Admission<'_>, request: &RoomRequest) -> bool {
    if !request.is_topic {
        return admission.admits_job(state.number_of(&request.name), request.size);
    }

    let subscribers = state.subscriptions().subscribers(request.name.as_str());
    subscribers
        .iter()
        .all(|(queue, may_miss)| *may_miss || admission.admits_event(*queue, subscribers.len()))
}
