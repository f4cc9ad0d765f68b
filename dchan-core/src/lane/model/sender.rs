//! The sending nodes of the model.

mod ending;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;

use super::{
    super::{Encoding, Ledger, Message, Meta, Outbound, ReceiptCell},
    Kind, Mutation, Rules, World,
};
use crate::{
    Boot, FrameBatch, LaneId, Namespace, ReceiverId,
    id::ConnectionNumber,
    wire::{Attach, Control, Flags, LaneFrame},
};

/// The size of the largest message that is allowed.
pub(super) const MAX_MESSAGE_BYTES: u64 = 16 << 20;

#[derive(Clone, Debug, Hash)]
pub(super) struct Sender {
    pub(super) alive: bool,
    /// How many messages of the script were accepted.
    pub(super) next: usize,
    pub(super) lanes: BTreeMap<u64, Lane>,
    /// Messages that need another lane, oldest first.
    pub(super) requeued: VecDeque<Stray>,
    /// The sum of the ledgers of lanes that were removed.
    pub(super) done: Ledger,
    pub(super) receipts: BTreeMap<u32, Arc<ReceiptCell>>,
    /// The messages that were put into each lane, including those that have ended, to be compared with what was taken.
    pub(super) assigned: BTreeMap<u64, Vec<u32>>,
    next_lane: u64,
}

/// A lane with what the node and the checks know about it.
#[derive(Clone, Debug, Hash)]
pub(super) struct Lane {
    pub(super) out: Outbound,
    pub(super) r: usize,
    /// Messages below this number were sent at least once.
    pub(super) sent: u64,
    /// How many messages have left the lane because its receiver could not decode them.
    unreadable: u64,
    pub(super) permits: Vec<ConnectionNumber>,
    /// The lane was given up, and the receiving node does not know that yet.
    pub(super) stub: bool,
    stub_said: ConnectionNumber,
    /// The lane has returned messages: older ones must not follow.
    gave_back: bool,
}

/// A message that needs a lane.
#[derive(Clone, Debug, Hash)]
pub(super) struct Stray {
    pub(super) id: u32,
    flags: Flags,
    pieces: Vec<Bytes>,
    receipt: Option<Arc<ReceiptCell>>,
}

impl Lane {
    pub(super) fn has_frames_for(&self, connection: ConnectionNumber) -> bool {
        if self.stub {
            self.stub_said < connection
        } else {
            self.out.has_frames_for(connection)
        }
    }
}

impl Sender {
    pub(super) fn new() -> Self {
        Self {
            alive: true,
            next: 0,
            lanes: BTreeMap::new(),
            requeued: VecDeque::new(),
            done: Ledger::default(),
            receipts: BTreeMap::new(),
            assigned: BTreeMap::new(),
            next_lane: LaneId::FIRST.0,
        }
    }

    /// Whether a message waits for credit.
    pub(super) fn waits(&self, rules: &Rules) -> bool {
        self.alive && (!self.requeued.is_empty() || self.next < rules.script.len())
    }

    pub(super) fn ledger(&self) -> Ledger {
        let mut sum = self.done;
        self.lanes.values().for_each(|lane| sum += lane.out.ledger());
        sum.in_flight += self.requeued.len() as u64;
        sum
    }
}

/// Encodes the number of a message, its length, and whether it can be decoded.
fn body(id: u32, kind: Kind) -> Vec<u8> {
    let mut body = id.to_le_bytes().to_vec();
    body.extend_from_slice(&(kind.size as u32).to_le_bytes());
    body.push(u8::from(kind.bad));
    body.resize(kind.size, id as u8);
    body
}

/// Decodes the number of a message, its length, and whether it can be decoded, from its pieces. `None` if any byte has
/// changed.
pub(super) fn read(pieces: &[Bytes]) -> Option<(u32, u64, bool)> {
    let number = |at: usize| Some(u32::from_le_bytes(pieces[0].get(at..at + 4)?.try_into().ok()?));
    let (id, len) = (number(0)?, number(4)?);
    let found: usize = pieces.iter().map(Bytes::len).sum();
    let mut filling = pieces.iter().flatten().skip(9);
    let whole = found == len as usize && (found > 4096 || filling.all(|byte| *byte == id as u8));
    whole.then_some((id, found as u64, pieces[0][8] == 0))
}

