//! The inbox of a worker. Its messages are jobs, which are taken one by one and acknowledged in any order
//! (see `docs/internals/protocol/workers.md`).
//!
//! - A *slot* is the credit for one job. The worker *lends* its free slots to lanes, and *reclaims* unused ones. A job
//!   occupies its slot until it is *settled*, which here means that it has an outcome. Only a request whose answer has
//!   to wait frees its slot before that: see [`WaitingAnswers`].
//! - `lane.inbound.take` raises the number of taken messages that the lane's next credit acknowledges.
//!   `window.on_taken` is independent of that, and frees capacity: the bytes of a job when it leaves the inbox, and its
//!   slot when it is settled.
//! - A job *begins* when it moves from the inbox to `ready`, the worker's own short list of jobs for the application. A
//!   closing worker can still return the jobs in that list.
//! - `send_credit` sends the reports of outcomes too.

use std::{collections::VecDeque, sync::Arc, task::Waker};

use tokio::sync::watch;

use super::{Core, State, with_node_entries};
use crate::{
    base::environment::{Step, observe},
    id::{ConnectionNumber, JobOrigin},
    inbox::{
        Arrived, Body, Fence, FencedJob, InboxJobId, JobBody, LostSender, Verdict,
        activity::Activity, buffer::RemovedJob, fence::CancelledJobs, in_lane::InLane,
        job::PoppedJob, large_requests::LargeRequests, load_reports::LoadReports,
        uncounted::Uncounted, waiting_answers::WaitingAnswers,
    },
    lane::{AccountId, LaneFault, Volume, Window},
    wire::{Flags, NackReason, ReceiverKind, ReportAck},
};

/// What only the inbox of a worker or a server has.
#[derive(Default)]
pub(super) struct WorkerState {
    /// The worker is draining: it finishes its current jobs, and takes no new ones.
    takes_no_jobs: bool,
    /// The jobs are requests: see [`Core::answer_calls`].
    answers_calls: bool,
    waiting_answers: WaitingAnswers,
    pub(super) load_reports: LoadReports,
    /// How many jobs wait for the node to stop: see [`Core::stop_within_job`].
    stopping_jobs: u64,
    /// Finished jobs that do not count for their sending nodes, for example because another worker was faster.
    uncounted: Uncounted,
    /// Set for a server that grows with its lanes.
    large_requests: Option<Box<LargeRequests>>,
    activity: Activity,
    /// The fence of this process. It also remembers the outcomes of fenced jobs.
    fence: Option<Arc<Fence>>,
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

impl WorkerState {
    pub(super) fn takes_no_jobs(&self) -> bool {
        self.takes_no_jobs
    }

    pub(super) fn answers_calls(&self) -> bool {
        self.answers_calls
    }

    pub(super) fn on_lane_removed(&mut self, account: AccountId, lane: &InLane) {
        self.uncounted.on_lane_removed(account, lane);
    }
}

impl Core {
    /// Makes this the inbox of a worker. `capacity` limits the number of jobs that are buffered, running or in transit,
    /// and the bytes of the jobs that have not started. Call this before any lane is opened.
    pub(crate) fn set_worker(&mut self, capacity: Volume) {
        let largest = with_node_entries(self.max_message);
        self.lanes.window = Window::new(capacity).largest(largest).lends_slots();
        self.worker.activity.track_start_times(capacity.messages);
        self.kind = ReceiverKind::Worker;
    }

    /// Records that the jobs are requests: their senders wait for answers, so reports of outcomes may be sent later.
    pub(crate) fn answer_calls(&mut self) {
        self.worker.answers_calls = true;
        self.worker.activity.ignore_start_times();
    }

    /// Makes the inbox of a worker that of a server, which lends some slots in advance. Call this before any lane is
    /// opened.
    pub(crate) fn keep_standing_slots(&mut self) {
        self.lanes.window.keep_standing_slots();
    }

    /// Gives a server two further slots for each lane. Its running requests are then limited by their size instead.
    pub(crate) fn grow_with_lanes(&mut self) {
        self.lanes.window.grow_with_lanes();
        self.worker.large_requests = Some(Box::default());
    }

    /// Sets the fence of this process, which also remembers the outcomes of fenced jobs. Call this before any lane is
    /// opened.
    pub(crate) fn set_fence(&mut self, fence: Arc<Fence>) {
        self.worker.fence = Some(fence);
    }

