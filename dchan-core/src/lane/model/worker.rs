//! Receivers that are workers: how they report outcomes, and how sending nodes handle the reports.

use super::{
    super::{Reports, Volume},
    Rules, World,
    receiver::{Entry, Key},
};
use crate::{
    LaneId,
    base::retry::Failure,
    id::ConnectionNumber,
    wire::{Control, Flags, NackReason, Report, ReportAck},
};

/// The lane number that stands for the control messages of a sending node.
pub(super) const CONTROL: u64 = 0;

/// What a worker knows of a lane.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Work {
    pub(super) reports: Reports,
    /// Jobs that have arrived and are not settled.
    pub(super) open: u64,
}

impl Work {
    pub(super) fn is_over(&self) -> bool {
        self.open == 0 && self.reports.all_acked()
    }
}

impl World {
    /// Begins or resumes the lane of a worker in a connection: sends the first report, and repeats unconfirmed ones.
    pub(super) fn introduce_worker(&mut self, r: usize, key: Key) {
        let first = Report { lane: LaneId(key.1), number: 0, done: Vec::new(), nacked: Vec::new() };
        let again = self.receivers[r].lanes[&key].work.reports.unacked().cloned();
        for report in std::iter::once(first).chain(again).collect::<Vec<_>>() {
            self.say(r, key.0, &Control::Report(report));
        }
    }

    /// Ends a job: the first or the last one, as jobs may end in any order.
    pub(super) fn end_job(&mut self, rules: &Rules, r: usize, last: bool, fails: bool) {
        let inbox = &mut self.receivers[r].inbox;
        let entry = if last { inbox.pop_back() } else { inbox.pop_front() }.unwrap();
        let Entry { key, id, number, good, flags, .. } = entry;
        self.check_assigned(key, id, number);
        let fails = fails && good;
        let nacked = match (good, fails) {
            (false, _) => Some(NackReason::Undecodable),
            (true, true) => Some(NackReason::Failed("x".into())),
            (true, false) => None,
        };
        if fails {
            self.faults.failures -= 1;
        } else {
            self.count_taken(rules, key, id, good, flags);
        }
        self.receivers[r].settle_job(&entry, nacked);
        self.close_if_done(r, key);
    }

    /// A sending node handles a report.
    pub(super) fn report_arrives(
        &mut self,
        s: usize,
        r: usize,
        connection: ConnectionNumber,
        report: &Report,
    ) {
        let (lane, number) = (report.lane.0, report.number);
        let Some(state) = self.senders[s].lanes.get_mut(&lane).filter(|lane| !lane.stub) else {
            return self.say_heard(s, r, ReportAck { lane: LaneId(lane), number, counted: false });
        };
        let mut nacked = Vec::new();
        match state.out.on_report(connection, report, &mut nacked) {
            Ok(true) if number > 0 => {
                self.say_heard(s, r, ReportAck { lane: LaneId(lane), number, counted: true });
            }
            Ok(_) => {}
            Err(fault) => self.fail(format!("the sender found a fault in {report:?}: {fault}")),
        }
        for super::super::Returned { message, failure, .. } in nacked {
            let begun = matches!(failure, Some(Failure::Failed(..) | Failure::WorkerStopped));
            if failure == Some(Failure::Unreadable) {
                // There is no other worker.
                self.senders[s].done.dropped.decode += 1;
                message.meta.settle(super::super::Outcome::Undecodable);
            } else if begun && !message.flags.has(Flags::AT_LEAST_ONCE) {
                // The message gets no other attempt.
                self.senders[s].done.dropped.failed += 1;
                message.meta.settle(super::super::Outcome::Failed);
            } else {
                self.take_in_stray(s, message);
            }
        }
    }

    fn say_heard(&mut self, s: usize, r: usize, heard: ReportAck) {
        let payload = Control::ReportAck(heard).encode(Vec::new()).into();
        self.link(s, r).push_frame(CONTROL, payload);
    }

    /// A worker handles the confirmation of its reports.
    pub(super) fn heard_arrives(&mut self, s: usize, r: usize, mut payload: bytes::Bytes) {
        let Ok(Some(Control::ReportAck(heard))) = Control::decode_next(&mut payload) else {
            panic!("senders say nothing else");
        };
        let key = (s, heard.lane.0);
        if let Some(lane) = self.receivers[r].lanes.get_mut(&key) {
            lane.work.reports.on_report_ack(heard.number, heard.counted);
        }
        self.close_if_done(r, key);
    }
}

impl super::Receiver {
    /// Frees the slot of a job, and records its outcome for the next report.
    pub(super) fn settle_job(&mut self, job: &Entry, nacked: Option<NackReason>) {
        let Some(lane) = self.lanes.get_mut(&job.key) else {
            return;
        };
        lane.work.open -= 1;
        match nacked {
            None => lane.work.reports.add_done(job.number),
            Some(why) => lane.work.reports.add_nacked(job.number, why),
        }
        if let Some(account) = lane.account {
            self.window.on_taken(account, Volume::new(1, job.len));
        }
    }
}
