//! The worker's side of late job completions: jobs that a local worker finished after their lane from the peer was
//! abandoned (protocol rule 26).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rangemap::RangeSet;
use tokio::time::{Instant, timeout_at};

use super::{Peer, PeerState};
use crate::{
    LaneId,
    lane::Epoch,
    peers::in_lanes::InEntry,
    wire::{Control, Counted, Features, LateDone},
};

/// How long a peer that is silent and not in the membership view is kept for late jobs.
pub(crate) const LATE_JOBS_KEPT: Duration = Duration::from_secs(3600);

/// The maximum number of jobs, per peer, that are remembered as abandoned while a worker had them. It applies both on
/// the sending node and on the worker's node.
pub(super) const MAX_LATE_JOBS: usize = 10_000;
/// The maximum number of jobs in one message.
pub(super) const MAX_JOBS_PER_MESSAGE: usize = 1000;

/// The jobs that were finished here after their lane was abandoned, by lane and number, each with the sending node's
/// verdict on whether it counts (protocol rule 26). If there are too many, the jobs of the oldest lanes are forgotten
/// and do not count.
#[derive(Debug, Default)]
pub(in crate::peers) struct LateOutcomes(BTreeMap<(LaneId, u64), Option<bool>>);

impl LateOutcomes {
    /// Adds finished jobs of a lane: the last ones, if there are too many. Returns the messages that report them.
    pub(in crate::peers) fn add(&mut self, lane: LaneId, jobs: &RangeSet<u64>) -> Vec<LateDone> {
        let newest = jobs.iter().rev().flat_map(|run| run.clone().rev()).take(MAX_LATE_JOBS);
        let mut jobs: Vec<u64> = newest.collect();
        jobs.reverse();
        for job in &jobs {
            self.0.entry((lane, *job)).or_default();
        }
        while self.0.len() > MAX_LATE_JOBS {
            self.0.pop_first();
        }
        messages(lane, &jobs).collect()
    }

    /// The messages that report the jobs of a lane for which there is no answer.
    pub(in crate::peers) fn unanswered(&self, lane: LaneId) -> Vec<LateDone> {
        let jobs = self.0.range((lane, 0)..=(lane, u64::MAX));
        let open = jobs.filter(|(_, answer)| answer.is_none()).map(|((_, job), _)| *job);
        messages(lane, &open.collect::<Vec<_>>()).collect()
    }

    /// The lanes with such jobs.
    pub(in crate::peers) fn lanes(&self) -> Vec<LaneId> {
        let mut lanes: Vec<_> = self.0.keys().map(|(lane, _)| *lane).collect();
        lanes.dedup();
        lanes
    }

    /// Records the verdict on jobs that have none yet. Returns the jobs that are not late.
    pub(in crate::peers) fn answer(
        &mut self,
        lane: LaneId,
        jobs: &[u64],
        counts: bool,
    ) -> Vec<u64> {
        let mut others = Vec::new();
        for job in jobs {
            match self.0.get_mut(&(lane, *job)) {
                Some(answer) => *answer = answer.or(Some(counts)),
                None => others.push(*job),
            }
        }
        others
    }

    /// Whether there are no such jobs.
    pub(in crate::peers) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the job was finished after its lane was given up, and not [removed](Self::take) since.
    pub(in crate::peers) fn contains(&self, lane: LaneId, job: u64) -> bool {
        self.0.contains_key(&(lane, job))
    }

    /// Whether there is an answer for the job, or none can come any more.
    pub(in crate::peers) fn is_decided(&self, lane: LaneId, job: u64) -> bool {
        self.0.get(&(lane, job)).is_none_or(|answer| answer.is_some())
    }

    /// Removes a job, so that it is not reported again. Returns whether it counts.
    pub(in crate::peers) fn take(&mut self, lane: LaneId, job: u64) -> bool {
        self.0.remove(&(lane, job)).flatten().unwrap_or(false)
    }