    /// Sets the origin from which the ids of a lane's jobs are derived. The sending side uses the same origin, so the
    /// ids need not be sent (rule `job-ids`).
    pub(crate) fn set_job_origin(&mut self, account: AccountId, origin: JobOrigin) {
        if let Some(lane) = self.lanes.get_mut(account) {
            lane.jobs.set_origin(origin);
        }
    }

    /// Prepares a lane of a worker for a new connection. Its sending node gets an empty report, which identifies the
    /// receiver as a worker, and all unconfirmed reports. Does nothing for a plain receiver.
    pub(super) fn attach_worker(&mut self, account: AccountId) {
        if !self.is_worker() {
            return;
        }
        let Some(lane) = self.lanes.get_mut(account) else {
            return;
        };

        lane.jobs.on_attached();

        if self.state == State::Open {
            // The request in the `Attach` does not count. The sending node learns from the first report that this is a
            // worker, and then requests a slot if a message is waiting.
            self.lanes.window.want_slots(account, false);
            self.lanes.window.offer_standing_slots(account);
            self.balance(None);
        }

        self.lanes.send_credit(account);
    }

    // ---- the life of a job ----

    /// Counts jobs that have arrived. Their lane counts them as taken. Returns an error if the sending node has left
    /// too many reports unconfirmed. Does nothing for a plain receiver.
    pub(super) fn on_jobs(&mut self, account: AccountId, count: u64) -> Result<(), LaneFault> {
        if !self.is_worker() {
            return Ok(());
        }
        let Some(lane) = self.lanes.get_mut(account) else {
            return Ok(());
        };

        lane.inbound.take(count);
        let reports_confirmed = lane.jobs.on_arrived(count);

        // The jobs may have used slots that other lanes are waiting for.
        self.balance(None);
        reports_confirmed
    }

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

            // A job of a queue goes back if its leader was replaced or its lane has ended: see `pass_fence`.
            let may_begin = self.pass_fence(job.id, &job.body);
            if may_begin {
                self.worker.activity.on_begun(&job);
                ready.push_back(job);
            } else {
                self.return_job(job);
            }
        }

        if !ready.is_empty() {
            // The jobs have freed their bytes of buffer capacity, which lanes may be waiting for.
            if self.lanes.window.has_credit_waiters() {
                self.balance(None);
            }
            return (NextJob::Jobs, None);
        }

        // The worker has found no job, so its delayed reports are due. Those of a server wait for the heartbeat,
        // because the callers have their answers.
        if !self.worker.answers_calls {
            self.lanes.send_pending_acks();
        }

