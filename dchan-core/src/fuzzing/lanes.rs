//! Both ends of a lane, with a peer that sends anything.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use rangemap::RangeSet;

use super::{Input, check_error};
use crate::{
    Boot, FrameBatch, LaneId, Namespace, NodeId, ReceiverId,
    headers::HeaderBlock,
    id::ConnectionNumber,
    inbox::{AckUrgency, Batch, Body, Core, InPlace, Inbox, LostSender, Next, Source, Upstream},
    lane::{AccountId, LaneFault, Outbound, Volume},
    wire::{
        CHUNK, Chunk, Closed, Credit, DataHeader, Flags, HEADER, LaneFrame, RECORD_HEADER,
        ReceiverKind, Report, Resumed, Skipped, TypeSchema, Want, put_record_header,
    },
};

/// The most lanes to one receiver.
const LANES: usize = 6;

/// Feeds in frames to a receiver on this node, or control messages for a lane of this node.
pub fn lane_events(data: &[u8]) {
    let mut input = Input::new(data);
    if input.flag() {
        Receiving::new(&mut input).run(&mut input)
    } else {
        sending(&mut input)
    }
}

pub(super) fn namespace() -> Namespace {
    Namespace::new("fuzz").expect("a name")
}

pub(super) fn receiver() -> ReceiverId {
    ReceiverId { boot: Boot(1), counter: 1 }
}

// ---- a receiver on this node ----

struct Receiving {
    inbox: Arc<Inbox>,
    in_place: InPlace,
    capacity: Volume,
    largest: u64,
    /// The lanes, with what a correct sender would send next.
    lanes: Vec<Lane>,
    connection: ConnectionNumber,
    present: Option<(Volume, Volume)>,
}

struct Lane {
    account: AccountId,
    frame_no: u64,
    seq: u64,
}

fn urgency(input: &mut Input<'_>) -> AckUrgency {
    [AckUrgency::None, AckUrgency::Soon, AckUrgency::Now][usize::from(input.byte() % 3)]
}

/// An upstream that discards everything.
pub(super) struct Nobody;

impl Upstream for Nobody {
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
        false
    }
}

impl Receiving {
    fn new(input: &mut Input<'_>) -> Self {
        let capacity = Volume::new(1 << (input.byte() % 12), 1 << (10 + input.byte() % 10));
        let largest = 1 << (10 + input.byte() % 12);
        let inbox =
            Inbox::new(receiver(), namespace(), capacity, largest, input.flag(), Arc::default());
        let in_place = InPlace::default();
        Self {
            inbox,
            in_place,
            capacity,
            largest,
            lanes: Vec::new(),
            connection: ConnectionNumber(1),
            present: None,
        }
    }

    fn run(mut self, input: &mut Input<'_>) {
        while !input.is_empty() {
            self.step(input);
            self.check();
        }
        self.inbox.hand_back_all();
    }

    fn step(&mut self, input: &mut Input<'_>) {
        let what = input.byte() % 16;
        match what {
            0 if self.lanes.len() < LANES => self.open(input),
            0..=3 => self.take(input),
            4 => self.inbox.record_taken(urgency(input)),
            5 if input.byte() == 9 => self.inbox.with(|core| core.close()),
            _ if self.lanes.is_empty() => self.open(input),
            _ => {
                let at = usize::from(input.byte()) % self.lanes.len();
                self.say(at, what, input);
            }
        }
    }

    fn open(&mut self, input: &mut Input<'_>) {
        let id = LaneId(LaneId::FIRST.0 + self.lanes.len() as u64);
        let source = Source::Remote { node: NodeId(2), lane: id, upstream: Arc::new(Nobody) };
        let attach = self.attach(input);
        let account = self.inbox.with(|core| core.open(source, self.connection, &attach));
        self.lanes.extend(account.map(|account| Lane { account, frame_no: 0, seq: 0 }));
    }

    fn attach(&self, input: &mut Input<'_>) -> crate::wire::Attach {
        let (settled, wanting) = (input.number(), input.flag());
        crate::wire::Attach {
            namespace: namespace(),
            receiver: receiver(),
            fresh: true,
            settled,
            wanting,
        }
    }

