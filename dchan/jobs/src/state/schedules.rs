//! The schedules of all queues, with their last ticks.

use std::collections::BTreeMap;

use dchan_core::JobId;
use serde::{Deserialize, Serialize};

use super::QueueNumber;
use crate::entry::{LastTick, Recurring};

/// The number of schedules that all queues together can have.
pub(crate) const MAX_SCHEDULES: usize = 4096;

/// The order of the fields is part of the format.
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
    /// The number of ticks since then, which were skipped.
    pub(crate) skipped: u64,
}
