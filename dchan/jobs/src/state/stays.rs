//! How a job has become delayed or failed, from format 4 on.
//!
//! This has a table of its own, so that waiting jobs and those that are delayed since their push take no memory for it.

use serde::{Deserialize, Serialize};

use super::Phase;
use crate::entry::{Background, Millis};

/// The stay of a job in its present phase. It is removed when the job leaves that phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stay {
    Delayed {
        since: Millis,
        /// It waits for a retry, and has not been snoozed.
        is_retrying: bool,
    },
    Failed {
        /// When it has failed, in seconds since 1970. A backup of version 1 or 2 does not tell exactly.
        at: Option<u32>,
        /// How many seconds it had been failed at its [`time`](super::Job::time). An import or a restore can bring a failure
        /// that precedes the clock of the Raft group.
        earlier: u32,
    },
}

impl Stay {
    /// Returns the stay of a job that fails now. `wall` is in seconds since 1970.
    pub(super) fn failed(wall: u32) -> Self {
        Self::Failed { at: Some(wall), earlier: 0 }
    }

    /// Returns the stay of a job that comes from another queue in this phase, if its background tells of one.
    pub(super) fn of_arrival(
        phase: Phase,
        background: Background,
        now: Millis,
        earlier: u32,
    ) -> Option<Self> {
        match phase {
            Phase::Delayed => {
                Some(Self::Delayed { since: now, is_retrying: background.is_retrying? })
            }
            Phase::Failed if background.failed_at.is_some() || earlier > 0 => {
                Some(Self::Failed { at: background.failed_at, earlier })
            }
            _ => None,
        }
    }

    /// Returns for how long the job had been failed at its [`time`](super::Job::time).
    pub(super) fn failed_earlier(self) -> Millis {
        match self {
            Self::Failed { earlier, .. } => Millis::from(earlier) * 1000,
            Self::Delayed { .. } => 0,
        }
    }
}
