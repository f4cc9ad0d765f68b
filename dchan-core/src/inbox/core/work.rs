//! The inbox of a worker. Its messages are jobs, which are taken one by one and acknowledged in any order (protocol
//! rules 26 to 32).
//!
//! When a job arrives, its lane counts it as taken, and the sending node keeps it until the worker reports its outcome.
//! A node of the first release does not support such reports, and has only one job here at a time. That job counts as
//! taken when it starts or, if it is at-least-once, when it is finished.

mod body;
mod counted;
mod queued;

use std::{collections::VecDeque, sync::Arc, task::Waker};

use rangemap::RangeSet;

pub(crate) use self::{body::JobBody, counted::Verdict};
pub(super) use self::{counted::Uncounted, queued::Memory};
use super::{Core, Effect, InLane, State};
use crate::{
    LaneId, NodeId,
    id::JobOrigin,
    inbox::{AnnouncedType, Body, Source},
    lane::{Epoch, LaneFault, Reports, SlotId, Volume},
    wire::{Flags, NackReason, Report, ReportAck},
};

/// How the sending node of a lane settles jobs, as it has announced in the last connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Settling {
    /// There was no connection yet, or the sender is in this process.
    #[default]
    Unknown,
    ByNumber,
    /// As the messages of a plain receiver: the node is of the first release.
    InOrder,
}

/// The worker's state for the jobs of one lane.
#[derive(Default)]
pub(super) struct Work {
    settling: Settling,
    /// The sending node has announced in this connection that it settles by number.
    may_report: bool,
    /// Unconfirmed reports must be repeated in this connection. A later one must not overtake them: its confirmation
    /// covers all before it.
    must_repeat: bool,
    /// Unused slots must be reclaimed from the sending node, after its next credit.
    must_reclaim: bool,
    /// The sending node wanted credit in its `Attach`.
    wants: bool,
    /// How many jobs have arrived and are not settled.
    open: u64,
    reports: Reports,
    /// The connection will fetch the next report.
    report_queued: bool,
    /// The lane was given up, by this node or by the sending one: finished jobs are [late](Upstream::done_late).
    lost: bool,
    /// Jobs that were finished while the lane was given up.
    late: RangeSet<u64>,
    origin: JobOrigin,
    queued: queued::QueuedJobs,
}

/// Identifies a job within an inbox, by its lane and its number in that lane. Applications see a
/// [`JobId`](crate::JobId) instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InboxJobId {
    pub(crate) slot: SlotId,
    pub(crate) number: u64,
}

/// A job for the application.
pub(crate) struct Arrived {
    pub(crate) id: InboxJobId,
    /// The id that the job has for applications, unless its metadata has one from an earlier attempt.
    pub(crate) first_id: crate::JobId,
    pub(crate) from: NodeId,
    pub(crate) flags: Flags,
    pub(crate) body: JobBody,
    /// The sender is in this process, and has kept no copy.
    pub(crate) is_here: bool,
    /// The job counts as taken already, so it must begin at once.
    pub(crate) is_taken: bool,
    /// The type that the sending node has announced. `None` if it is known to fit, or was not announced.
    pub(crate) announced_type: Option<Arc<AnnouncedType>>,
}

/// The next item for a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextJob {
    /// At least one job.
    Jobs,
    Empty,
    Closed,
    Stopped,
}

impl Work {
    /// Whether no job of the lane is left, and its sending node knows all outcomes or needs none.
    pub(super) fn is_over(&self) -> bool {
        self.open == 0 && self.is_confirmed()
    }

    /// Whether the sending node knows all outcomes that there are, or needs none.
    fn is_confirmed(&self) -> bool {
        self.lost || self.settling == Settling::InOrder || self.reports.all_acked()
    }

    /// Whether the sending node waits for outcomes of jobs.
    pub(super) fn must_report(&self) -> bool {
        self.settling == Settling::ByNumber && !self.is_over()
    }

    /// Sets what the ids of the jobs are calculated from.
    pub(super) fn set_origin(&mut self, origin: JobOrigin) {
        self.origin = origin;
    }

    /// Whether there are outcomes that were not reported in this connection yet.
    pub(super) fn has_unsent(&self) -> bool {
        self.must_repeat || self.reports.has_unsent()
    }

    /// Schedules a request for the sending node's unused slots, to follow its next credit.
    pub(super) fn reclaim_after_credit(&mut self) {
        self.must_reclaim = true;
    }

