//! The inbox of a worker. Its messages are jobs, which are taken one by one and acknowledged in any order (protocol
//! rules 26 to 32).
//!
//! When a job arrives, its lane counts it as taken, and the sending node keeps it until the worker reports its outcome.
//! A *report* lists outcomes by the numbers of their jobs, and is repeated until the sending node *confirms* it. A
//! *nack* is the reason why a job was not finished.
//!
//! - A *slot* is the credit for one job. The worker *lends* its free slots to lanes, and *reclaims* unused ones. A job
//!   occupies its slot until it is *settled*, which here means that it has an outcome. Only a request whose answer has
//!   to wait frees its slot before that: see `waiting_answers`.
//! - `lane.inbound.take` raises the number of taken messages that the lane's next credit acknowledges.
//!   `window.on_taken` is independent of that, and frees capacity: the bytes of a job when it leaves the inbox, and its
//!   slot when it is settled.
//! - A job *begins* when it moves from the inbox to `ready`, the worker's own short list of jobs for the application. A
//!   closing worker can still return the jobs in that list.
//! - `send_credit` sends reports too. It asks the task that writes to the connection, the *writer*, to fetch the lane's
//!   credit and reports with `Core::due`.
//! - A lane is *given up* if one of its two nodes has stopped waiting for the other, so that its jobs may have gone to
//!   other workers. A job that is finished after that is *late*: see `counted`.

mod body;
mod counted;
mod large_requests;
mod queued;
mod waiting_answers;

use std::{collections::VecDeque, sync::Arc, task::Waker};

use rangemap::RangeSet;

use self::body::PoppedJob;
pub(crate) use self::{body::JobBody, counted::Verdict};
pub(super) use self::{
    counted::Uncounted, large_requests::LargeRequests, waiting_answers::WaitingAnswers,
};
use super::{Core, Effect, State};
use crate::{
    LaneId, NodeId,
    id::{ConnectionNumber, JobOrigin},
    inbox::{AnnouncedType, Body, Source},
    lane::{AccountId, LaneFault, Reports, Volume},
    wire::{Flags, NackReason, Report, ReportAck},
};

/// The worker's state for the jobs of one lane.
#[derive(Default)]
pub(super) struct Work {
    /// The sender is another node, which learns the outcomes from reports.
    is_remote: bool,
    /// Unconfirmed reports must be repeated in this connection. A later report must not overtake them, because its
    /// confirmation covers all reports before it.
    must_repeat: bool,
    /// How many jobs have arrived and are not settled.
    unsettled: u64,
    reports: Reports,
    /// The connection's writer was asked to fetch the next report, so further outcomes need not ask again.
    report_queued: bool,
    /// The lane was given up, by this node or by the sending one: finished jobs are [late](Upstream::done_late).
    given_up: bool,
    /// Only this node has given the lane up, as far as it knows.
    pub(super) may_resume: bool,
    /// Jobs that were finished while the lane was given up.
    late: RangeSet<u64>,
    /// What the ids of the jobs are derived from.
    origin: JobOrigin,
    begun: queued::BegunJobs,
}

/// Identifies a job within an inbox, by its lane and its number in that lane. Applications see a
/// [`JobId`](crate::JobId) instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InboxJobId {
    pub(crate) account: AccountId,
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
    /// The sender is in this process, and has kept no copy of the message.
    pub(crate) is_local: bool,
    /// The type that the sending node has announced. `None` if it is known to fit, or the job is a value.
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
        self.unsettled == 0 && self.is_confirmed()
    }

    /// Whether the sending node knows all outcomes that there are, or needs none.
    fn is_confirmed(&self) -> bool {
        self.given_up || self.reports.all_acked()
    }

    /// Whether the sending node waits for outcomes of jobs.
    pub(super) fn must_report(&self) -> bool {
        self.is_remote && (!self.is_over() || self.keeps_unfinished_jobs())
    }

    /// Whether a lane that was given up has jobs to return if it is resumed. A closing worker does not wait for that.
    pub(super) fn keeps_unfinished_jobs(&self) -> bool {
        self.may_resume && self.reports.has_unsent()
    }

    /// Sets what the ids of the jobs are derived from.
    pub(super) fn set_origin(&mut self, origin: JobOrigin) {
        self.origin = origin;
    }

    /// Whether there are outcomes that were not reported in this connection yet.
    pub(super) fn has_unsent(&self) -> bool {
        self.must_repeat || self.reports.has_unsent()
    }
}

