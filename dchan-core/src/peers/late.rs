//! The worker's side of late job completions (rule `job-late-done`).
//!
//! A job is *late* if a local worker finishes it after its lane from the peer was given up. The peer may have sent the
//! job to another worker by then, so this node reports it, and the peer answers with a *verdict*: whether the
//! completion counts. It counts unless another worker has finished the job first.

use std::{collections::BTreeMap, time::Duration};

use rangemap::RangeSet;

use crate::{LaneId, wire::LateDone};

/// How long a peer that is silent and not in the membership view is kept for late jobs.
pub(crate) const LATE_JOBS_KEPT: Duration = Duration::from_hours(1);

/// The maximum number of jobs, per peer, that are remembered because a worker had them when their lane was given up. It
/// applies both on the sending node and on the worker's node.
pub(super) const MAX_LATE_JOBS: usize = 10_000;
/// The maximum number of jobs in one message.
pub(super) const MAX_JOBS_PER_MESSAGE: usize = 1000;

/// The late jobs from one peer, by lane and number. If there are too many, the jobs of the oldest lanes are forgotten
/// and do not count.
#[derive(Debug, Default)]
pub(super) struct LateOutcomes(BTreeMap<(LaneId, u64), Verdict>);

/// What the sending node has said about a late job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Pending,
    Counts,
    DoesNotCount,
}

impl LateOutcomes {
    /// Adds finished jobs of a lane, or the newest of them if there are too many. Returns the messages that report
    /// them.
    pub(super) fn add(&mut self, lane: LaneId, jobs: &RangeSet<u64>) -> Vec<LateDone> {
        let newest_first = jobs.iter().rev().flat_map(|run| run.clone().rev());
        let mut kept: Vec<u64> = newest_first.take(MAX_LATE_JOBS).collect();
        kept.reverse();

        for job in &kept {
            self.0.entry((lane, *job)).or_insert(Verdict::Pending);
        }
        while self.0.len() > MAX_LATE_JOBS {
            self.0.pop_first();
        }

        reports_of(lane, &kept)
    }

    /// The messages that report the jobs of a lane which have no verdict yet.
    pub(super) fn unanswered(&self, lane: LaneId) -> Vec<LateDone> {
        let mut pending = Vec::new();
        for (&(_, job), verdict) in self.0.range((lane, 0)..=(lane, u64::MAX)) {
            if *verdict == Verdict::Pending {
                pending.push(job);
            }
        }
        reports_of(lane, &pending)
    }

    /// The messages that report the jobs of all lanes which have no verdict yet.
    pub(super) fn all_unanswered(&self) -> Vec<LateDone> {
        self.lanes().into_iter().flat_map(|lane| self.unanswered(lane)).collect()
    }

    /// The lanes that have late jobs.
    pub(super) fn lanes(&self) -> Vec<LaneId> {
        let mut lanes: Vec<_> = self.0.keys().map(|(lane, _)| *lane).collect();
        lanes.dedup();
        lanes
    }

    /// Records the verdict on those of `jobs` that have none yet. Returns the jobs that are not late.
    pub(super) fn answer(&mut self, lane: LaneId, jobs: &[u64], counts: bool) -> Vec<u64> {
        let new_verdict = if counts { Verdict::Counts } else { Verdict::DoesNotCount };
        let mut not_late = Vec::new();
        for job in jobs {
            match self.0.get_mut(&(lane, *job)) {
                Some(verdict) if *verdict == Verdict::Pending => *verdict = new_verdict,
                Some(_) => {}
                None => not_late.push(*job),
            }
        }
        not_late
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the job was finished after its lane was given up, and not [removed](Self::take) since.
    pub(super) fn contains(&self, lane: LaneId, job: u64) -> bool {
        self.0.contains_key(&(lane, job))
    }

    /// Whether the job has a verdict, or was forgotten and can get none.
    pub(super) fn is_decided(&self, lane: LaneId, job: u64) -> bool {
        self.0.get(&(lane, job)) != Some(&Verdict::Pending)
    }

    /// Removes a job, so that it is not reported again. Returns whether it counts.
    pub(super) fn take(&mut self, lane: LaneId, job: u64) -> bool {
        self.0.remove(&(lane, job)) == Some(Verdict::Counts)
    }
}

/// The messages that report these jobs of a lane.
fn reports_of(lane: LaneId, jobs: &[u64]) -> Vec<LateDone> {
    jobs.chunks(MAX_JOBS_PER_MESSAGE)
        .map(|jobs| LateDone { lane, jobs: jobs.to_vec() })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LANE: LaneId = LaneId(17);

    #[test]
    fn the_oldest_lanes_are_forgotten() {
        let mut late = LateOutcomes::default();
        late.add(LANE, &[3..4, 8..10].into_iter().collect());
        let all = late.add(LaneId(18), &std::iter::once(0..u64::MAX).collect());
        assert_eq!(late.0.len(), MAX_LATE_JOBS);
        assert!(!late.contains(LANE, 3) && late.contains(LaneId(18), u64::MAX - 1));
        assert!(all.iter().all(|message| message.jobs.len() <= MAX_JOBS_PER_MESSAGE));
        assert_eq!(all.iter().map(|message| message.jobs.len()).sum::<usize>(), MAX_LATE_JOBS);
        assert!(late.is_decided(LANE, 3) && !late.take(LANE, 3), "it does not count");
    }

    #[test]
    fn the_first_answer_is_kept_until_it_is_taken() {
        let mut late = LateOutcomes::default();
        let reports = late.add(LANE, &[3..4, 8..10].into_iter().collect());
        assert_eq!(reports, late.unanswered(LANE));
        assert_eq!(late.answer(LANE, &[3, 5, 9], true), [5]);
        assert!(late.answer(LANE, &[3], false).is_empty());
        assert_eq!(late.unanswered(LANE), [LateDone { lane: LANE, jobs: vec![8] }]);
        assert!(late.take(LANE, 3) && !late.take(LANE, 3));
        assert_eq!(late.lanes(), [LANE]);
    }
}