    /// Whether unused slots must be reclaimed from the sending node now. The caller sends the request.
    pub(super) fn take_reclaim(&mut self) -> bool {
        std::mem::take(&mut self.must_reclaim)
    }
}

impl Core {
    /// Moves the next jobs to `into`, which has at most `most` afterwards. If there are none, `waker` is registered.
    /// Also returns the waker that this replaces, to be dropped without the lock.
    pub(crate) fn next_jobs(
        &mut self,
        most: usize,
        into: &mut VecDeque<Arrived>,
        waker: &Waker,
    ) -> (NextJob, Option<Waker>) {
        if self.state == State::Stopped {
            return (self.end_of_jobs(), None);
        }
        while into.len() < most
            && self.may_begin()
            && (into.is_empty() || !self.is_next_taken_at_once())
            && let Some(job) = self.take_out_job()
        {
            if self.is_fenced_off(job.id, &job.body) {
                self.return_job(job);
            } else {
                into.push_back(self.begin_job(job));
            }
        }
        if !into.is_empty() {
            if self.window.has_credit_waiters() {
                self.balance(None);
            }
            return (NextJob::Jobs, None);
        }
        if !self.answers_calls {
            self.send_pending_acks();
        }
        self.settle_state();
        match self.state {
            State::Closed => (NextJob::Closed, None),
            State::Stopped => (self.end_of_jobs(), None),
            // Jobs that the application has not finished prevent this: it may wait for the end of all of them.
            State::Closing if self.jobs_in_hand() == 0 => (NextJob::Closed, None),
            State::Open | State::Closing => (NextJob::Empty, self.wait(waker)),
        }
    }

    /// Whether the next job has a slot. A job from a local sender may have been admitted without one.
    fn may_begin(&self) -> bool {
        let excess = self.window.excess();
        excess == 0 || self.queue.iter().map(|batch| batch.count).sum::<u64>() > excess
    }

    /// Returns the result for a worker whose node has stopped. It is an error only if the worker was not allowed to
    /// finish its jobs.
    fn end_of_jobs(&self) -> NextJob {
        if self.takes_no_jobs {
            NextJob::Closed
        } else {
            NextJob::Stopped
        }
    }

    /// Whether the next job is from a node that does not settle by number, and alone in its batch. Such a job may count
    /// as taken when it leaves the inbox: then it must begin at once.
    fn is_next_taken_at_once(&self) -> bool {
        self.queue.front().filter(|batch| batch.count == 1).is_some_and(|batch| {
            self.lanes
                .get(&batch.slot)
                .is_some_and(|lane| lane.work.settling == Settling::InOrder)
        })
    }

    /// Records that a job is about to begin. If its sending node does not settle by number, the job counts as taken now,
    /// unless it may be delivered twice.
    fn begin_job(&mut self, mut job: Arrived) -> Arrived {
        let slot = job.id.slot;
        if let Some(lane) = self.lanes.get_mut(&slot)
            && lane.work.settling == Settling::InOrder
            && !job.flags.has(Flags::AT_LEAST_ONCE)
        {
            lane.inbound.take(1);
            job.is_taken = true;
            self.send_credit(slot);
        }
        self.activity.on_begun(&job);
        job
    }

    /// Removes the next job, and frees its bytes of buffer capacity.
    fn take_out_job(&mut self) -> Option<Arrived> {
        let batch = self.queue.front_mut()?;
        let (id, from) = (InboxJobId { slot: batch.slot, number: batch.first }, batch.from);
        let announced_type = batch
            .announced_type
            .as_ref()
            .filter(|announced_type| !announced_type.fits())
            .cloned();
        let (flags, bytes, body) = batch.pop()?;
        if batch.count == 0 {
            self.queue.pop_front();
        }
        self.window.on_taken(id.slot, Volume::new(0, bytes));
        let lane = self.lanes.get(&id.slot);
        let is_here = lane.is_some_and(|lane| matches!(lane.source, Source::Local { .. }));
        let first_id = lane.map(|lane| lane.work.origin).unwrap_or_default().job(id.number);
        self.on_begun(id, &body);
        Some(Arrived { id, first_id, from, flags, body, is_here, is_taken: false, announced_type })
    }