impl Core {
    /// Moves the next jobs to `ready`, until that has `max` of them. If there are none, `waker` is registered. Also
    /// returns the waker that this replaces, to be dropped without the lock.
    pub(crate) fn next_jobs(
        &mut self,
        max: usize,
        ready: &mut VecDeque<Arrived>,
        waker: &Waker,
    ) -> (NextJob, Option<Waker>) {
        if self.state == State::Stopped {
            return (self.end_of_jobs(), None);
        }

        while ready.len() < max && self.next_job_has_slot() {
            let Some(job) = self.pop_job() else {
                break;
            };

            // A job of a queue goes back if its leader was replaced or its lane has ended: see `queued`.
            let may_begin = self.pass_fence(job.id, &job.body);
            if may_begin {
                self.activity.on_begun(&job);
                ready.push_back(job);
            } else {
                self.return_job(job);
            }
        }

        if !ready.is_empty() {
            // The jobs have freed their bytes of buffer capacity, which lanes may be waiting for.
            if self.window.has_credit_waiters() {
                self.balance(None);
            }
            return (NextJob::Jobs, None);
        }

        // The worker has found no job, so its delayed reports are due. Those of a server wait for the heartbeat,
        // because the callers have their answers.
        if !self.answers_calls {
            self.send_pending_acks();
        }

        // The inbox of a closing worker becomes `Closed` here, if nothing is left.
        self.finish_closing();
        match self.state {
            State::Closed => (NextJob::Closed, None),
            State::Stopped => (self.end_of_jobs(), None),
            // The application may rely on `recv` to wait until all of its jobs are settled. Their reports need not be
            // confirmed yet.
            State::Closing if self.unsettled_jobs() == 0 => (NextJob::Closed, None),
            State::Open | State::Closing => (NextJob::Empty, self.register_waker(waker)),
        }
    }