impl World {
    /// Opens missing lanes, and requests credit if a message waits for it.
    pub(super) fn sender_looks_round(&mut self, rules: &Rules, s: usize) {
        let sender = &mut self.senders[s];
        if !sender.waits(rules) {
            // All messages are accepted, and the application flushes.
            sender.lanes.values_mut().for_each(|lane| {
                lane.out.request_flush();
                lane.out.return_unneeded_slots();
            });
            return;
        }
        for (r, receiver) in self.receivers.iter().enumerate() {
            let id = ReceiverId { boot: Boot(receiver.boot), counter: r as u64 };
            let has = |lane: &Lane| lane.out.receiver == id && lane.out.is_open();
            if receiver.is_open() && !sender.lanes.values().any(has) {
                sender.open(id, r);
            }
        }
        let lanes = sender.lanes.values_mut().filter(|lane| lane.out.credit() == 0);
        lanes.for_each(|lane| {
            lane.out.request_credit();
        });
    }

    pub(super) fn send(&mut self, rules: &Rules, s: usize, lane: u64) {
        let sender = &mut self.senders[s];
        let state = sender.lanes.get_mut(&lane).unwrap();
        let assigned = sender.assigned.get_mut(&lane).unwrap();
        if let Some(stray) = sender.requeued.pop_front() {
            assigned.push(stray.id);
            let Stray { flags, pieces, receipt, .. } = stray;
            let meta = Meta { receipt, ..Meta::default() };
            let mut message = Message::encoded(flags, pieces, Encoding::Unknown, meta);
            state.out.adopt(&mut message, MAX_MESSAGE_BYTES).unwrap();
            return;
        }
        let (id, kind) = (sender.next as u32, rules.script[sender.next]);
        let flags = if kind.at_least_once {
            Flags::AT_LEAST_ONCE
        } else {
            Flags::default()
        };
        let receipt = kind.tracked.then(Arc::<ReceiptCell>::default);
        sender.receipts.extend(receipt.clone().map(|cell| (id, cell)));
        let bytes = body(id, kind);
        let encode = |writer: &mut super::super::RecordWriter<'_>| {
            writer.write(&bytes);
            Ok(())
        };
        state
            .out
            .accept(flags, receipt.map(Meta::with_receipt).as_mut(), MAX_MESSAGE_BYTES, encode)
            .unwrap();
        assigned.push(id);
        sender.next += 1;
    }

    pub(super) fn reserve(&mut self, s: usize, lane: u64) {
        let lane = self.senders[s].lanes.get_mut(&lane).unwrap();
        lane.permits.push(lane.out.reserve());
    }

    /// Sends a message with a permit. If the lane has ended, the permit is only dropped, while a router would use
    /// another lane.
    pub(super) fn spend(&mut self, rules: &Rules, s: usize, lane: u64) {
        let connection = self.senders[s].lanes.get_mut(&lane).unwrap().permits.pop().unwrap();
        let waits = self.senders[s].waits(rules);
        let state = self.senders[s].lanes.get_mut(&lane).unwrap();
        state.out.unreserve(connection);
        if waits && state.out.is_open() {
            self.send(rules, s, lane);
        }
    }

    pub(super) fn drop_permit(&mut self, s: usize, lane: u64) {
        let state = self.senders[s].lanes.get_mut(&lane).unwrap();
        let connection = state.permits.remove(0);
        state.out.unreserve(connection);
    }

    pub(super) fn poll(&mut self, s: usize, lane: u64, budget: usize) {
        let state = self.senders[s].lanes.get_mut(&lane).unwrap();
        let link = self.links.get_mut(&(s, state.r)).unwrap();
        if state.stub {
            return state.poll_stub(lane, link);
        }
        let mut batch = FrameBatch::new();
        state.out.poll(link.sender_connection, &mut batch, budget);
        while let Some(frame) = batch.pop() {
            let decoded = LaneFrame::decode(frame.payload.clone()).unwrap();
            // The model's receivers decode nothing, so the types of messages would only multiply its states.
            if let LaneFrame::UnknownType = decoded {
                continue;
            }
            if let LaneFrame::Data(header, _) | LaneFrame::Chunk(header, _) = decoded {
                let end = header.first_seq + u64::from(header.count);
                state.sent = state.sent.max(end);
            }
            assert!(frame.payload.len() <= crate::Frame::MAX);
            link.push_frame(lane, frame.payload);
        }
    }

    pub(super) fn sender_moves(&mut self, rules: &Rules, s: usize, r: usize) {
        let link = self.link(s, r);
        link.sender_connection = link.newest;
        let boot = self.receivers[r].boot;
        let lanes: Vec<u64> = self.senders[s].lanes.keys().copied().collect();
        for lane in lanes {
            let state = self.senders[s].lanes.get_mut(&lane).unwrap();
            if state.r != r {
                continue;
            }
            state.out.detach();
            if rules.hello_names_boot && state.out.receiver.boot != Boot(boot) {
                self.lane_dies(rules, s, lane);
                self.forget(s, lane);
            }
        }
    }

    pub(super) fn control_arrives(
        &mut self,
        rules: &Rules,
        s: usize,
        r: usize,
        connection: ConnectionNumber,
    ) {
        let link = self.link(s, r);
        let control = link.pop_control(connection).unwrap();
        let fenced = rules.mutation != Mutation::NoConnectionFence;
        let connection = if fenced { connection } else { link.sender_connection };
        let waiting = u64::from(self.senders[s].waits(rules));
        let lanes = &mut self.senders[s].lanes;
        let done = match &control {
            Control::Resumed(resumed) => self
                .acknowledge(s, resumed.credit.lane.0, |out| out.on_resumed(connection, resumed)),
            Control::Credit(credit) => {
                self.acknowledge(s, credit.lane.0, |out| out.on_credit(connection, credit))
            }
            Control::Reclaim(id) => {
                if let Some(Lane { out, .. }) = lanes.get_mut(&id.0) {
                    if out.leads_to_worker() {
                        out.on_reclaim_from_worker(connection, waiting);
                    } else {
                        out.on_reclaim(connection);
                    }
                }
                Ok(())
            }
            Control::Report(report) => {
                self.report_arrives(s, r, connection, report);
                Ok(())
            }
            Control::Stop(id) => {
                self.stop_lane(s, id.0);
                Ok(())
            }
            Control::Closed(closed) => {
                self.lane_closed(s, r, closed.lane.0, closed.settled, &closed.skipped)
            }
            Control::NotFound(id) => {
                self.lane_not_found(rules, s, id.0);
                Ok(())
            }
            other => panic!("{other:?} is nothing that a receiver says"),
        };
        if let Err(fault) = done {
            self.fail(format!("the sender found a fault in {control:?}: {fault}"));
        }
    }
}

impl Sender {
    fn open(&mut self, receiver: ReceiverId, r: usize) {
        let id = self.next_lane;
        self.next_lane += 1;
        let out = Outbound::new(LaneId(id), Namespace::new("orders").unwrap(), receiver);
        self.assigned.insert(id, Vec::new());
        let permits = Vec::new();
        let lane = Lane {
            out,
            r,
            sent: 0,
            unreadable: 0,
            permits,
            stub: false,
            stub_said: ConnectionNumber::NONE,
            gave_back: false,
        };
        self.lanes.insert(id, lane);
    }
}

impl Lane {
    fn poll_stub(&mut self, lane: u64, link: &mut super::link::Link) {
        self.stub_said = link.sender_connection;
        let attach = Attach {
            namespace: self.out.namespace.clone(),
            receiver: self.out.receiver,
            fresh: false,
            settled: 0,
            wanting: false,
        };
        for frame in [LaneFrame::Attach(attach), LaneFrame::Fin] {
            link.push_frame(lane, frame.encode_plain().unwrap());
        }
    }
}