        // The inbox of a closing worker becomes `Closed` here, if nothing is left.
        self.finish_closing();
        match self.state {
            State::Closed => (NextJob::Closed, None),
            State::Stopped => (self.end_of_jobs(), None),
            // The application may rely on `recv` to wait until all of its jobs are settled. Their reports need not be
            // confirmed yet.
            State::Closing if self.unsettled_jobs() == 0 => (NextJob::Closed, None),
            State::Open | State::Closing => (NextJob::Empty, self.wakeup.register(waker)),
        }
    }

    /// Whether the next job has a slot. A local sender may put a job into the inbox without one, if the job can go to
    /// no other worker, as with a key. For each job in excess of the slots, one job must stay in the inbox.
    fn next_job_has_slot(&self) -> bool {
        if self.worker.large_requests.as_deref().is_some_and(LargeRequests::is_full) {
            return false;
        }

        let excess = self.lanes.window.jobs_without_slot();
        excess == 0 || self.buffer.jobs() > excess
    }

    /// Returns the result for a worker whose node has stopped. It is an error only if the worker was not allowed to
    /// finish its jobs.
    fn end_of_jobs(&self) -> NextJob {
        if self.worker.takes_no_jobs {
            NextJob::Closed
        } else {
            NextJob::Stopped
        }
    }

    /// Removes the next job, and frees its bytes of buffer capacity.
    fn pop_job(&mut self) -> Option<Arrived> {
        let RemovedJob { id, from, announced_type, content } = self.buffer.pop_job()?;
        let PoppedJob { flags, bytes, body } = content;

        // Only the bytes are freed here. The job keeps its slot until it is settled (rule `job-slots`).
        self.lanes.window.on_taken(id.account, Volume::new(0, bytes));
        if let Some(large_requests) = &mut self.worker.large_requests {
            large_requests.on_begun(id, bytes);
        }

        let lane = self.lanes.get_mut(id.account);
        let is_local = lane.as_deref().is_some_and(InLane::is_local);
        let first_id = match &lane {
            Some(lane) => lane.jobs.id_of(id.number),
            None => JobOrigin::default().job(id.number),
        };

        if let Some(fenced) = body.meta().and_then(FencedJob::of)
            && let Some(lane) = lane
        {
            lane.jobs.on_fenced_begun(id.number, fenced);
        }
        Some(Arrived { id, first_id, from, flags, body, is_local, announced_type })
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
        self.worker.activity.on_settled(job, nack.as_ref());
        self.on_request_ended(job);

        let lane = self.lanes.get_mut(account)?;

        // The number is read before the outcome is added, because that may fill the report, after which a new one
        // begins.
        let report = lane.jobs.next_report_number();
        // The sender has to find another worker for an unfinished job, and a task waits for a tracked one.
        let is_urgent = nack.is_some() || flags.has(Flags::TRACKED);
        if let Some(effect) = lane.settle_job(number, nack, value, self.worker.fence.as_deref()) {
            self.lanes.effects.push(effect);
        }

        match self.worker.waiting_answers.remove(job) {
            // The request has freed its slot already.
            Some(lanes) => self.update_held_back(lanes),
            // The job's slot is free again. Its bytes were freed when it left the inbox.
            None => self.lanes.window.on_taken(account, Volume::new(1, 0)),
        }
        self.report_outcome(account, is_urgent);
        self.balance(None);

        // The end of the lane, or of a closing worker, may have waited only for this job.
        self.remove_if_over(account);
        self.finish_closing();
        if self.state == State::Closing && self.unsettled_jobs() == 0 {
            self.wakeup.wake();
        }
        report
    }

    /// Reports the outcomes of a lane's jobs to the sending node: at once if `is_urgent`, otherwise possibly later,
    /// together with other outcomes or with the next heartbeat.
    fn report_outcome(&mut self, account: AccountId, is_urgent: bool) {
        let Some(lane) = self.lanes.get(account) else {
            return;
        };
        if lane.jobs.is_report_queued() {
            // The report that the writer is about to fetch will have this outcome too.
            return;
        }

        let is_due = self.lanes.window.has_full_ack_batch(account)
            || self.lanes.window.is_ack_awaited(account);
        let may_delay = if self.worker.answers_calls {
            // The caller has its answer: the report goes with many others, or with the next heartbeat.
            self.state == State::Open && !lane.has_ended()
        } else {
            // The outcomes of the buffered jobs can share the report.
            !self.buffer.is_empty()
        };

        if is_urgent || is_due || !may_delay {
            self.lanes.send_report(account);
        } else {
            self.lanes.ack_soon(account);
            self.schedule_flush();
        }
    }

    /// Records that the sending node has confirmed a report and those before it. Removes the lane and closes the inbox
    /// if they waited only for this.
    pub(crate) fn on_report_ack(&mut self, account: AccountId, ack: &ReportAck) {
        let Some(lane) = self.lanes.get_mut(account) else {
            return;
        };

        lane.jobs.on_report_ack(ack);
        self.remove_if_over(account);
        self.finish_closing();
    }

    /// Whether the sending node of a lane waits for outcomes of jobs.
    pub(crate) fn must_report(&self, account: AccountId) -> bool {
        self.lanes.get(account).is_some_and(|lane| lane.jobs.must_report())
    }

    /// Gives up a lane that still has outcomes to report, but is in no connection. The caller has found that the
    /// sending node has been connected again for `times.lane` without resuming the lane, and so has forgotten it.
    pub(crate) fn give_up_detached_jobs(&mut self, account: AccountId) {
        if let Some(lane) = self.lanes.get(account)
            && lane.jobs.must_report()
            && !lane.inbound.has_connection()
        {
            self.sender_lost(account, LostSender::MayAsk);
        }
    }

    /// See [`Uncounted::verdict`].
    pub(crate) fn verdict(&self, job: InboxJobId, report: u64) -> Option<Verdict> {
        self.worker.uncounted.verdict(job, report, self.lanes.get(job.account))
    }

    /// Records that another worker had finished these jobs before, so that they do not count here.
    pub(crate) fn on_done_elsewhere(&mut self, account: AccountId, jobs: &[u64]) {
        self.worker.uncounted.on_done_elsewhere(account, jobs);
    }

    /// Records that a local sender needs no more slots, and lends its unused ones to waiting lanes. If no lane is
    /// waiting, a sender with unused slots keeps them, and nothing is recorded. The `reserved` slots that permits hold
    /// stay in any case. Returns whether any lane was waiting.
    pub(crate) fn return_local_slots(&mut self, account: AccountId, reserved: u64) -> bool {
        // A job that was admitted without a slot waits for one, too.
        let is_needed = self.lanes.window.has_credit_waiters() || self.lanes.window.excess() > 0;
        if is_needed || self.lanes.window.unused(account) == 0 {
            self.lanes.window.return_credit(account, reserved, false);
            self.balance(None);
        }
        is_needed
    }

    // ---- requests ----

    /// Frees the slot of a request whose answer, of this size, has to wait. The request stays unsettled until the answer
    /// is sent. So a closing server waits for it, and its caller still learns if the server stops or is lost.
    pub(crate) fn on_answer_waiting(&mut self, request: InboxJobId, bytes: u64) {
        // A node that has stopped has removed its lanes.
        if self.lanes.get(request.account).is_none() {
            return;
        }

        self.on_request_ended(request);
        let lanes = self.worker.waiting_answers.add(request, bytes);
        self.update_held_back(lanes);
        self.lanes.window.on_taken(request.account, Volume::new(1, 0));
        self.balance(None);
    }

    /// Frees the bytes of a request whose handler has ended, if they count.
    fn on_request_ended(&mut self, request: InboxJobId) {
        if self
            .worker
            .large_requests
            .as_mut()
            .is_some_and(|running| running.remove(request))
        {
            // The next request may have waited for them.
            self.wakeup.wake();
        }
    }

    /// Holds back those of these lanes for which too many answers wait, and releases the others.
    fn update_held_back(&mut self, lanes: Vec<AccountId>) {
        for lane in lanes {
            self.lanes.window.hold_back(lane, self.worker.waiting_answers.holds_back(lane));
        }
    }

    // ---- the load of a server (rule `call-load`) ----

    /// How many slots are occupied, by the jobs of all lanes.
    pub(crate) fn busy_slots(&self) -> u64 {
        self.lanes.window.stored().messages
    }

    /// See [`LoadReports::follow`]. Does nothing for a plain receiver.
    pub(crate) fn follow_load(&mut self, account: AccountId, connection: ConnectionNumber) -> bool {
        self.is_worker() && self.worker.load_reports.follow(account, connection, &mut self.lanes)
    }

    /// See [`LoadReports::has_changed`].
    pub(crate) fn has_load_changed(&self) -> bool {
        self.worker.load_reports.has_changed(&self.lanes)
    }

    /// See [`LoadReports::report`].
    pub(crate) fn report_load(&mut self) -> bool {
        self.worker.load_reports.report(&mut self.lanes)
    }

    // ---- jobs that the leader of the queues has lent, for which the next leader asks (rule `queue-fencing`) ----

    /// Checks a job that leaves the inbox against the fence of this process, and raises that fence if the job's is
    /// higher. Returns whether the job may begin. A job without a fence always may.
    #[inline]
    fn pass_fence(&self, job: InboxJobId, body: &JobBody) -> bool {
        let Some(fenced) = body.meta().and_then(FencedJob::of) else {
            return true;
        };
        let Some(fence) = &self.worker.fence else {
            return true;
        };

        let is_of_latest_leader = fence.pass(fenced);
        if !is_of_latest_leader {
            return false;
        }
        // If the lane has ended, the leader may have lent the job to another worker.
        if self.lanes.get(job.account).is_none_or(InLane::may_have_lost_jobs) {
            return false;
        }

        observe(|| Step::Began { fence: fenced.fence.get() });
        true
    }

    /// The fenced jobs that are being processed or wait here. Each comes with a flag that is set if the job will never
    /// begin, because it waits in the inbox and its own fence is below `fence`.
    pub(crate) fn fenced_jobs(&self, fence: u64) -> Vec<(FencedJob, bool)> {
        if self.worker.fence.is_none() {
            return Vec::new();
        }

        let mut jobs = Vec::new();
        for job in self.lanes.all().flat_map(|lane| lane.jobs.begun_fenced().values()) {
            jobs.push((*job, false));
        }
        for job in self.buffer.fenced_jobs() {
            let is_fenced_off = job.fence.get() < fence;
            jobs.push((job, is_fenced_off));
        }
        jobs
    }

    /// The fenced jobs that are being processed. Each comes with a flag that is set if the job is an orphan: its lane
    /// has ended or has no connection, so its leader may have given it up (rule `queue-orphans`).
    pub(crate) fn begun_fenced_jobs(&self) -> Vec<(FencedJob, bool)> {
        let mut jobs = Vec::new();
        for lane in self.lanes.all() {
            jobs.extend(lane.jobs.begun_fenced().values().map(|job| (*job, lane.has_orphans())));
        }
        jobs
    }

    /// Settles the fenced jobs that are being processed, because their node stops. If there are any, this also stops the
    /// inbox, so that the application cannot settle them a second time.
    pub(crate) fn give_up_fenced_jobs(&mut self) {
        let mut jobs = Vec::new();
        for (account, lane) in self.lanes.with_accounts() {
            let numbers = lane.jobs.begun_fenced().keys();
            jobs.extend(numbers.map(|&number| InboxJobId { account, number }));
        }
        if jobs.is_empty() {
            return;
        }

        for job in jobs {
            self.settle_job(job, Flags::default(), Some(NackReason::WorkerStopped), None);
        }
        self.hand_back(None, State::Stopped);
    }

    /// Follows the fenced jobs of this process that are cancelled. `None` unless this is the inbox of a worker.
    pub(crate) fn cancelled_jobs(&self) -> Option<watch::Receiver<CancelledJobs>> {
        Some(self.worker.fence.as_ref()?.cancelled.subscribe())
    }

    // ---- statistics ----

    /// Returns the worker's statistics.
    pub(crate) fn activity(&self) -> &Activity {
        &self.worker.activity
    }

    /// Records why a job does not fit the type of the worker.
    pub(crate) fn on_unreadable(&mut self, reason: Arc<str>) {
        self.worker.activity.unreadable = Some(reason);
    }

    /// How many jobs the worker holds at most.
    pub(crate) fn slots(&self) -> u64 {
        self.lanes.window.capacity().messages
    }

    /// How many jobs wait for the application, or are being processed by it.
    pub(crate) fn unsettled_jobs(&self) -> u64 {
        self.lanes.all().map(|lane| lane.jobs.unsettled()).sum()
    }

    /// Returns the number of jobs that the application is running. Buffered jobs are not included, nor are requests
    /// whose answers wait.
    pub(crate) fn begun_jobs(&self) -> u64 {
        self.unsettled_jobs()
            .saturating_sub(self.buffer.jobs() + self.worker.waiting_answers.count())
    }

    // ---- closing, and the graceful shutdown ----

    /// Closes the inbox of a worker, and returns the jobs in it to their senders, for other workers. Jobs that the
    /// worker has removed from the inbox can still be finished, or [returned](Self::return_ready).
    pub(crate) fn return_jobs(&mut self) {
        self.worker.takes_no_jobs = true;
        self.close();

        // A closing worker does not delay the outcomes that it has.
        for account in self.lanes.accounts() {
            self.lanes.send_credit(account);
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

    /// Reports all outcomes that are known, because all lanes are about to be removed.
    pub(super) fn send_last_reports(&mut self) {
        for account in self.lanes.accounts() {
            self.lanes.send_last_reports(account);
            if let Some(lane) = self.lanes.get(account) {
                self.worker.on_lane_removed(account, lane);
            }
        }
    }

    /// Records that another job is shutting the node down and waiting for that. The node must not wait for this job in
    /// turn, or both would deadlock.
    pub(crate) fn stop_within_job(&mut self) {
        self.worker.stopping_jobs += 1;
    }

    /// Whether all jobs are settled but those that [wait for the node to stop](Self::stop_within_job).
    pub(crate) fn has_finished_jobs(&self) -> bool {
        self.unsettled_jobs() <= self.worker.stopping_jobs
    }

    /// Whether all jobs are [finished](Self::has_finished_jobs), and their sending nodes have confirmed the outcomes or
    /// are lost.
    pub(crate) fn is_work_over(&self) -> bool {
        self.has_finished_jobs() && self.lanes.all().all(|lane| lane.jobs.is_confirmed())
    }
}

#[cfg(test)]
#[path = "work_tests.rs"]
mod tests;