    /// Whether the next job has a slot. A local sender may put a job into the inbox without one, if the job can go to
    /// no other worker, as with a key. For each job in excess of the slots, one job must stay in the inbox.
    fn next_job_has_slot(&self) -> bool {
        if self.large_requests.as_deref().is_some_and(LargeRequests::is_full) {
            return false;
        }

        let excess = self.window.jobs_without_slot();
        excess == 0 || self.buffered_jobs() > excess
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

    /// Removes the next job, and frees its bytes of buffer capacity.
    fn pop_job(&mut self) -> Option<Arrived> {
        let batch = self.queue.front_mut()?;
        let id = InboxJobId { account: batch.account, number: batch.first };
        let from = batch.from;
        let announced_type = match &batch.announced_type {
            Some(announced) if !announced.fits() => Some(announced.clone()),
            _ => None,
        };

        let PoppedJob { flags, bytes, body } = batch.pop()?;
        if batch.count == 0 {
            self.queue.pop_front();
        }
        // Only the bytes are freed here. The job keeps its slot until it is settled (protocol rule 28).
        self.window.on_taken(id.account, Volume::new(0, bytes));
        if let Some(large_requests) = &mut self.large_requests {
            large_requests.on_begun(id, bytes);
        }

        let lane = self.lanes.get(&id.account);
        let is_local = lane.is_some_and(|lane| matches!(lane.source, Source::Local { .. }));
        let origin = lane.map(|lane| lane.work.origin).unwrap_or_default();
        let first_id = origin.job(id.number);

        self.track_if_fenced(id, &body);
        Some(Arrived { id, first_id, from, flags, body, is_local, announced_type })
    }

    /// Counts jobs that have arrived. Their lane counts them as taken. Returns an error if the sending node has left
    /// too many reports unconfirmed. Does nothing for a plain receiver.
    pub(super) fn on_jobs(&mut self, account: AccountId, count: u64) -> Result<(), LaneFault> {
        if !self.is_worker {
            return Ok(());
        }
        let Some(lane) = self.lanes.get_mut(&account) else {
            return Ok(());
        };

        lane.work.unsettled += count;
        lane.inbound.take(count);
        let reports_confirmed = lane.work.reports.check_unconfirmed();

        // The jobs may have used slots that other lanes are waiting for.
        self.balance(None);
        reports_confirmed
    }

    /// Settles a job. `nack` says why it was not finished, and `value` returns it to a sender in this process. Returns
    /// the number of the report with the outcome, which [`verdict`](Self::verdict) needs, or `None` if no sending node
    /// waits for the outcome.
    pub(crate) fn settle_job(
        &mut self,
        job: InboxJobId,
        flags: Flags,
        nack: Option<NackReason>,
        value: Option<Body>,
    ) -> Option<u64> {
        let InboxJobId { account, number } = job;
        self.activity.on_settled(job, nack.as_ref());
        self.on_request_ended(job);

        let lane = self.lanes.get_mut(&account)?;
        lane.work.unsettled = lane.work.unsettled.saturating_sub(1);
        lane.work.remember_outcome(number, nack.as_ref(), self.fence.as_deref());

        // The number is read before the outcome is added, because that may fill the report, after which a new one
        // begins.
        let report = lane.work.next_report_number();
        // The sender has to find another worker for an unfinished job, and a task waits for a tracked one.
        let is_urgent = nack.is_some() || flags.has(Flags::TRACKED);
        match &lane.source {
            Source::Local { sender, .. } => {
                self.effects.push(Effect::JobSettled {
                    sender: sender.clone(),
                    number,
                    nack,
                    value,
                });
            }
            Source::Remote { lane: id, upstream, .. } => match nack {
                None if lane.work.given_up => {
                    let done = std::iter::once(number..number + 1).collect();
                    lane.work.late.insert(number..number + 1);
                    upstream.done_late(lane.inbound.newest(), *id, &done);
                }
                None => lane.work.reports.add_done(number),
                Some(why) => lane.work.reports.add_nacked(number, why),
            },
        }

        match self.waiting_answers.remove(job) {
            // The request has freed its slot already.
            Some(lanes) => self.update_held_back(lanes),
            // The job's slot is free again. Its bytes were freed when it left the inbox.
            None => self.window.on_taken(account, Volume::new(1, 0)),
        }
        self.report_outcome(account, is_urgent);
        self.balance(None);

        // The end of the lane, or of a closing worker, may have waited only for this job.
        self.remove_if_drained(account);
        self.finish_closing();
        if self.state == State::Closing && self.unsettled_jobs() == 0 {
            self.wake();
        }
        report
    }

    /// Reports the outcomes of a lane's jobs to the sending node: at once if `is_urgent`, otherwise possibly later,
    /// together with other outcomes or with the next heartbeat.
    fn report_outcome(&mut self, account: AccountId, is_urgent: bool) {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return;
        };
        if lane.work.report_queued {
            // The report that the writer is about to fetch will have this outcome too.
            return;
        }

        let is_due = self.window.has_full_ack_batch(account) || self.window.is_ack_awaited(account);
        let may_delay = if self.answers_calls {
            // The caller has its answer: the report goes with many others, or with the next heartbeat.
            self.state == State::Open && !lane.ended
        } else {
            // The outcomes of the buffered jobs can share the report.
            !self.queue.is_empty()
        };

        if is_urgent || is_due || !may_delay {
            // A local sender gets only credit, and no report.
            lane.work.report_queued = lane.work.is_remote;
            self.send_credit(account);
        } else {
            self.ack_soon(account);
            self.schedule_flush();
        }
    }

    /// Records that the jobs are requests: their senders wait for answers, so reports of outcomes may be sent later.
    pub(crate) fn answer_calls(&mut self) {
        self.answers_calls = true;
        self.activity.ignore_start_times();
    }

