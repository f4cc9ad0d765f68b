//! The schedules of all queues, with their last ticks.

use std::collections::BTreeMap;

use dchan_core::JobId;
use serde::{Deserialize, Serialize};

use super::QueueNumber;
use crate::{
    entry::{LastTick, Millis, Recurring},
    options::timing::Rule,
};

/// The number of schedules that all queues together can have.
pub(crate) const MAX_SCHEDULES: usize = 4096;

/// Identifies a schedule. The order of the fields is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ScheduleKey {
    pub(crate) queue: QueueNumber,
    pub(crate) name: Box<str>,
}

pub(crate) type Schedules = BTreeMap<ScheduleKey, Schedule>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Schedule {
    pub(crate) recurring: Box<Recurring>,
    pub(crate) last: LastTick,
    /// The job of the last tick that has added one.
    pub(crate) job: Option<JobId>,
    /// The number of ticks that were skipped since that job was added.
    pub(crate) skipped: u64,
    // Format 1 lacks the following fields, so a checkpoint has them apart, among the additions of format 2.
    #[serde(skip)]
    pub(super) is_paused: bool,
    /// How much of the interval had passed at `last`. After a restore, the interval can have begun before the clock of
    /// the Raft group, which `last` alone could not express.
    #[serde(skip)]
    pub(crate) elapsed: Millis,
}

impl Schedule {
    pub(super) fn new(recurring: Box<Recurring>, now: Millis) -> Self {
        let last = LastTick { time: now, wall: None };
        Self { recurring, last, job: None, skipped: 0, is_paused: false, elapsed: 0 }
    }

    /// Passes over all ticks until now. An interval keeps its rhythm.
    pub(super) fn skip_missed(&mut self, now: Millis) {
        let passed = now.saturating_sub(self.last.time).saturating_add(self.elapsed);
        self.elapsed = match self.recurring.timing.0 {
            Rule::Every(interval) => passed % interval.max(1),
            Rule::Cron { .. } => 0,
        };
        self.last = LastTick { time: now, wall: None };
    }
}
