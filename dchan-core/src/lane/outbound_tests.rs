use std::sync::Arc;

use super::*;
use crate::{
    Boot, FrameBatch,
    codec::{EncodeError, schema::SentSchema},
    lane::{
        Content, Encodable, EncodeFault, Encoded, ErasedQueue, ErasedValue, LaneFault, Message,
        Meta, Outcome, PassedObjects, ReceiptCell, RecordWriter, Returned,
    },
    wire::{self, Attach, CHUNK, Flags, LaneFrame, Skipped, Want},
};

#[path = "outbound_close_tests.rs"]
mod close;
#[path = "outbound_jobs_tests.rs"]
mod jobs;
#[path = "outbound_room_tests.rs"]
mod room;
#[path = "outbound_types_tests.rs"]
mod types;
#[path = "outbound_withdraw_tests.rs"]
mod withdraw;

const FIRST: ConnectionNumber = ConnectionNumber(1);
const SECOND: ConnectionNumber = ConnectionNumber(2);
const THIRD: ConnectionNumber = ConnectionNumber(3);

const MAX: u64 = 16 << 20;

fn lane() -> Outbound {
    let receiver = ReceiverId { boot: Boot(7), counter: 1 };
    Outbound::new(LaneId(16), Namespace::new("orders").unwrap(), receiver)
}

fn credit(settled: u64, messages: u64, bytes: u64) -> wire::Credit {
    wire::Credit {
        lane: LaneId(16),
        settled,
        limit_messages: messages,
        limit_bytes: bytes,
        skipped: Skipped::default(),
    }
}

fn polled(lane: &mut Outbound, connection: ConnectionNumber) -> Vec<LaneFrame> {
    let mut batch = FrameBatch::new();
    lane.poll(connection, &mut batch, usize::MAX);
    std::iter::from_fn(|| batch.pop())
        .map(|frame| LaneFrame::decode(frame.payload).unwrap())
        .collect()
}

/// A lane in connection 1 that was granted so much credit.
fn attached(messages: u64, bytes: u64) -> Outbound {
    let mut lane = lane();
    resume(&mut lane, FIRST, 0, credit(0, messages, bytes)).unwrap();
    lane
}

fn resume(
    lane: &mut Outbound,
    connection: ConnectionNumber,
    next_frame: u64,
    credit: wire::Credit,
) -> Result<(), LaneFault> {
    assert!(matches!(polled(lane, connection)[..], [LaneFrame::Attach(_)]));
    lane.on_resumed(connection, &wire::Resumed { largest: MAX, next_frame, credit })
        .map(drop)
}

fn send(lane: &mut Outbound, body: &[u8]) {
    send_as(lane, body, Flags::default(), None);
}

fn send_as(lane: &mut Outbound, body: &[u8], flags: Flags, receipt: Option<Arc<ReceiptCell>>) {
    lane.accept(flags, receipt.map(Meta::with_receipt).as_mut(), MAX, |writer| {
        writer.write(body);
        Ok(())
    })
    .unwrap();
    assert!(lane.ledger().balances());
}

fn tracked(lane: &mut Outbound, body: &[u8]) -> Arc<ReceiptCell> {
    let cell = Arc::<ReceiptCell>::default();
    send_as(lane, body, Flags::default(), Some(cell.clone()));
    cell
}

fn bodies(returned: &[Returned]) -> Vec<Vec<u8>> {
    returned
        .iter()
        .map(|returned| match &returned.message.content {
            Content::Encoded { pieces, .. } => pieces.concat(),
            Content::Value(_) => panic!("a value"),
        })
        .collect()
}

fn account(lane: &Outbound) -> [u64; 5] {
    let Ledger { accepted, taken, unknown, dropped, in_flight, .. } = lane.ledger();
    [accepted, taken, unknown, dropped.decode, in_flight]
}