    /// Frees the slot of a request whose answer, of this size, has to wait. The request stays unsettled until the answer
    /// is sent. So a closing server waits for it, and its caller still learns if the server stops or is lost.
    pub(crate) fn on_answer_waiting(&mut self, request: InboxJobId, bytes: u64) {
        // A node that has stopped has removed its lanes.
        if !self.lanes.contains_key(&request.account) {
            return;
        }

        self.on_request_ended(request);
        let lanes = self.waiting_answers.add(request, bytes);
        self.update_held_back(lanes);
        self.window.on_taken(request.account, Volume::new(1, 0));
        self.balance(None);
    }

    /// Frees the bytes of a request whose handler has ended, if they count.
    fn on_request_ended(&mut self, request: InboxJobId) {
        if self.large_requests.as_mut().is_some_and(|running| running.remove(request)) {
            // The next request may have waited for them.
            self.wake();
        }
    }

    /// Holds back those of these lanes for which too many answers wait, and releases the others.
    fn update_held_back(&mut self, lanes: Vec<AccountId>) {
        for lane in lanes {
            self.window.hold_back(lane, self.waiting_answers.holds_back(lane));
        }
    }

    /// How many jobs the worker holds at most.
    pub(crate) fn slots(&self) -> u64 {
        self.window.capacity().messages
    }

    /// How many jobs wait for the application, or are being processed by it.
    pub(crate) fn unsettled_jobs(&self) -> u64 {
        self.lanes.values().map(|lane| lane.work.unsettled).sum()
    }

    /// How many jobs are still in the inbox.
    pub(super) fn buffered_jobs(&self) -> u64 {
        self.queue.iter().map(|batch| batch.count).sum()
    }

    /// Closes the inbox of a worker, and returns the jobs in it to their senders, for other workers. Jobs that the
    /// worker has removed from the inbox can still be finished, or [returned](Self::return_ready).
    pub(crate) fn return_jobs(&mut self) {
        self.takes_no_jobs = true;
        self.close();

        // A closing worker does not delay the outcomes that it has.
        let accounts: Vec<AccountId> = self.lanes.keys().copied().collect();
        for account in accounts {
            self.send_credit(account);
        }

        self.return_unbegun();
        self.finish_closing();
    }

    /// Returns the jobs of `ready`, which the application has not got yet, to their senders.
    pub(crate) fn return_ready(&mut self, jobs: VecDeque<Arrived>) {
        for job in jobs {
            self.return_job(job);
        }
    }

    /// Returns a job that the application has not got to its sender, for another worker. This uses no attempt.
    fn return_job(&mut self, job: Arrived) {
        let value = job.body.into_value(job.flags);
        self.settle_job(job.id, job.flags, Some(NackReason::Returned), value);
    }

    /// Returns all jobs in the inbox to their senders, for other workers.
    pub(super) fn return_unbegun(&mut self) {
        while let Some(job) = self.pop_job() {
            self.return_job(job);
        }
    }

    /// Records that a local sender needs no more slots, and lends its unused ones to waiting lanes. If no lane is
    /// waiting, a sender with unused slots keeps them, and nothing is recorded. The `reserved` slots that permits hold
    /// stay in any case. Returns whether any lane was waiting.
    pub(crate) fn return_local_slots(&mut self, account: AccountId, reserved: u64) -> bool {
        // A job that was admitted without a slot waits for one, too.
        let is_needed = self.window.has_credit_waiters() || self.window.excess() > 0;
        if is_needed || self.window.unused(account) == 0 {
            self.window.return_credit(account, reserved, false);
            self.balance(None);
        }
        is_needed
    }

    // ---- reports, which are sent again on a new connection ----

    /// Prepares a lane of a worker for a new connection. Its sending node gets an empty report, which identifies the
    /// receiver as a worker, and all unconfirmed reports. Does nothing for a plain receiver.
    pub(super) fn attach_worker(&mut self, account: AccountId) {
        if !self.is_worker {
            return;
        }
        let Some(lane) = self.lanes.get_mut(&account) else {
            return;
        };

        lane.work.is_remote = true;
        lane.work.report_queued = false;
        lane.work.must_repeat = true;

        if self.state == State::Open {
            // The request in the `Attach` does not count. The sending node learns from the first report that this is a
            // worker, and then requests a slot if a message is waiting.
            self.window.want_slots(account, false);
            self.window.offer_standing_slots(account);
            self.balance(None);
        }

        self.send_credit(account);
    }

