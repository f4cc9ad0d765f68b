//! The worker's side of late job completions (protocol rule 26).
//!
//! A job is *late* if a local worker finishes it after its lane from the peer was given up. The peer may have sent the
//! job to another worker by then, so this node reports it, and the peer answers with a *verdict*: whether the
//! completion counts. It counts unless another worker has finished the job first.
//!
//! `is_current` says that a connection led to the peer's present process, even if that connection has ended.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rangemap::RangeSet;
use tokio::time::{Instant, timeout_at};

use super::{Peer, PeerState};
use crate::{
    LaneId,
    id::ConnectionNumber,
    wire::{Control, Counted, LateDone},
};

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
pub(in crate::peers) struct LateOutcomes(BTreeMap<(LaneId, u64), Verdict>);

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
    fn add(&mut self, lane: LaneId, jobs: &RangeSet<u64>) -> Vec<LateDone> {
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
    fn unanswered(&self, lane: LaneId) -> Vec<LateDone> {
        let mut pending = Vec::new();
        for (&(_, job), verdict) in self.0.range((lane, 0)..=(lane, u64::MAX)) {
            if *verdict == Verdict::Pending {
                pending.push(job);
            }
        }
        reports_of(lane, &pending)
    }

    /// The messages that report the jobs of all lanes which have no verdict yet.
    fn all_unanswered(&self) -> Vec<LateDone> {
        self.lanes().into_iter().flat_map(|lane| self.unanswered(lane)).collect()
    }

    /// The lanes that have late jobs.
    fn lanes(&self) -> Vec<LaneId> {
        let mut lanes: Vec<_> = self.0.keys().map(|(lane, _)| *lane).collect();
        lanes.dedup();
        lanes
    }

    /// Records the verdict on those of `jobs` that have none yet. Returns the jobs that are not late.
    fn answer(&mut self, lane: LaneId, jobs: &[u64], counts: bool) -> Vec<u64> {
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

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the job was finished after its lane was given up, and not [removed](Self::take) since.
    pub(in crate::peers) fn contains(&self, lane: LaneId, job: u64) -> bool {
        self.0.contains_key(&(lane, job))
    }

    /// Whether the job has a verdict, or was forgotten and can get none.
    fn is_decided(&self, lane: LaneId, job: u64) -> bool {
        self.0.get(&(lane, job)) != Some(&Verdict::Pending)
    }

    /// Removes a job, so that it is not reported again. Returns whether it counts.
    fn take(&mut self, lane: LaneId, job: u64) -> bool {
        self.0.remove(&(lane, job)) == Some(Verdict::Counts)
    }
}

impl Peer {
    /// Whether the peer may still return to report a late job of one of its workers, or to receive such a report from
    /// this node.
    pub(super) fn awaits_late_jobs(&self, state: &PeerState) -> bool {
        let disconnected_at = state.link.disconnected_at();
        let is_recent = disconnected_at.is_some_and(|at| at.elapsed() < LATE_JOBS_KEPT);
        if !is_recent || state.detector.is_lost() {
            return false;
        }

        !state.lost_jobs.is_empty() || !self.incoming.lock().late.is_empty()
    }

    /// Detaches all incoming lanes from their connection, which is gone. If workers have jobs in them, another
    /// connection is wanted: the peer may have given this node up, and would not dial it.
    pub(super) fn detach_incoming(&self) {
        let mut incoming = self.incoming.lock();
        incoming.detach();
        let lanes = incoming.open_lanes();
        drop(incoming);

        let mut has_jobs = false;
        for (inbox, account) in lanes {
            has_jobs |= inbox.with(|core| {
                core.detach(account);
                core.must_report(account)
            });
        }

        self.incoming.lock().has_detached_jobs = has_jobs;
        if has_jobs {
            let until = Instant::now() + self.shared.config.times.lane;
            self.state.lock().wants.await_verdict(until);
        }
    }

    /// Gives up the lanes with jobs that the peer has not resumed within `times.lane` of reconnecting, because it has
    /// forgotten them. A worker that finishes such a job then learns that it does not count.
    pub(super) fn give_up_forgotten(&self, connection: ConnectionNumber) {
        if !self.incoming.lock().has_detached_jobs {
            return;
        }

        // Held so that no lane is attached to another connection meanwhile.
        let _transition = self.transition_lock.lock();
        let state = self.state.lock();
        let connected_for = state.link.connected_at().map(|at| at.elapsed());
        let is_overdue = connected_for.is_some_and(|time| time > self.shared.config.times.lane);
        if state.link.connection() != connection || !is_overdue {
            return;
        }
        drop(state);

        let mut incoming = self.incoming.lock();
        incoming.has_detached_jobs = false;
        let lanes = incoming.open_lanes();
        drop(incoming);

        for (inbox, account) in lanes {
            inbox.with(|core| core.give_up_detached_jobs(account));
        }
    }

    /// Keeps finished jobs of a lane, and reports them in this connection and in later ones until the peer has
    /// answered. Does nothing if the process that opened the lane is gone. `connection`: the last connection of the
    /// lane.
    pub(in crate::peers) fn keep_late(
        &self,
        connection: ConnectionNumber,
        lane: LaneId,
        jobs: &RangeSet<u64>,
    ) {
        let mut incoming = self.incoming.lock();
        if incoming.is_current(connection) {
            let reports = incoming.late.add(lane, jobs);
            // Sent under the lock, so that the peer's next process gets no message about these lanes.
            self.report_late(reports);
        }
    }

    /// Reports the late jobs of a lane again. Called when the lane was resumed, closed, or given up by the peer, which
    /// may have [ignored](Self::on_late_done) the reports until then.
    pub(in crate::peers) fn repeat_late(&self, connection: ConnectionNumber, lane: LaneId) {
        let incoming = self.incoming.lock();
        if incoming.is_current(connection) {
            self.report_late(incoming.late.unanswered(lane));
        }
    }

    /// Returns the messages about incoming lanes with which a connection begins. The late jobs precede the ends of
    /// their lanes, at which the peer would otherwise give them another attempt.
    pub(super) fn late_jobs_and_ends(&self) -> Vec<Control> {
        let incoming = self.incoming.lock();
        let mut controls = Vec::new();
        controls.extend(incoming.late.all_unanswered().into_iter().map(Control::LateDone));

        for closed in incoming.tombstones() {
            // A peer that still has the lane gives its verdicts only after the end, so it is asked again.
            let repeated = incoming.late.unanswered(closed.lane);
            controls.push(Control::Closed(closed));
            controls.extend(repeated.into_iter().map(Control::LateDone));
        }
        controls
    }

    /// Sends the reports in the current connection, if there is one.
    fn report_late(&self, reports: Vec<LateDone>) {
        if let Some(outbox) = self.outbox() {
            for report in reports {
                outbox.control(Control::LateDone(report));
            }
        }
    }

    /// Handles the peer's verdict on whether jobs that local workers have finished count.
    pub(super) fn on_counted(&self, connection: ConnectionNumber, counted: &Counted) {
        let mut incoming = self.incoming.lock();
        if !incoming.is_current(connection) {
            return;
        }
        let not_late = incoming.late.answer(counted.lane, &counted.jobs, counted.counts);
        let lane = incoming.open_lane(connection, counted.lane);
        drop(incoming);
        self.late_answered.on_change();

        // Jobs that are not late were in an ordinary report. If they do not count, other workers finished them first.
        if !counted.counts
            && let Some((inbox, account)) = lane
        {
            inbox.with(|core| core.on_done_elsewhere(account, &not_late));
        }
    }

    /// Waits for the peer's verdict on whether a late job counts, and dials the peer if necessary. After a timeout the
    /// job does not count, and is not reported again.
    pub(in crate::peers) async fn ask_if_counts(self: Arc<Self>, lane: LaneId, job: u64) -> bool {
        let is_decided = || self.incoming.lock().late.is_decided(lane, job);
        if !is_decided() {
            let deadline = self.begin_verdict_wait();
            self.dial_if_wanted();
            let answered = timeout_at(deadline, self.late_answered.wait_until(is_decided));
            let _in_time = self.shared.stopping.run_until_cancelled(answered).await;
        }

        self.incoming.lock().late.take(lane, job)
    }

    /// Makes a connection wanted for a verdict of the peer, and returns until when to wait for that verdict.
    fn begin_verdict_wait(&self) -> Instant {
        let mut state = self.state.lock();
        // The peer's process has ended, so no verdict will come.
        if state.detector.is_lost() {
            return Instant::now();
        }

        let until = Instant::now() + self.shared.config.times.lane;
        let connection = state.link.connection();
        // All waits during one outage share a deadline.
        let has_ended = connection != ConnectionNumber::NONE && !state.link.is_connected();
        if has_ended {
            return state.wants.await_verdict_after(connection, until);
        }
        state.wants.await_verdict(until);
        until
    }
}

/// The messages that report these jobs of a lane.
fn reports_of(lane: LaneId, jobs: &[u64]) -> Vec<LateDone> {
    jobs.chunks(MAX_JOBS_PER_MESSAGE)
        .map(|jobs| LateDone { lane, jobs: jobs.to_vec() })
        .collect()
}

#[cfg(test)]
#[path = "late_tests.rs"]
mod tests;