#[test]
fn a_lane_introduces_itself_once_in_each_connection() {
    let mut lane = lane();
    assert!(lane.has_frames_for(FIRST) && lane.credit() == 0);
    let frames = polled(&mut lane, FIRST);
    let [LaneFrame::Attach(attach)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert!(attach.fresh && attach.wanting && attach.settled == 0);
    assert!(!lane.has_frames_for(FIRST) && polled(&mut lane, FIRST).is_empty());
    lane.on_resumed(
        FIRST,
        &wire::Resumed { largest: MAX, next_frame: 0, credit: credit(0, 5, 100) },
    )
    .unwrap();
    assert_eq!(lane.credit(), 5);
    send(&mut lane, b"a");
    assert_eq!(polled(&mut lane, FIRST).len(), 1);
    lane.on_credit(FIRST, &credit(1, 5, 100)).unwrap();
    let frames = polled(&mut lane, SECOND);
    let [LaneFrame::Attach(attach)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert!(!attach.fresh && attach.settled == 1);
    assert!(!lane.has_frames_for(FIRST) && polled(&mut lane, FIRST).is_empty(), "no way back");
    lane.detach();
    assert!(
        !lane.has_frames_for(SECOND) && polled(&mut lane, SECOND).is_empty(),
        "not even after a cut"
    );
    assert!(lane.has_frames_for(THIRD));
}

#[test]
fn credit_and_answers_of_another_connection_do_not_count() {
    let mut lane = attached(1, 100);
    assert_eq!(polled(&mut lane, SECOND).len(), 1);
    lane.on_credit(FIRST, &credit(0, 9, 900)).unwrap();
    lane.on_resumed(
        FIRST,
        &wire::Resumed { largest: MAX, next_frame: 0, credit: credit(0, 9, 900) },
    )
    .unwrap();
    assert!(!lane.on_reclaim(FIRST));
    assert_eq!(lane.credit(), 0);
    lane.on_resumed(
        SECOND,
        &wire::Resumed { largest: MAX, next_frame: 0, credit: credit(0, 3, 300) },
    )
    .unwrap();
    lane.on_resumed(
        SECOND,
        &wire::Resumed { largest: MAX, next_frame: 0, credit: credit(0, 9, 900) },
    )
    .unwrap();
    assert_eq!(lane.credit(), 3, "the first answer counts");
    lane.on_credit(SECOND, &credit(0, 3, 300)).unwrap();
    assert_eq!(lane.credit(), 3, "said again, it counts once");
    lane.on_credit(FIRST, &credit(0, 9, 900)).unwrap();
    assert!(!lane.on_reclaim(FIRST), "late");
    assert_eq!(lane.credit(), 3);
    send(&mut lane, b"a");
    assert!(!lane.has_frames_for(FIRST) && lane.has_frames_for(SECOND));
}

#[test]
fn credit_that_cannot_be_is_a_fault() {
    let mut lane = attached(9, 900);
    send(&mut lane, b"a");
    assert_eq!(polled(&mut lane, FIRST).len(), 1);
    lane.on_credit(FIRST, &credit(1, 10, 1000)).unwrap();
    let backwards = |what, expected, found| Err(LaneFault::Backwards { what, expected, found });
    let said = lane.on_credit(FIRST, &credit(1, 9, 1000)).map(drop);
    assert_eq!(said, backwards("messages granted", 10, 9));
    let said = lane.on_credit(FIRST, &credit(1, 10, 999)).map(drop);
    assert_eq!(said, backwards("bytes granted", 1000, 999));
    let said = lane.on_credit(FIRST, &credit(0, 10, 1000)).map(drop);
    assert_eq!(said, backwards("messages taken", 1, 0));
    for endless in [credit(1, u64::MAX, 1000), credit(1, 10, u64::MAX)] {
        assert!(matches!(lane.on_credit(FIRST, &endless), Err(LaneFault::Credit { .. })));
    }
    let resumed = resume(&mut lane, SECOND, 1, credit(1, u64::MAX, u64::MAX));
    assert!(matches!(resumed, Err(LaneFault::Credit { .. })));
    assert_eq!(lane.credit(), 0);
}

#[test]
fn an_undecodable_message_is_returned_once() {
    let mut lane = attached(9, 900);
    send(&mut lane, b"a");
    send(&mut lane, b"b");
    assert!(!polled(&mut lane, FIRST).is_empty());
    let said = |settled, skipped: &[u64]| {
        let skipped = skipped.iter().copied().collect();
        wire::Credit { settled, skipped, ..credit(0, 9, 900) }
    };
    let found = lane.on_credit(FIRST, &said(1, &[1])).map(drop);
    assert_eq!(found, Err(LaneFault::Skipped { expected: 1, found: 1 }));
    assert_eq!(bodies(&lane.on_credit(FIRST, &said(1, &[0])).unwrap()), [b"a"]);
    assert!(lane.on_credit(FIRST, &said(2, &[0])).unwrap().is_empty());
    assert_eq!((lane.ledger().taken, lane.ledger().rerouted, lane.unsettled()), (1, 1, 0));
}

#[test]
fn messages_settle_inside_a_segment() {
    let mut lane = attached(9, 100);
    let cells: Vec<_> = (0..5).map(|n| tracked(&mut lane, &[n])).collect();
    assert_eq!(polled(&mut lane, FIRST).len(), 1);
    let skipping = wire::Credit { skipped: Skipped::from_iter([1]), ..credit(3, 9, 100) };
    let unreadable = lane.on_credit(FIRST, &skipping).unwrap();
    assert_eq!(bodies(&unreadable), [[1]]);
    assert!(unreadable[0].message.meta.has_receipt(&cells[1]));
    assert_eq!((account(&lane), lane.settled()), ([5, 2, 0, 0, 2], 3));
    let outcomes: Vec<_> = cells.iter().map(|cell| cell.outcome()).collect();
    let taken = Some(Outcome::Taken);
    assert_eq!(outcomes, [taken, None, taken, None, None]);
    lane.on_credit(FIRST, &credit(3, 9, 100)).unwrap();
    assert_eq!(account(&lane), [5, 2, 0, 0, 2], "old news");
    let found = lane.on_credit(FIRST, &credit(6, 9, 100)).map(drop);
    assert_eq!(found, Err(LaneFault::Settled { expected: 5, found: 6 }));

    let back = lane.on_closed(4, &Skipped::from_iter([1])).unwrap();
    assert_eq!(bodies(&back), [[4]]);
    assert!(back[0].message.flags.has(Flags::REROUTED.with(Flags::TRACKED)));
    assert!(back[0].message.meta.has_receipt(&cells[4]));
    assert_eq!((cells[3].outcome(), cells[4].outcome()), (taken, None));
    assert_eq!(account(&lane), [5, 3, 0, 0, 0]);
    assert!(lane.ledger().rerouted == 2 && !lane.is_open() && !lane.has_frames_for(SECOND));
    assert!(
        lane.abort().is_empty() && lane.on_closed(5, &Skipped::default()).unwrap().is_empty(),
        "late"
    );
    assert_eq!(account(&lane), [5, 3, 0, 0, 0]);
}

#[test]
fn what_is_held_is_freed_frame_by_frame() {
    let mut lane = attached(9, 1 << 20);
    assert_eq!(lane.held(), 0);
    for body in [&b"a"[..], b"bc", &[7; CHUNK + 1]] {
        send(&mut lane, body);
    }
    let large = CHUNK as u64 + 1 + 4;
    assert_eq!(lane.held(), 5 + 6 + large, "a length and flags with each");
    polled(&mut lane, FIRST);
    assert_eq!(lane.held(), 5 + 6 + large, "handed is held");
    lane.on_credit(FIRST, &credit(1, 9, 1 << 20)).unwrap();
    assert_eq!(lane.held(), 5 + 6 + large, "as long as some of the frame is");
    lane.on_credit(FIRST, &credit(2, 9, 1 << 20)).unwrap();
    assert_eq!(lane.held(), large);
    send(&mut lane, b"defg");
    assert_eq!(lane.held(), large + 8);
    let mut stopped = lane.clone();
    assert!(stopped.stop().is_empty());
    assert_eq!(stopped.held(), large + 8, "all stays until the lane is over");
    stopped.on_credit(FIRST, &credit(3, 9, 1 << 20)).unwrap();
    assert_eq!(stopped.held(), 8);
    assert_eq!(stopped.stop().iter().map(|it| it.message.held()).sum::<u64>(), 8);
    assert_eq!(stopped.held(), 0);
    let back = lane.on_closed(2, &Skipped::default()).unwrap();
    assert_eq!(back.iter().map(|it| it.message.held()).sum::<u64>(), large + 8);
    assert_eq!(lane.held(), 0);
}

#[test]
fn a_lane_that_is_cut_has_nothing_to_do_with_its_old_connection() {
    let mut lane = attached(9, 100);
    send(&mut lane, b"handed");
    polled(&mut lane, FIRST);
    send(&mut lane, b"not handed");
    assert_eq!((lane.sent(), lane.unsettled()), (1, 2));
    lane.detach();
    assert!(!lane.has_frames_for(FIRST) && polled(&mut lane, FIRST).is_empty());
    assert!(lane.has_frames_for(SECOND) && lane.credit() == 0);
    resume(&mut lane, SECOND, 0, credit(0, 9, 100)).unwrap();
    assert!(polled(&mut lane, FIRST).is_empty(), "it has gone on elsewhere");
    assert_eq!(polled(&mut lane, SECOND).len(), 2);
}

#[test]
fn frames_that_did_not_arrive_go_again() {
    let mut lane = attached(9, 100);
    for body in [b"a", b"b", b"c"] {
        send(&mut lane, body);
        assert_eq!(polled(&mut lane, FIRST).len(), 1);
    }
    resume(&mut lane, SECOND, 1, credit(1, 2, 100)).unwrap();
    let frames = polled(&mut lane, SECOND);
    let [LaneFrame::Data(header, records)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert_eq!((header.frame_no, header.first_seq, header.count, header.settled), (1, 1, 1, 1));
    assert_eq!(records.clone().next().unwrap().body, &b"b"[..]);
    assert!(!lane.has_frames_for(SECOND), "the other waits for credit");
    lane.on_credit(SECOND, &credit(1, 3, 100)).unwrap();
    assert!(lane.has_frames_for(SECOND) && polled(&mut lane, SECOND).len() == 1);
    assert_eq!(account(&lane), [3, 1, 0, 0, 2]);
}

#[test]
fn a_resume_that_cannot_be_is_a_fault() {
    let mut lane = attached(9, 100);
    for body in [b"a", b"b"] {
        send(&mut lane, body);
        polled(&mut lane, FIRST);
    }
    lane.on_credit(FIRST, &credit(1, 9, 100)).unwrap();
    for (next_frame, fault) in [(0, true), (1, false), (2, false), (3, true)] {
        let mut lane = lane.clone();
        let found = resume(&mut lane, SECOND, next_frame, credit(1, 9, 100));
        assert_eq!(found.is_err(), fault, "at {next_frame}: {found:?}");
    }
    let mut lane = attached(9, 100);
    (0..2).for_each(|_| send(&mut lane, b"a"));
    polled(&mut lane, FIRST);
    lane.on_credit(FIRST, &credit(1, 9, 100)).unwrap();
    let found = resume(&mut lane, SECOND, 0, credit(0, 9, 100));
    let expected = LaneFault::Resume { expected: (1, 1), found: 0 };
    assert_eq!(found, Err(expected), "it is settled in part");
}

#[test]
fn a_lane_that_has_to_send_again_wants_credit() {
    let mut lane = attached(2, 100);
    send(&mut lane, b"a");
    (0..2).for_each(|_| assert!(lane.on_reclaim(FIRST) && !polled(&mut lane, FIRST).is_empty()));
    assert!(!lane.signals.wanting);
    assert!(matches!(
        polled(&mut lane, SECOND)[..],
        [LaneFrame::Attach(Attach { wanting: true, .. })]
    ));
}

#[test]
fn an_idle_lane_stays_away_from_a_new_connection() {
    let mut lane = attached(2, 100);
    lane.on_reclaim(FIRST);
    polled(&mut lane, FIRST);
    lane.detach();
    assert!(!lane.has_frames_for(SECOND));
    assert!(lane.request_credit() && lane.has_frames_for(SECOND));
    assert!(matches!(
        polled(&mut lane, SECOND)[..],
        [LaneFrame::Attach(Attach { wanting: true, .. })]
    ));
}

struct Text(&'static str);

impl ErasedValue for Text {
    fn value(&self) -> &dyn Encodable {
        &self.0
    }
    fn encode(
        &self,
        writer: &mut RecordWriter<'_>,
        _: &SentSchema,
    ) -> Result<Encoded, EncodeError> {
        writer.write(self.0.as_bytes());
        let encoded = Encoded { shape: 1, passed: None };
        if self.0.is_empty() {
            Err(EncodeError::Panicked)
        } else {
            Ok(encoded)
        }
    }
    fn log_len_for(&self, _: u64) -> Result<usize, EncodeError> {
        Ok(0)
    }
    fn encode_described(
        &self,
        _: &mut RecordWriter<'_>,
    ) -> Result<Option<Box<PassedObjects>>, EncodeError> {
        unreachable!("the lane has a number for the type")
    }
    fn size(&self) -> u64 {
        self.0.len() as u64
    }
    fn into_queue(self: Box<Self>, _: Flags, _: Option<Box<Meta>>) -> Box<dyn ErasedQueue> {
        unreachable!("there is no receiver in this process")
    }
}

#[test]
fn a_value_is_adopted_or_leaves_no_trace() {
    let mut lane = attached(2, 100);
    let value = |text| {
        let content = Content::Value(Box::new(Text(text)));
        Message { flags: Flags::REROUTED, content, meta: Meta::with_receipt(Arc::default()) }
    };
    assert_eq!(lane.adopt(&mut value("a"), MAX), Ok(()));
    let fails = EncodeError::Panicked;
    assert_eq!(lane.adopt(&mut value(""), MAX), Err(EncodeFault::Encode(fails)));
    assert_eq!(
        lane.adopt(&mut value("too large"), 3),
        Err(EncodeFault::TooLarge { len: 9, max: 3 })
    );
    assert_eq!(lane.ledger().in_flight, 1);
    let frames = polled(&mut lane, FIRST);
    let [LaneFrame::TypeSchema(_), LaneFrame::Data(_, records)] = &frames[..] else {
        panic!("{frames:?}")
    };
    let flags: Vec<_> = records.clone().map(|record| record.flags).collect();
    assert_eq!(flags, [Flags::REROUTED.with(Flags::TRACKED)]);
}

#[test]
fn a_lane_keeps_its_room_until_it_is_told_to_give_it_back() {
    let mut lane = attached(100, 1 << 20);
    send(&mut lane, &[1; 50_000]);
    assert_eq!(polled(&mut lane, FIRST).len(), 1);
    lane.release_memory();
    assert!(!lane.has_spare_memory(), "it is in use");
    lane.on_credit(FIRST, &credit(1, 200, 2 << 20)).unwrap();
    assert!(lane.has_spare_memory(), "the next message may come at once");
    lane.release_memory();
    assert!(!lane.has_spare_memory());
}

#[test]
fn what_is_larger_than_the_receiver_takes_is_refused_and_leaves_no_trace() {
    let (mut lane, small) = (lane(), CHUNK as u64 + 10);
    polled(&mut lane, FIRST);
    let credit = credit(0, 9, 9 << 20);
    lane.on_resumed(FIRST, &wire::Resumed { next_frame: 0, largest: small, credit })
        .unwrap();
    let body = vec![7; small as usize + 1];
    let mut accept = |body: &[u8]| {
        lane.accept(Flags::default(), None, MAX, |writer| {
            writer.write(body);
            Ok(())
        })
    };
    assert_eq!(accept(&body), Err(EncodeFault::TooLarge { len: small + 1, max: small }));
    assert_eq!(accept(&body[1..]), Ok(()));
    assert_eq!(accept(b"a"), Ok(()));
    assert_eq!((lane.unsettled(), lane.unsent_bytes()), (2, small + 1));
}