    /// The reports with which a lane begins in `connection`, if they were not sent yet: an empty one, and all
    /// unconfirmed ones. The caller sends them before the [new ones](Self::reports).
    pub(super) fn repeated_reports(
        &mut self,
        account: AccountId,
        id: LaneId,
        connection: ConnectionNumber,
    ) -> Vec<Report> {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return Vec::new();
        };
        if !lane.inbound.is_attached(connection) || !lane.work.must_repeat {
            return Vec::new();
        }
        lane.work.must_repeat = false;

        // The empty report identifies the receiver as a worker.
        let empty = Report { lane: id, number: 0, done: Vec::new(), nacked: Vec::new() };
        std::iter::once(empty).chain(lane.work.reports.unacked().cloned()).collect()
    }

    /// The new reports for a lane, which the caller sends. Empty if the lane is not in `connection`.
    pub(super) fn reports(
        &mut self,
        account: AccountId,
        id: LaneId,
        connection: ConnectionNumber,
    ) -> Vec<Report> {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return Vec::new();
        };
        lane.work.report_queued = false;
        if !lane.inbound.is_attached(connection) {
            return Vec::new();
        }

        std::iter::from_fn(|| lane.work.reports.next_report(id)).collect()
    }

    /// Reports all outcomes that are known, because all lanes are about to be removed. The connection's writer will not
    /// find the lanes, so the effects carry the reports.
    pub(super) fn send_last_reports(&mut self) {
        let accounts: Vec<AccountId> = self.lanes.keys().copied().collect();
        for account in accounts {
            let Some(lane) = self.lanes.get(&account) else {
                continue;
            };
            let Source::Remote { lane: id, upstream, .. } = lane.source.clone() else {
                continue;
            };
            let connection = lane.inbound.connection();

            for report in self.repeated_reports(account, id, connection) {
                self.effects.push(Effect::Report(upstream.clone(), connection, report));
            }

            let reports = self.reports(account, id, connection);
            if !reports.is_empty() {
                // The credit goes first: it says which jobs have arrived, and reports may only name those.
                let credit = self.credit_of(account, id);
                self.effects.push(Effect::Credit(upstream.clone(), connection, credit));
            }
            for report in reports {
                self.effects.push(Effect::Report(upstream.clone(), connection, report));
            }

            self.note_uncounted(account);
        }
    }

    /// Records that the sending node has confirmed a report and those before it. Removes the lane and closes the inbox
    /// if they waited only for this.
    pub(crate) fn on_report_ack(&mut self, account: AccountId, ack: &ReportAck) {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return;
        };

        lane.work.reports.on_report_ack(ack.number, ack.counted);
        if !ack.counted {
            // The sending node has given the lane up, so later reports would not count either.
            lane.work.given_up = true;
        }

        self.remove_if_drained(account);
        self.finish_closing();
    }

    // ---- graceful shutdown ----

    /// Records that another job is shutting the node down and waiting for that. The node must not wait for this job in
    /// turn, or both would deadlock.
    pub(crate) fn stop_within_job(&mut self) {
        self.stopping_jobs += 1;
    }

    /// Whether all jobs are settled but those that [wait for the node to stop](Self::stop_within_job).
    pub(crate) fn has_finished_jobs(&self) -> bool {
        self.unsettled_jobs() <= self.stopping_jobs
    }

    /// Whether all jobs are [finished](Self::has_finished_jobs), and their sending nodes have confirmed the outcomes or
    /// are lost.
    pub(crate) fn is_work_over(&self) -> bool {
        self.has_finished_jobs() && self.lanes.values().all(|lane| lane.work.is_confirmed())
    }
}

#[cfg(test)]
#[path = "work/reports_tests.rs"]
mod tests;