    /// Takes some of the messages, as an application would.
    fn take(&mut self, input: &mut Input<'_>) {
        let Some((consumed, all)) = self.present else {
            if let Next::Batch(batch) = self.inbox.next(None) {
                self.begin(&batch);
            }
            return;
        };
        if consumed.messages == all.messages {
            self.present = None;
            if let Some(batch) = self.inbox.end_batch(urgency(input), None) {
                self.begin(&batch);
            }
            return;
        }
        let last = consumed.messages + 1 == all.messages;
        let bytes = if last { all.bytes - consumed.bytes } else { 0 };
        let next = consumed + Volume::new(1, bytes);
        if input.byte() < 64 {
            self.inbox.skip(bytes, None);
        } else {
            self.inbox.advance(next);
        }
        self.present = Some((next, all));
    }

    fn begin(&mut self, batch: &Batch) {
        if let Body::Records(records) = &batch.body {
            assert_eq!(records.clone().count() as u64, batch.count);
        }
        self.present = Some((Volume::default(), Volume::new(batch.count, batch.bytes)));
    }

    fn say(&mut self, at: usize, what: u8, input: &mut Input<'_>) {
        let Lane { account, frame_no, seq } = self.lanes[at];
        let connection = ConnectionNumber(input.near(self.connection.0));
        let said = match what {
            6..=10 => {
                let (header, records) = self.records(frame_no, seq, input);
                let put = |core: &mut Core| {
                    core.on_data(account, connection, &header, records, &self.in_place)
                };
                let said = self.inbox.with(put);
                self.lanes[at].frame_no += 1;
                self.lanes[at].seq += u64::from(header.count);
                said
            }
            11 | 12 => {
                let total = input.number() % (2 * self.largest);
                let len = input.near(total.min(CHUNK as u64)).min(2 * CHUNK as u64);
                let (first, last) = (input.byte() < 200, input.byte() < 128);
                let header = DataHeader {
                    frame_no: input.near(frame_no),
                    first_seq: input.near(seq),
                    count: last.into(),
                    settled: 0,
                };
                let body = Bytes::from(vec![0; len as usize]);
                let chunk = Chunk { first, last, flags: Flags::default(), total, body };
                self.lanes[at].frame_no += 1;
                self.lanes[at].seq += u64::from(last);
                self.inbox.with(|core| core.on_chunk(account, connection, &header, chunk))
            }
            13 => {
                let want = Want {
                    returned_messages: input.number(),
                    returned_bytes: input.number(),
                    wanting: input.flag(),
                    need_bytes: input.number(),
                    flush_below: input.number(),
                };
                self.inbox.with(|core| core.on_want(account, connection, &want))
            }
            14 => {
                self.connection.0 += u64::from(input.flag());
                let attach = self.attach(input);
                self.inbox.with(|core| core.attach(account, self.connection, &attach));
                Ok(())
            }
            _ => {
                let what = input.byte();
                match what % 3 {
                    _ if what >= 250 => {
                        self.inbox.with(|core| core.on_unknown_type(account, connection))
                    }
                    _ if what >= 240 => {
                        let schema = TypeSchema {
                            number: input.byte(),
                            update: vec![input.byte(); 9].into(),
                        };
                        self.inbox.with(|core| core.on_schema(account, connection, &schema));
                    }
                    0 => self.inbox.with(|core| core.detach(account)),
                    1 => self.inbox.with(|core| core.on_fin(account, connection)),
                    _ => {
                        let sender = if connection.0.is_multiple_of(2) {
                            LostSender::MayAsk
                        } else {
                            LostSender::NeverAsks
                        };
                        self.inbox.with(|core| core.sender_lost(account, sender));
                    }
                }
                Ok(())
            }
        };
        if let Err(fault) = said {
            check_error(&fault);
            self.inbox.with(|core| core.sender_lost(account, LostSender::NeverAsks));
        }
    }

    fn records(
        &self,
        frame_no: u64,
        seq: u64,
        input: &mut Input<'_>,
    ) -> (DataHeader, crate::wire::Records) {
        let (count, len) = (1 + input.byte() % 32, usize::from(input.byte()) * 8);
        let mut bytes = Vec::new();
        for _ in 0..count {
            let mut header = [0; RECORD_HEADER];
            put_record_header(&mut header, len, Flags::default());
            bytes.extend_from_slice(&header);
            bytes.resize(bytes.len() + len, 0);
        }
        let header = DataHeader {
            frame_no: input.near(frame_no),
            first_seq: input.near(seq),
            count: input.near(count.into()) as u32,
            settled: input.near(0),
        };
        (header, crate::wire::Records(bytes.into()))
    }

