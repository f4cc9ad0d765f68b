//! Checks and times the messages that an instance receives.

use std::sync::{Mutex, MutexGuard};

use anyhow::{Context, ensure};
use dchan_benches::{Msg, clock};
use serde::{Deserialize, Serialize};

use crate::plan::{Plan, Subject};

/// Returns a message that carries its times, by the clock that all processes share.
pub(crate) fn message(plan: Plan, id: u64, due: f64, published: f64) -> Msg {
    let mut body = vec![0; plan.bytes as usize];
    body[..8].copy_from_slice(&due.to_le_bytes());
    body[8..16].copy_from_slice(&published.to_le_bytes());
    Msg { id, body }
}

fn time_at(message: &Msg, offset: usize) -> anyhow::Result<f64> {
    let bytes = message.body.get(offset..).and_then(<[u8]>::first_chunk);
    Ok(f64::from_le_bytes(*bytes.context("a message is too short")?))
}

/// What all subscriptions of an instance have received.
pub(crate) struct Tally {
    plan: Plan,
    state: Mutex<State>,
}

struct State {
    has_arrived: Vec<bool>,
    outcome: Outcome,
}

impl Tally {
    pub(crate) fn new(plan: Plan) -> Self {
        let has_arrived = vec![false; plan.messages() as usize];
        Self { plan, state: Mutex::new(State { has_arrived, outcome: Outcome::default() }) }
    }

    /// Fails if the message is not for this subject, or has come before.
    pub(crate) fn on_message(&self, subject: Subject, message: &Msg) -> anyhow::Result<()> {
        let now = clock::now();
        let id = message.id;
        ensure!(id < self.plan.messages(), "{id} was not published");
        ensure!(self.plan.subject_of(id) == subject, "{id} came to the wrong subject, {subject:?}");

        let mut state = self.lock();
        let is_repeated = std::mem::replace(&mut state.has_arrived[id as usize], true);
        ensure!(!is_repeated, "{id} came twice");

        state.outcome.received += 1;
        if !self.plan.is_timed(id) {
            return Ok(());
        }

        if self.plan.new_room_of(id).is_some() {
            state.outcome.since_subscribe.record(now - time_at(message, 0)?);
        } else {
            state.outcome.since_due.record(now - time_at(message, 0)?);
            state.outcome.since_publish.record(now - time_at(message, 8)?);
        }
        Ok(())
    }

    pub(crate) fn on_gap(&self) {
        self.lock().outcome.gaps += 1;
    }

    pub(crate) fn received(&self) -> u64 {
        self.lock().outcome.received
    }

    pub(crate) fn outcome(&self) -> Outcome {
        self.lock().outcome.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics under this lock")
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) received: u64,
    pub(crate) gaps: u64,
    /// The times from when each scheduled message was due until its subscription had it.
    pub(crate) since_due: Histogram,
    /// The same from when it was published.
    pub(crate) since_publish: Histogram,
    /// The times from the beginning of a subscription until it had its first message.
    pub(crate) since_subscribe: Histogram,
}

impl Outcome {
    pub(crate) fn add(&mut self, other: &Self) {
        self.received += other.received;
        self.gaps += other.gaps;
        self.since_due.add(&other.since_due);
        self.since_publish.add(&other.since_publish);
        self.since_subscribe.add(&other.since_subscribe);
    }
}

/// Counts times in buckets that are 0.2 % wide.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Histogram(Vec<u64>);

impl Histogram {
    /// The number of buckets for each factor of e.
    const RESOLUTION: f64 = 500.0;

    fn record(&mut self, secs: f64) {
        let micros = (secs * 1e6).max(1.0);
        self.count((micros.ln() * Self::RESOLUTION).round() as usize, 1);
    }

    fn add(&mut self, other: &Self) {
        for (bucket, count) in other.0.iter().enumerate() {
            self.count(bucket, *count);
        }
    }

    fn count(&mut self, bucket: usize, count: u64) {
        if self.0.len() <= bucket {
            self.0.resize(bucket + 1, 0);
        }
        self.0[bucket] += count;
    }

    /// The microseconds that this share of the times does not exceed. `None` if there are no times.
    pub(crate) fn percentile(&self, share: f64) -> Option<f64> {
        let rank = (self.0.iter().sum::<u64>() as f64 * share).ceil() as u64;
        let mut counted = 0;
        for (bucket, count) in self.0.iter().enumerate() {
            counted += count;
            if counted >= rank {
                return Some((bucket as f64 / Self::RESOLUTION).exp());
            }
        }
        None
    }
}
