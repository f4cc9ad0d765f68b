//! Applies the steps of topics: subscriptions, and the publish of an event, which adds one job to each subscribed queue.

use dchan_core::{JobId, Namespace};

use super::{
    End, MAX_SUBSCRIPTIONS, QueueNumber, State, Subscription, Usage,
    apply::{Addition, Applier},
    usage,
};
use crate::entry::{Event, NewJob, Obstacle, Outcome, Role, Subscribers, Supplement};

/// Counts the events of one topic.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Publishes {
    pub(crate) all: u64,
    /// Those that had no subscriber.
    pub(crate) unrouted: u64,
}

/// Whether a subscribed queue can take the job of an event.
enum Intake {
    Open,
    /// The queue has the job, or has had it.
    Known,
    Blocked(Obstacle),
}

/// Adds a subscription, or changes whether it may miss events.
pub(super) fn subscribe(
    applier: &mut Applier<'_>,
    name: Namespace,
    pattern: &str,
    may_miss: bool,
) -> Outcome {
    let state = &*applier.state;
    let present = state.number_of(&name).and_then(|queue| state.subscriptions.get(queue, pattern));
    if present.is_none() && state.subscriptions.len() >= MAX_SUBSCRIPTIONS {
        return Outcome::TooManySubscriptions;
    }
    let missed = present.map_or(0, |subscription| subscription.missed);

    let Some(queue) = applier.open(name) else {
        return Outcome::TooManyQueues;
    };
    insert(applier.state, pattern, Subscription { queue, may_miss, missed });
    Outcome::OK
}

/// Stores a subscription, and counts its memory.
pub(super) fn insert(state: &mut State, pattern: &str, subscription: Subscription) {
    let is_new = state.subscriptions.insert(pattern, subscription);
    if is_new {
        let memory = Usage::memory(usage::of_subscription(pattern));
        state.jobs.usages.add(subscription.queue, memory);
    }
}

/// Removes a subscription, and returns whether it was there.
pub(super) fn unsubscribe(state: &mut State, queue: QueueNumber, pattern: &str) -> bool {
    let is_found = state.subscriptions.remove(queue, pattern);
    if is_found {
        state
            .jobs
            .usages
            .subtract(queue, Usage::memory(usage::of_subscription(pattern)));
    }
    is_found
}

pub(super) fn unsubscribe_all(state: &mut State, queue: QueueNumber) {
    let patterns: Vec<String> =
        state.subscriptions.of(queue).map(|(pattern, _)| pattern.into()).collect();
    for pattern in patterns {
        unsubscribe(state, queue, &pattern);
    }
}

/// Adds the job of an event to all subscribers that need it, or to none. The jobs share the entry's payload.
pub(super) fn publish(
    applier: &mut Applier<'_>,
    topic: Namespace,
    event: &Event,
    supplement: Supplement,
    subscribers: &Subscribers,
    payload: u32,
) -> Outcome {
    // All queues are checked before any of them gets a job.
    let mut taking = Vec::new();
    let mut missing = Vec::new();
    let mut known = 0;
    for (&queue, subscriber) in subscribers {
        if applier.state.queue(queue).is_none() {
            return Outcome::NoQueue;
        }

        applier.sweep_ahead(queue, event.id, None);
        match intake(applier.state, queue, event.id, subscriber.has_room) {
            Intake::Open => taking.push((queue, subscriber.lend)),
            Intake::Known => known += 1,
            Intake::Blocked(_) if subscriber.may_miss => missing.push(queue),
            Intake::Blocked(obstacle) => return Outcome::Blocked { queue, obstacle },
        }
    }

    for &(queue, lend) in &taking {
        let job = NewJob::from(event);
        let role = Some(Role::Event(topic.clone()));
        let plain = Addition::new(job, event.options.clone(), payload);
        let addition = Addition { role, supplement, ..plain };

        // Only a missing payload makes this fail, and that shows at the first queue.
        let Some(number) = applier.add_job(queue, addition) else {
            return Outcome::PartsMissing;
        };
        if lend {
            applier.lend(number, false);
        }
    }

    // If a queue knows the id, this is a repeat, and the event was counted before.
    let is_repeat = known > 0;
    for &queue in &missing {
        count_miss(applier.state, queue, &topic, event.id, is_repeat);
    }
    if !is_repeat {
        let publishes = applier.applied.publishes.entry(topic).or_default();
        publishes.all += 1;
        publishes.unrouted += u64::from(subscribers.is_empty());
    }
    Outcome::Published { added: taking.len() as u32, known, missed: missing.len() as u32 }
}

/// Counts an event that a queue misses, unless it is known to have missed that one before (rule `topic-misses`).
///
/// A repeat can be the first miss, if the queue has subscribed since. So the queue keeps each miss like the outcome of a job.
fn count_miss(
    state: &mut State,
    queue: QueueNumber,
    topic: &Namespace,
    event: JobId,
    is_repeat: bool,
) {
    // The event's own id must stay unknown, as the queue has never had that job.
    let miss = event.child("dchan.missed");
    if is_repeat && state.outcomes.get(queue, miss, state.now).is_some() {
        return;
    }

    let keep = state.queue(queue).map_or(0, |queue| queue.settings.keep_outcomes());
    let until = state.now.saturating_add(keep);
    state.outcomes.insert((queue, miss.0.to_le_bytes()), End::Cancelled, until);
    state.subscriptions.count_miss(queue, topic.as_str());
}

/// Decides on the job with this id. `has_room` says whether the founders' memory and disks let the queue grow.
fn intake(state: &State, queue: QueueNumber, id: JobId, has_room: bool) -> Intake {
    if state.is_restoring(queue) {
        return Intake::Blocked(Obstacle::Restore);
    }

    // A duplicate needs no room. A cancelled job is none unless its id will be remembered, but it has that id until its
    // worker has stopped it.
    match state.jobs.by_id(queue, id) {
        Some(_) if state.jobs.is_id_held_by_cancelled(queue, id) => {
            Intake::Blocked(Obstacle::CancelledJob)
        }
        Some(_) => Intake::Known,
        None if state.is_remembered(queue, id) => Intake::Known,
        None if state.has_reached_bound(queue) => Intake::Blocked(Obstacle::Bound),
        None if !has_room => Intake::Blocked(Obstacle::Founders),
        None => Intake::Open,
    }
}
