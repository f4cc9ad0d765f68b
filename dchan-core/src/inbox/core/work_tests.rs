use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use rangemap::RangeSet;

use super::*;
use crate::{
    Boot, LaneId, Namespace, NodeId, ReceiverId,
    id::ConnectionNumber,
    inbox::{Inbox, InboxJobId, Source, Upstream},
    lane::Volume,
    wire::{Attach, Closed, Control, Credit, Flags, ReceiverKind, Report, Resumed},
};

const LANE: LaneId = LaneId(17);

/// A connection that discards everything.
struct Silent;

impl Upstream for Silent {
    fn kind(&self, _: ConnectionNumber, _: LaneId, _: ReceiverKind) {}
    fn resumed(&self, _: ConnectionNumber, _: Resumed) {}
    fn credit(&self, _: ConnectionNumber, _: Credit) {}
    fn send_credit(&self, _: ConnectionNumber, _: LaneId) {}
    fn piggyback_credit(&self, _: ConnectionNumber, _: LaneId) {}
    fn stop(&self, _: ConnectionNumber, _: LaneId) {}
    fn report(&self, _: ConnectionNumber, _: Report) {}
    fn closed(&self, _: ConnectionNumber, _: Closed) {}
    fn done_late(&self, _: ConnectionNumber, _: LaneId, _: &RangeSet<u64>) {}
    fn is_late(&self, _: LaneId, _: u64) -> bool {
        false
    }
    fn counts_late(self: Arc<Self>, _: LaneId, _: u64) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }
    fn flush_at_heartbeat(&self, _: &Weak<Inbox>) -> bool {
        true
    }
}

/// An inbox of a worker, and what opens a lane to it.
fn worker() -> (std::sync::Arc<Inbox>, Source, Attach) {
    let id = ReceiverId { boot: Boot(1), counter: 1 };
    let name = Namespace::new("jobs").unwrap();
    let capacity = Volume::new(10, 1000);
    let inbox = Inbox::new(id, name.clone(), capacity, 1000, false, std::sync::Arc::default());
    inbox.with(|core| core.set_worker(capacity));
    let attach = Attach { namespace: name, receiver: id, fresh: true, settled: 0, wanting: false };
    let upstream = std::sync::Arc::new(Silent);
    (inbox, Source::Remote { node: NodeId(2), lane: LANE, upstream }, attach)
}

fn done(core: &mut Core, account: AccountId, number: u64) -> u64 {
    core.settle_job(InboxJobId { account, number }, Flags::default(), None, None)
        .unwrap()
}

/// The confirmation of a report covers all before it. So after a break these must have been repeated first.
#[test]
fn no_report_overtakes_those_that_the_last_connection_has_lost() {
    let (inbox, source, attach) = worker();
    inbox.with(|core| {
        let account = core.open(source, ConnectionNumber(1), &attach).unwrap();
        let first = done(core, account, 0);
        assert_eq!(
            core.lanes
                .get_mut(account)
                .unwrap()
                .new_reports(LANE, ConnectionNumber(1))
                .len(),
            1
        );

        core.attach(account, ConnectionNumber(2), &attach);
        let second = done(core, account, 1);
        assert_eq!(due_reports(core, account, ConnectionNumber(2)), [0, first, second]);
    });
}

/// A transport may bring the `Fin` of a lane before the writer has fetched its reports.
#[test]
fn a_lane_that_ends_right_after_it_was_resumed_gets_its_reports() {
    let (inbox, source, attach) = worker();
    inbox.with(|core| {
        let account = core.open(source, ConnectionNumber(1), &attach).unwrap();
        let report = done(core, account, 0);
        core.attach(account, ConnectionNumber(2), &attach);
        core.on_fin(account, ConnectionNumber(2));
        assert_eq!(due_reports(core, account, ConnectionNumber(2)), [0, report]);
    });
}

/// The numbers of the reports that the writer of `connection` would send now.
fn due_reports(core: &mut Core, account: AccountId, connection: ConnectionNumber) -> Vec<u64> {
    let mut numbers = Vec::new();
    for control in core.due(account, LANE, connection) {
        if let Control::Report(report) = control {
            numbers.push(report.number);
        }
    }
    numbers
}