    /// Forgets all jobs, as the sending node cannot count them.
    pub(in crate::peers) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Peer {
    /// Whether the peer may still return to report a late job of one of its workers, or to receive such a report from
    /// this node.
    pub(super) fn awaits_late_jobs(&self, state: &PeerState) -> bool {
        let is_recent = state.disconnected_at.is_some_and(|at| at.elapsed() < LATE_JOBS_KEPT);
        let has_jobs = || !state.lost_jobs.is_empty() || !self.incoming.lock().late.is_empty();
        is_recent && !state.is_lost() && has_jobs()
    }

    /// Detaches all lanes from their connection, which is gone. If workers have jobs in them, another connection is wanted:
    /// the peer may have given this node up, and not dial it.
    pub(super) fn detach_incoming(&self) {
        let live = {
            let mut incoming = self.incoming.lock();
            incoming.detach();
            incoming.live()
        };
        let mut has_jobs = false;
        for (inbox, slot) in live {
            has_jobs |= inbox.with(|core| {
                core.detach(slot);
                core.must_report(slot)
            });
        }
        self.incoming.lock().has_detached_jobs = has_jobs;
        if has_jobs {
            self.want_answer();
        }
    }

    /// Abandons lanes with jobs that the peer has not resumed within `times.lane` of reconnecting, because it has
    /// forgotten them. A worker that finishes such a job then learns that it does not count.
    pub(super) fn give_up_forgotten(&self, epoch: Epoch) {
        if !self.incoming.lock().has_detached_jobs {
            return;
        }
        // No lane is attached to another connection meanwhile.
        let _transition = self.transition_lock.lock();
        let state = self.state.lock();
        let is_back = state
            .connected_at
            .is_some_and(|at| at.elapsed() > self.shared.config.times.lane);
        if state.epoch != epoch || !is_back {
            return;
        }
        drop(state);
        let mut incoming = self.incoming.lock();
        incoming.has_detached_jobs = false;
        let live = incoming.live();
        drop(incoming);
        for (inbox, slot) in live {
            inbox.with(|core| core.give_up_detached_jobs(slot));
        }
    }

    /// Keeps finished jobs of a lane, and reports them in this connection and in later ones until the peer has
    /// answered. Does nothing if the process that opened the lane is gone, or does not understand such reports.
    /// `epoch`: the last connection of the lane.
    pub(in crate::peers) fn keep_late(&self, epoch: Epoch, lane: LaneId, jobs: &RangeSet<u64>) {
        let features = self.outbox().and_then(|outbox| outbox.heard_features());
        let mut incoming = self.incoming.lock();
        let can_count = features.is_none_or(|features| features.has(Features::LATE_OUTCOMES));
        if can_count && incoming.is_current(epoch) {
            let reports = incoming.late.add(lane, jobs);
            // Sent under the lock, so that the peer's next process gets no message about these lanes.
            self.report_late(reports);
        }
    }

    /// Reports the late jobs of a lane again, as the peer may have ignored that before: the lane was just resumed,
    /// closed, or given up by the peer.
    pub(in crate::peers) fn repeat_late(&self, epoch: Epoch, lane: LaneId) {
        let incoming = self.incoming.lock();
        if incoming.is_current(epoch) {
            self.report_late(incoming.late.unanswered(lane));
        }
    }

    /// Reports all late jobs in the connection `epoch`, in which the peer has just announced its features. If these
    /// lack that message, none of the jobs counts.
    pub(in crate::peers) fn repeat_all_late(&self, epoch: Epoch) {
        let mut incoming = self.incoming.lock();
        if !incoming.is_current(epoch) {
            return;
        }
        if self.features_in(epoch).has(Features::LATE_OUTCOMES) {
            let lanes = incoming.late.lanes();
            lanes
                .into_iter()
                .for_each(|lane| self.report_late(incoming.late.unanswered(lane)));
        } else {
            incoming.late.clear();
        }
        drop(incoming);
        self.late_answered.on_change();
    }

    /// Sends the reports if the peer has announced that it understands them.
    fn report_late(&self, reports: Vec<LateDone>) {
        let outbox = self.outbox();
        if let Some(outbox) = outbox.filter(|outbox| outbox.features().has(Features::LATE_OUTCOMES))
        {
            reports.into_iter().for_each(|report| outbox.control(Control::LateDone(report)));
        }
    }

    /// Handles the peer's verdict on whether jobs that local workers finished count. If the lane was not abandoned, the
    /// message means that other workers finished them first.
    pub(super) fn on_counted(&self, epoch: Epoch, Counted { lane, jobs, counts }: &Counted) {
        let mut incoming = self.incoming.lock();
        if !incoming.is_current(epoch) {
            return;
        }
        let others = incoming.late.answer(*lane, jobs, *counts);
        let entry = incoming.get(epoch, *lane).cloned();
        drop(incoming);
        self.late_answered.on_change();
        if let Some(InEntry::Live(inbox, slot)) = entry.filter(|_| !counts) {
            inbox.with(|core| core.on_done_elsewhere(slot, &others));
        }
    }

    /// Waits for the peer's verdict on whether a late job counts, and dials the peer if necessary. After a timeout the
    /// job does not count, and is not reported again.
    pub(in crate::peers) async fn late_counts(self: Arc<Self>, lane: LaneId, job: u64) -> bool {
        let is_decided = || self.incoming.lock().late.is_decided(lane, job);
        if !is_decided() {
            let deadline = self.answer_deadline();
            self.dial_if_wanted();
            let answered = timeout_at(deadline, self.late_answered.wait_until(is_decided));
            let _in_time = self.shared.stopping.run_until_cancelled(answered).await;
        }
        self.incoming.lock().late.take(lane, job)
    }

    /// Lets this node dial the peer for `times.lane`, to report the outcomes of jobs.
    pub(in crate::peers) fn want_answer(&self) {
        let until = Instant::now() + self.shared.config.times.lane;
        self.state.lock().answer_wanted = Some((0, until));
    }

    /// Until when to wait for an answer of the peer. Without a connection this is the same time for all jobs, so that a
    /// worker which waits for one after the other does not wait for long.
    fn answer_deadline(&self) -> Instant {
        let (mut state, until) =
            (self.state.lock(), Instant::now() + self.shared.config.times.lane);
        let epoch = if state.connection.is_some() { 0 } else { state.epoch };
        match state.answer_wanted {
            _ if state.is_lost() => Instant::now(),
            Some((since, until)) if epoch > 0 && since == epoch => until,
            _ => {
                state.answer_wanted = Some((epoch, until));
                until
            }
        }
    }
}

fn messages(lane: LaneId, jobs: &[u64]) -> impl Iterator<Item = LateDone> {
    jobs.chunks(MAX_JOBS_PER_MESSAGE)
        .map(move |jobs| LateDone { lane, jobs: jobs.to_vec() })
}

#[cfg(test)]
#[path = "late_tests.rs"]
mod tests;