    /// The receiver must not hold more than it has granted.
    fn check(&self) {
        let (queued, lanes) = (self.inbox.queued(), self.lanes.len() as u64);
        let messages = self.capacity.messages.max(lanes);
        // A message may be larger by the entries of its sending node.
        let largest = self.largest + HeaderBlock::NODE as u64;
        let bytes = self.capacity.bytes.max(lanes) + lanes * CHUNK as u64 + largest;
        assert!(queued.messages <= messages, "{queued:?} of {:?}", self.capacity);
        assert!(queued.bytes <= bytes, "{queued:?} of {:?} and {}", self.capacity, self.largest);
    }
}

// ---- a lane of this node ----

fn sending(input: &mut Input<'_>) {
    let mut lane = Outbound::new(LaneId::FIRST, namespace(), receiver());
    let (mut connection, mut frames, mut sent) = (ConnectionNumber(1), 0, 0);
    while !input.is_empty() && lane.is_open() {
        let faulty = match input.byte() % 12 {
            0..=2 => {
                if lane.credit() > 0 {
                    let len = usize::from(input.byte()) * if input.byte() < 16 { 512 } else { 4 };
                    let flags = Flags::of_byte(input.byte() & 8);
                    let accepted = lane.accept(flags, None, 1 << 20, |writer| {
                        writer.write(&vec![0; len]);
                        Ok(())
                    });
                    assert!(accepted.is_ok() || len > CHUNK, "{len} bytes fit into a frame");
                }
                Ok(())
            }
            3 | 4 => {
                let mut batch = FrameBatch::new();
                lane.poll(connection, &mut batch, 1 + usize::from(input.byte()) * 1024);
                while let Some(frame) = batch.pop() {
                    let len = frame.payload.len();
                    assert!(len <= HEADER + Chunk::FIELDS + 2 * CHUNK, "a frame of {len} bytes");
                    let frame = LaneFrame::decode(frame.payload).expect("what is sent");
                    sent += frame.messages();
                    frames +=
                        u64::from(matches!(frame, LaneFrame::Data(..) | LaneFrame::Chunk(..)));
                }
                Ok(())
            }
            5 => {
                lane.detach();
                connection = connection.next();
                Ok(())
            }
            6 => {
                let (next_frame, largest) = (input.near(frames), 1 << (10 + input.byte() % 12));
                let resumed = Resumed { next_frame, largest, credit: credit(&lane, input) };
                frames = frames.min(resumed.next_frame);
                lane.on_resumed(connection, &resumed).map(drop)
            }
            7 | 8 => lane.on_credit(connection, &credit(&lane, input)).map(drop),
            9 => {
                lane.on_reclaim(connection);
                Ok(())
            }
            10 if input.byte() > 200 => {
                lane.stop();
                Ok(())
            }
            10 => {
                lane.request_credit();
                Ok(())
            }
            _ if input.byte() > 200 => {
                let Credit { settled, skipped, .. } = credit(&lane, input);
                lane.on_closed(settled, &skipped).map(drop)
            }
            _ => Ok(()),
        };
        end_if_faulty(&mut lane, faulty);
    }
    lane.abort();
    end_if_faulty(&mut lane, Ok(()));
    assert_eq!(lane.ledger().in_flight, 0, "{sent} were handed");
}

fn end_if_faulty(lane: &mut Outbound, said: Result<(), LaneFault>) {
    if let Err(fault) = said {
        check_error(&fault);
        lane.abort();
    }
    let ledger = lane.ledger();
    let gone = ledger.taken + ledger.unknown + ledger.dropped.total() + ledger.rerouted;
    assert_eq!(ledger.accepted, gone + ledger.in_flight, "{ledger}");
    assert!(lane.is_held_volume_exact());
}

fn credit(lane: &Outbound, input: &mut Input<'_>) -> Credit {
    let settles = u64::from(input.byte() % 4);
    let settled = input.near(lane.settled() + settles);
    let gap = |at| if at == 0 { lane.settled() } else { 1 };
    let gaps = (0..input.byte() % 6).map(|at| (input.near(gap(at)), input.near(1)));
    let skipped = Skipped::try_from(gaps.collect::<Vec<_>>()).unwrap_or_default();
    let limit_messages = input.near(lane.sent() + 64);
    let limit_bytes = input.near((lane.sent() + 64) * 1024);
    Credit { lane: LaneId::FIRST, settled, limit_messages, limit_bytes, skipped }
}
