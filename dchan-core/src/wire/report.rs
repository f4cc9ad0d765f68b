//! Job acknowledgements (ack and nack), which a worker's node sends to the sending node.

use serde::{Deserialize, Serialize};

use crate::LaneId;

/// The outcomes of jobs of one lane, by message number. It is sent only to peers that have announced
/// [`Features::WORK`](super::Features::WORK).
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
    /// As `Failed`, with the time in milliseconds after which the next attempt may begin. Sent only to peers that have
    /// announced [`Features::DELAYS`](super::Features::DELAYS).
    Later(String, u64),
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

/// Jobs that a worker has finished after their lane was given up. Sent only to peers that have announced
/// [`Features::LATE_OUTCOMES`](super::Features::LATE_OUTCOMES).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LateDone {
    pub(crate) lane: LaneId,
    /// The numbers of the jobs in their lane.
    pub(crate) jobs: Vec<u64>,
}

/// Tells a worker whether its completion of certain jobs was counted. It answers [`LateDone`], and precedes the
/// acknowledgement of a [`Report`] with jobs that another worker had finished first. It is sent only to peers that have
/// announced [`Features::LATE_OUTCOMES`](super::Features::LATE_OUTCOMES).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counted {
    pub(crate) lane: LaneId,
    pub(crate) jobs: Vec<u64>,
    pub(crate) counts: bool,
}

impl Report {
    /// The longest reason that is sent, in bytes.
    pub(crate) const MAX_REASON_BYTES: usize = 1000;

    /// Downgrades the report for a peer that has announced `features`. An older peer retries delayed jobs at once.
    pub(crate) fn for_peer(mut self, features: super::Features) -> Self {
        if !features.has(super::Features::DELAYS) {
            for (_, why) in &mut self.nacked {
                if let NackReason::Later(reason, _) = why {
                    *why = NackReason::Failed(std::mem::take(reason));
                }
            }
        }
        self
    }

    /// One more than the highest job number in this report; 0 if it has no outcomes.
    pub(crate) fn end(&self) -> u64 {
        let done = self.done.iter().map(|(first, count)| first.saturating_add(*count));
        let nacked = self.nacked.iter().map(|(number, _)| number.saturating_add(1));
        done.chain(nacked).max().unwrap_or(0)
    }

    /// The size in memory of the outcomes.
    pub(crate) fn held(&self) -> usize {
        let reason = |nacked: &NackReason| match nacked {
            NackReason::Failed(reason)
            | NackReason::Refused(reason)
            | NackReason::Later(reason, _) => reason.len(),
            NackReason::Returned | NackReason::Undecodable => 0,
        };
        let nacked: usize = self.nacked.iter().map(|(_, why)| 16 + reason(why)).sum();
        nacked + 16 * self.done.len()
    }
}
