//! Job acknowledgements (ack and nack), which a worker's node sends to the sending node.
//!
//! A *lane* carries the jobs from one sending node to one worker, and a job is known by its number in that lane. A lane
//! is *given up* if the sending node has abandoned it, for example after a long time without a connection. Its jobs may
//! then go to other workers, so a worker's outcome *counts* only if the sending node still accepts it as the job's
//! result.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{LaneId, base::retry::Failure};

/// The size in memory that is counted for a run of finished jobs, and for a nacked job without its reason.
const OUTCOME_BYTES: usize = 16;

/// The outcomes of jobs of one lane, by message number.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) lane: LaneId,
    /// The number of the report within its lane, from 1 on. Report 0 has no outcomes: it announces that the lane leads
    /// to a worker.
    pub(crate) number: u64,
    /// Jobs that are done, as runs: the first number and the count.
    pub(crate) done: Vec<(u64, u64)>,
    /// Jobs that this worker did not finish and will not process again.
    pub(crate) nacked: Vec<(u64, NackReason)>,
}

/// Why a worker did not finish a job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum NackReason {
    /// The worker had not started it.
    Returned,
    /// Processing failed. Another attempt may succeed.
    Failed(String),
    /// Processing failed permanently, so the job must not be retried.
    Refused(String),
    /// The message cannot be decoded.
    Undecodable,
    /// As `Failed`, with the time in milliseconds after which the next attempt may begin.
    Later(String, u64),
    /// The worker has postponed it by this time in milliseconds.
    Snoozed(u64),
    /// The worker has cut it short for the sake of another job.
    Interrupted,
    /// It has outlasted the shutdown of its worker.
    WorkerStopped,
}

/// Confirms that the sending node has received reports of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ReportAck {
    pub(crate) lane: LaneId,
    /// This report and all earlier ones are confirmed.
    pub(crate) number: u64,
    /// Whether the outcomes count. They do not if the sending node had given the lane up before: its jobs went to other
    /// workers.
    pub(crate) counted: bool,
}

/// Jobs that a worker has finished after their lane was given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LateDone {
    pub(crate) lane: LaneId,
    /// The numbers of the jobs in their lane.
    pub(crate) jobs: Vec<u64>,
}

/// Tells a worker whether its completion of certain jobs was counted. It answers [`LateDone`], and precedes the
/// acknowledgement of a [`Report`] with jobs that another worker had finished first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counted {
    pub(crate) lane: LaneId,
    /// The numbers of the jobs in their lane.
    pub(crate) jobs: Vec<u64>,
    /// Whether the completion of these jobs by this worker counts.
    pub(crate) counts: bool,
}

impl Report {
    /// The longest reason that is sent, in bytes.
    pub(crate) const MAX_REASON_BYTES: usize = 1000;

    /// One more than the highest job number in this report; 0 if it has no outcomes.
    pub(crate) fn end(&self) -> u64 {
        let done = self.done.iter().map(|(first, count)| first.saturating_add(*count));
        let nacked = self.nacked.iter().map(|(number, _)| number.saturating_add(1));
        done.chain(nacked).max().unwrap_or(0)
    }

    /// Whether the report lists the job `number` as done.
    pub(crate) fn lists_as_done(&self, number: u64) -> bool {
        self.done.iter().any(|&(first, count)| (first..first + count).contains(&number))
    }

    /// The size in memory of the outcomes.
    pub(crate) fn held(&self) -> usize {
        let reasons: usize = self.nacked.iter().map(|(_, why)| why.text_len()).sum();
        OUTCOME_BYTES * (self.done.len() + self.nacked.len()) + reasons
    }
}

impl NackReason {
    /// Returns the failure that the sending node decides by. `None` if the worker had not started the job.
    pub(crate) fn into_failure(self) -> Option<Failure> {
        let failure = match self {
            Self::Returned => return None,
            Self::Failed(reason) => Failure::Failed(reason, None),
            Self::Refused(reason) => Failure::Refused(reason),
            Self::Undecodable => Failure::Unreadable,
            Self::Later(reason, millis) => {
                Failure::Failed(reason, Some(Duration::from_millis(millis)))
            }
            Self::Snoozed(millis) => Failure::Snoozed(Duration::from_millis(millis)),
            Self::Interrupted => Failure::Interrupted,
            Self::WorkerStopped => Failure::WorkerStopped,
        };
        Some(failure)
    }

    /// Returns the failure that the worker counts and logs. `None` if the job has not begun, or is only postponed.
    pub(crate) fn failed_attempt(&self) -> Option<Failure> {
        match self {
            Self::Returned | Self::Undecodable | Self::Snoozed(_) => None,
            _ => self.clone().into_failure(),
        }
    }

    /// The length of the text that describes the failure, or 0 if there is none.
    fn text_len(&self) -> usize {
        match self {
            Self::Failed(text) | Self::Refused(text) | Self::Later(text, _) => text.len(),
            Self::Returned
            | Self::Undecodable
            | Self::Snoozed(_)
            | Self::Interrupted
            | Self::WorkerStopped => 0,
        }
    }
}
