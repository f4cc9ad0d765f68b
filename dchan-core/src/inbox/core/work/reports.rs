//! Sends a worker's job reports to the sending nodes, and retransmits them on a new connection.

use super::Settling;
use crate::{
    LaneId,
    inbox::{
        Source,
        core::{Core, Effect, InLane, State},
    },
    lane::{Epoch, SlotId},
    wire::{Report, ReportAck},
};

impl Core {
    /// Prepares a lane of a worker for connection `epoch`, and [handles](Self::on_features) the features of its sending
    /// node if these have arrived there. Does nothing for a plain receiver. `wants`: that node wants credit.
    pub(in crate::inbox::core) fn attach_worker(
        &mut self,
        slot: SlotId,
        epoch: Epoch,
        wants: bool,
    ) {
        let Some(lane) = self.lanes.get_mut(&slot).filter(|_| self.is_worker) else { return };
        let Source::Remote { upstream, .. } = &lane.source else { return };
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
        let Some(lane) = self.lanes.get_mut(&slot) else { return };
        if !self.is_worker || !lane.inbound.is_attached(epoch) {
            return;
        }
        // A node that settles by number learns from the first report that this is a worker, and requests a slot if a
        // message is waiting.
        let (wants, is_open) = (lane.work.wants && !by_number, !lane.ended);
        lane.work.settling = if by_number { Settling::ByNumber } else { Settling::InOrder };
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
    pub(in crate::inbox::core) fn repeated_reports(
        &mut self,
        slot: SlotId,
        id: LaneId,
        epoch: Epoch,
    ) -> Vec<Report> {
        let Some(lane) = self.lanes.get_mut(&slot) else { return Vec::new() };
        if !lane.inbound.is_attached(epoch) || !std::mem::take(&mut lane.work.must_repeat) {
            return Vec::new();
        }
        let first = Report { lane: id, number: 0, done: Vec::new(), nacked: Vec::new() };
        std::iter::once(first).chain(lane.work.reports.unacked().cloned()).collect()
    }

    /// The new reports for a lane, which the caller sends. Empty if the lane is not in connection `epoch`, or if its
    /// sending node has not announced there that it settles by number.
    pub(in crate::inbox::core) fn reports(
        &mut self,
        slot: SlotId,
        id: LaneId,
        epoch: Epoch,
    ) -> Vec<Report> {
        let Some(lane) = self.lanes.get_mut(&slot) else { return Vec::new() };
        lane.work.report_queued = false;
        if !lane.inbound.is_attached(epoch) || !lane.work.may_report {
            return Vec::new();
        }
        std::iter::from_fn(|| lane.work.reports.next_report(id)).collect()
    }

    /// Reports all outcomes that are known, as all lanes are about to be removed.
    pub(in crate::inbox::core) fn send_last_reports(&mut self) {
        let slots: Vec<SlotId> = self.lanes.keys().copied().collect();
        for slot in slots {
            let Some(InLane { source, inbound, .. }) = self.lanes.get(&slot) else { continue };
            let Source::Remote { lane, upstream, .. } = source.clone() else { continue };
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
        let Some(InLane { work, .. }) = self.lanes.get_mut(&slot) else { return };
        work.reports.on_report_ack(heard.number, heard.counted);
        work.lost |= !heard.counted;
        self.end_if_drained(slot);
        self.settle_state();
    }
}

#[cfg(test)]
#[path = "reports_tests.rs"]
mod tests;