    /// Counts jobs that have arrived. Their lane counts them as taken, unless its sending node does not settle by
    /// number. Returns an error if that node has left too many reports unconfirmed. Does nothing for a plain receiver.
    pub(super) fn on_jobs(&mut self, slot: SlotId, count: u64) -> Result<(), LaneFault> {
        if !self.is_worker {
            return Ok(());
        }
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return Ok(());
        };
        lane.work.open += count;
        if lane.work.settling != Settling::InOrder {
            lane.inbound.take(count);
        }
        let checked = lane.work.reports.check_unconfirmed();
        // The jobs may have used slots that other lanes are waiting for.
        self.balance(None);
        checked
    }

    /// Settles a job. `nack` says why it was not finished, and `value` returns it to a sender in this process. Returns
    /// the number of the report with the outcome, which [`has_counted`](Self::has_counted) needs, or `None` if no sending
    /// node waits for the outcome.
    pub(crate) fn settle_job(
        &mut self,
        InboxJobId { slot, number }: InboxJobId,
        flags: Flags,
        nack: Option<NackReason>,
        value: Option<Body>,
    ) -> Option<u64> {
        self.activity.on_settled(InboxJobId { slot, number }, nack.as_ref());
        let lane = self.lanes.get_mut(&slot)?;
        lane.work.open = lane.work.open.saturating_sub(1);
        lane.work.remember(number, nack.as_ref(), self.memory.as_ref());
        let report = lane.work.report_of_next();
        let is_urgent = nack.is_some() || flags.has(Flags::TRACKED);
        match &lane.source {
            Source::Local { sender, .. } => {
                self.effects.push(Effect::Job(sender.clone(), number, nack, value));
            }
            Source::Remote { .. } if lane.work.settling == Settling::InOrder => {
                self.settle_for_old_sender(slot, flags, nack);
            }
            Source::Remote { lane: id, upstream, .. } => match nack {
                None if lane.work.lost => {
                    let done = std::iter::once(number..number + 1).collect();
                    lane.work.late.insert(number..number + 1);
                    upstream.done_late(lane.inbound.newest(), *id, &done);
                }
                None => lane.work.reports.add_done(number),
                Some(why) => lane.work.reports.add_nacked(number, why),
            },
        }
        self.window.on_taken(slot, Volume::new(1, 0));
        self.report_outcome(slot, is_urgent);
        self.balance(None);
        self.end_if_drained(slot);
        self.settle_state();
        if self.state == State::Closing && self.jobs_in_hand() == 0 {
            self.wake();
        }
        report
    }

    /// Reports the outcomes of a lane's jobs to the sending node: at once if `is_urgent`, otherwise possibly later,
    /// together with other outcomes or with the next heartbeat.
    fn report_outcome(&mut self, slot: SlotId, is_urgent: bool) {
        let window = &self.window;
        let is_much = window.has_full_ack_batch(slot) || window.is_ack_awaited(slot);
        let Some(lane) = self.lanes.get_mut(&slot).filter(|lane| !lane.work.report_queued) else {
            return;
        };
        let more_follows = if self.answers_calls {
            // The caller has its answer: the report goes with many others, or with the next heartbeat.
            self.state == State::Open && !lane.ended
        } else {
            !self.queue.is_empty()
        };
        if is_urgent || is_much || !more_follows {
            // The report will have all outcomes so far. Nodes that settle in order get none.
            lane.work.report_queued = lane.work.settling == Settling::ByNumber;
            self.send_credit(slot);
        } else {
            self.ack_soon(slot);
            self.schedule_flush();
        }
    }

    /// Settles a job of a node that does not settle by number (protocol rule 31). If the job may be delivered twice, it
    /// counts as taken once it is finished or could not be decoded; otherwise its lane is given up. Any other job has
    /// counted as taken since it began.
    fn settle_for_old_sender(&mut self, slot: SlotId, flags: Flags, nack: Option<NackReason>) {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return;
        };
        match nack {
            Some(NackReason::Undecodable) if flags.has(Flags::AT_LEAST_ONCE) => {
                lane.inbound.record_skipped();
                lane.inbound.take(1);
            }
            None if flags.has(Flags::AT_LEAST_ONCE) => lane.inbound.take(1),
            Some(_) if flags.has(Flags::AT_LEAST_ONCE) => {
                let Source::Remote { lane: id, upstream, .. } = &lane.source else {
                    return;
                };
                self.effects
                    .push(Effect::NotFound(upstream.clone(), lane.inbound.newest(), *id));
                (lane.ended, lane.wants_end, lane.work.lost) = (true, false, true);
                lane.inbound.abandon();
                lane.inbound.take(1);
                self.window.detach(slot);
            }
            // The job has counted as taken since it began.
            _ => {}
        }
    }

    /// Records that the jobs are requests: their senders wait for answers, so reports of outcomes may be sent later.
    pub(crate) fn answer_calls(&mut self) {
        self.answers_calls = true;
        self.activity.ignore_times();
    }

    /// How many jobs the worker holds at most.
    pub(crate) fn slots(&self) -> u64 {
        self.window.capacity().messages
    }

    /// How many jobs wait for the application, or are processed by it.
    pub(crate) fn jobs_in_hand(&self) -> u64 {
        self.lanes.values().map(|lane| lane.work.open).sum()
    }

    /// Closes the inbox of a worker, and returns the jobs in it to their senders, for other workers. Those that the
    /// worker has removed from it can be finished, or [returned](Self::return_ready).
    pub(crate) fn return_jobs(&mut self) {
        self.takes_no_jobs = true;
        self.close();
        let slots: Vec<SlotId> = self.lanes.keys().copied().collect();
        slots.into_iter().for_each(|slot| self.send_credit(slot));
        self.return_unbegun();
        self.settle_state();
    }

    /// Returns jobs to their senders, for other workers, that the worker has removed from the inbox and not begun.
    pub(crate) fn return_ready(&mut self, jobs: VecDeque<Arrived>) {
        jobs.into_iter().for_each(|job| self.return_job(job));
    }

    fn return_job(&mut self, Arrived { id, flags, body, .. }: Arrived) {
        self.settle_job(id, flags, Some(NackReason::Returned), body.into_value(flags));
    }

    /// Returns all jobs in the inbox to their senders, for other workers.
    pub(super) fn return_unbegun(&mut self) {
        while let Some(job) = self.take_out_job() {
            let slot = job.id.slot;
            if self
                .lanes
                .get(&slot)
                .is_some_and(|lane| lane.work.settling == Settling::InOrder)
            {
                // The lane has no other job. When it closes, its sending node gives the job to another receiver.
                self.give_back_to_old_sender(slot);
            } else {
                self.return_job(job);
            }
        }
    }

    /// Closes the lane of a node that does not settle by number, which then gives its job to another receiver.
    fn give_back_to_old_sender(&mut self, slot: SlotId) {
        if let Some(lane) = self.lanes.remove(&slot) {
            self.effects.extend(lane.closed_effect());
            self.window.remove(slot);
        }
    }

    /// Records that a local sender needs no more slots, and lends its unused ones to waiting lanes. If no lane is
    /// waiting, a sender with unused slots keeps them, and nothing is recorded. The `reserved` slots that permits hold
    /// stay in any case. Returns whether any lane was waiting.
    pub(crate) fn return_local_places(&mut self, slot: SlotId, reserved: u64) -> bool {
        // A job that was admitted without a slot waits for one, too.
        let is_needed = self.window.has_credit_waiters() || self.window.excess() > 0;
        if is_needed || self.window.unused(slot) == 0 {
            self.window.return_credit(slot, reserved, false);
            self.balance(None);
        }
        is_needed
    }

    // ---- reports, which are sent again on a new connection ----

    /// Prepares a lane of a worker for connection `epoch`, and [handles](Self::on_features) the features of its sending
    /// node if these have arrived there. Does nothing for a plain receiver. `wants`: that node wants credit.
    pub(super) fn attach_worker(&mut self, slot: SlotId, epoch: Epoch, wants: bool) {
        let Some(lane) = self.lanes.get_mut(&slot).filter(|_| self.is_worker) else {
            return;
        };
        let Source::Remote { upstream, .. } = &lane.source else {
            return;
        };
        (lane.work.wants, lane.work.report_queued) = (wants, false);
        (lane.work.may_report, lane.work.must_repeat, lane.work.must_reclaim) =
            (false, false, false);
        if let Some(by_number) = upstream.settles_by_number(epoch) {
            self.on_features(slot, epoch, by_number);
        }
    }

    /// Prepares a worker's lane for jobs, once its sending node has announced its features on connection `epoch`. A
    /// node that settles `by_number` gets an empty report, which identifies the receiver as a worker, and all
    /// unacknowledged reports. Any other node gets one slot at a time (protocol rule 31).
    pub(crate) fn on_features(&mut self, slot: SlotId, epoch: Epoch, by_number: bool) {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return;
        };
        if !self.is_worker || !lane.inbound.is_attached(epoch) {
            return;
        }
        // A node that settles by number learns from the first report that this is a worker, and requests a slot if a
        // message is waiting.
        let (wants, is_open) = (lane.work.wants && !by_number, !lane.ended);
        lane.work.settling = if by_number {
            Settling::ByNumber
        } else {
            Settling::InOrder
        };
        (lane.work.may_report, lane.work.must_repeat) = (by_number, by_number);
        if !by_number {
            self.window.limit_to_one_place(slot);
        }
        if self.state == State::Open && is_open {
            self.window.want_places(slot, wants);
            self.balance(None);
        }
        self.send_credit(slot);
    }

    /// The reports with which a lane begins in connection `epoch`, if they were not sent yet: an empty one, and all
    /// unconfirmed ones. The caller sends them before the [new ones](Self::reports).
    pub(super) fn repeated_reports(
        &mut self,
        slot: SlotId,
        id: LaneId,
        epoch: Epoch,
    ) -> Vec<Report> {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return Vec::new();
        };
        if !lane.inbound.is_attached(epoch) || !std::mem::take(&mut lane.work.must_repeat) {
            return Vec::new();
        }
        let first = Report { lane: id, number: 0, done: Vec::new(), nacked: Vec::new() };
        std::iter::once(first).chain(lane.work.reports.unacked().cloned()).collect()
    }

    /// The new reports for a lane, which the caller sends. Empty if the lane is not in connection `epoch`, or if its
    /// sending node has not announced there that it settles by number.
    pub(super) fn reports(&mut self, slot: SlotId, id: LaneId, epoch: Epoch) -> Vec<Report> {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return Vec::new();
        };
        lane.work.report_queued = false;
        if !lane.inbound.is_attached(epoch) || !lane.work.may_report {
            return Vec::new();
        }
        std::iter::from_fn(|| lane.work.reports.next_report(id)).collect()
    }

    /// Reports all outcomes that are known, as all lanes are about to be removed.
    pub(super) fn send_last_reports(&mut self) {
        let slots: Vec<SlotId> = self.lanes.keys().copied().collect();
        for slot in slots {
            let Some(InLane { source, inbound, .. }) = self.lanes.get(&slot) else {
                continue;
            };
            let Source::Remote { lane, upstream, .. } = source.clone() else {
                continue;
            };
            let epoch = inbound.epoch();
            let effect = |report| Effect::Report(upstream.clone(), epoch, report);
            let repeated = self.repeated_reports(slot, lane, epoch);
            self.effects.extend(repeated.into_iter().map(effect));
            let reports = self.reports(slot, lane, epoch);
            if !reports.is_empty() {
                // Credit first: it says which jobs have arrived, and reports may only name those.
                let credit = self.credit_of(slot, lane);
                self.effects.push(Effect::Credit(upstream.clone(), epoch, credit));
            }
            self.effects.extend(reports.into_iter().map(effect));
            self.note_uncounted(slot);
        }
    }

    /// Records that the sending node has confirmed a report and those before it. If the outcomes do not count there,
    /// later ones of the lane do not either. Removes the lane and closes the inbox if they waited only for this.
    pub(crate) fn on_report_ack(&mut self, slot: SlotId, heard: &ReportAck) {
        let Some(InLane { work, .. }) = self.lanes.get_mut(&slot) else {
            return;
        };
        work.reports.on_report_ack(heard.number, heard.counted);
        work.lost |= !heard.counted;
        self.end_if_drained(slot);
        self.settle_state();
    }

    // ---- graceful shutdown ----

    /// Records that another job is shutting the node down and waiting for that. The node must not wait for this job in
    /// turn, or both would deadlock.
    pub(crate) fn stop_within_job(&mut self) {
        self.stopping_jobs += 1;
    }

    /// Whether all jobs are settled but those that [wait for the node to stop](Self::stop_within_job).
    pub(crate) fn has_finished_jobs(&self) -> bool {
        self.jobs_in_hand() <= self.stopping_jobs
    }

    /// Whether all jobs are [finished](Self::has_finished_jobs), and no sending node must still confirm an outcome. One
    /// that is lost need not.
    pub(crate) fn is_work_over(&self) -> bool {
        self.has_finished_jobs() && self.lanes.values().all(|lane| lane.work.is_confirmed())
    }
}

#[cfg(test)]
#[path = "work/reports_tests.rs"]
mod tests;
