use super::*;
use crate::wire::put_record_header;

const MAX: u64 = 1 << 20;

const FIRST: ConnectionNumber = ConnectionNumber(1);
const SECOND: ConnectionNumber = ConnectionNumber(2);
const THIRD: ConnectionNumber = ConnectionNumber(3);
const FOURTH: ConnectionNumber = ConnectionNumber(4);

fn records(bodies: &[&[u8]]) -> Records {
    let mut all = bytes::BytesMut::new();
    for body in bodies {
        let mut header = [0; 4];
        put_record_header(&mut header, body.len(), Flags::default());
        all.extend_from_slice(&header);
        all.extend_from_slice(body);
    }
    Records(all.freeze())
}

fn header(frame_no: u64, first_seq: u64, count: u32) -> DataHeader {
    DataHeader { frame_no, first_seq, count, settled: 0 }
}

fn chunk(first: bool, last: bool, total: u64, len: usize) -> Chunk {
    Chunk { first, last, flags: Flags::TRACKED, total, body: Bytes::from(vec![7; len]) }
}

/// Admits all messages, as if there were always credit.
fn free(_: Volume) -> Result<(), LaneFault> {
    Ok(())
}

fn attached() -> Inbound {
    let mut inbound = Inbound::default();
    assert!(inbound.attach(FIRST, 0));
    inbound
}

#[test]
fn messages_come_in_order_and_are_counted() {
    let mut inbound = attached();
    let (arrival, bytes) = inbound
        .on_data(FIRST, &header(0, 0, 2), records(&[b"ab", b"c"]), free)
        .unwrap()
        .unwrap();
    assert_eq!((arrival.count, bytes), (2, 3));
    assert!(
        inbound
            .on_data(FIRST, &header(1, 2, 1), records(&[b""]), free)
            .unwrap()
            .is_some()
    );
    assert_eq!((inbound.received(), inbound.next_frame(), inbound.settled()), (3, 2, 0));
    inbound.take(3);
    assert!(inbound.is_drained() && !inbound.is_finished());
}

#[test]
fn what_does_not_follow_is_a_fault() {
    let mut inbound = attached();
    let data = |inbound: &mut Inbound, header| {
        inbound
            .on_data(FIRST, &header, records(&[b"a"]), free)
            .map(|arrival| arrival.is_some())
    };
    let found = data(&mut inbound, header(1, 0, 1));
    assert_eq!(found, Err(LaneFault::Frame { expected: 0, found: 1 }));
    let found = data(&mut inbound, header(0, 1, 1));
    assert_eq!(found, Err(LaneFault::Sequence { expected: 0, found: 1 }));
    assert!(matches!(data(&mut inbound, header(0, 0, 2)), Err(LaneFault::Wire(_))));
    let fault = LaneFault::Credit { what: "messages", expected: 0, found: 1 };
    let none = |_| Err(fault.clone());
    let found = inbound.on_data(FIRST, &header(0, 0, 1), records(&[b"a"]), none).map(|_| ());
    assert_eq!(found, Err(fault.clone()));
    let part = chunk(true, true, 1, 1);
    assert_eq!(inbound.on_chunk(FIRST, &header(0, 0, 1), part, MAX, none).map(|_| ()), Err(fault));
    assert_eq!((inbound.next_frame(), inbound.is_drained()), (0, true), "a fault changes nothing");
    assert_eq!(data(&mut inbound, header(0, 0, 1)), Ok(true));
    inbound.on_fin(FIRST);
    assert_eq!(data(&mut inbound, header(1, 1, 1)), Err(LaneFault::Finished));
}

#[test]
fn only_the_present_connection_counts_and_there_is_no_way_back() {
    let mut inbound = attached();
    let one = |inbound: &mut Inbound, connection| {
        inbound
            .on_data(connection, &header(0, 0, 1), records(&[b"a"]), free)
            .unwrap()
            .is_some()
    };
    inbound.detach();
    assert!(
        !one(&mut inbound, FIRST)
            && !inbound.is_attached(FIRST)
            && !inbound.is_attached(ConnectionNumber::NONE)
    );
    assert!(!inbound.attach(FIRST, 0), "the connection that was cut");
    assert!(inbound.attach(THIRD, 0) && inbound.is_attached(THIRD));
    assert!(!inbound.attach(SECOND, 0) && inbound.is_attached(THIRD));
    assert!(!one(&mut inbound, FIRST) && !one(&mut inbound, SECOND) && !one(&mut inbound, FOURTH));
    inbound.on_fin(SECOND);
    assert!(!inbound.is_finished());
    let outcome =
        inbound.on_chunk(SECOND, &header(0, 0, 0), chunk(true, false, 1 << 17, CHUNK), MAX, free);
    assert!(matches!(outcome, Ok(ChunkOutcome::Ignored)));
    assert!(one(&mut inbound, THIRD));
    inbound.on_fin(THIRD);
    assert!(inbound.is_finished());
    assert!(inbound.attach(FOURTH, 0) && !inbound.is_finished(), "the sender says it again");
}

#[test]
fn a_large_message_is_put_together() {
    let mut inbound = attached();
    let total = 2 * CHUNK as u64 + 5;
    for (at, last, len) in [(0, false, CHUNK), (1, false, CHUNK), (2, true, 5)] {
        let part = chunk(at == 0, last, total, len);
        let outcome = inbound.on_chunk(FIRST, &header(at, 0, u32::from(last)), part, MAX, free);
        let done = match outcome.unwrap() {
            ChunkOutcome::Ignored => panic!("the chunk is of this connection"),
            ChunkOutcome::Stored => None,
            ChunkOutcome::Completed(arrival) => Some(arrival),
        };
        assert_eq!(done.is_some(), last);
        let Some(Arrival { count: 1, body: ArrivalBody::Large { flags, pieces } }) = done else {
            continue;
        };
        assert_eq!(flags, Flags::TRACKED);
        assert_eq!(pieces.concat(), vec![7; total as usize]);
    }
    assert_eq!((inbound.received(), inbound.next_frame()), (1, 3));
}

#[test]
fn a_large_message_that_is_cut_begins_anew() {
    for supersede in [false, true] {
        let mut inbound = attached();
        let total = 2 * CHUNK as u64;
        assert!(inbound.on_data(FIRST, &header(0, 0, 1), records(&[b"a"]), free).is_ok());
        let first = || chunk(true, false, total, CHUNK);
        assert!(inbound.on_chunk(FIRST, &header(1, 1, 0), first(), MAX, free).is_ok());
        assert_eq!(inbound.next_frame(), 2);
        if !supersede {
            inbound.detach();
        }
        assert!(inbound.attach(SECOND, 0));
        assert_eq!((inbound.next_frame(), inbound.received()), (1, 1));
        assert!(inbound.on_chunk(SECOND, &header(1, 1, 0), first(), MAX, free).is_ok());
        let last = chunk(false, true, total, CHUNK);
        let outcome = inbound.on_chunk(SECOND, &header(2, 1, 1), last, MAX, free);
        assert!(matches!(outcome, Ok(ChunkOutcome::Completed(_))));
    }
}

#[test]
fn parts_that_do_not_fit_are_faults() {
    let (total, len) = (2 * CHUNK as u64, CHUNK);
    let part =
        |part, count| attached().on_chunk(FIRST, &header(0, 0, count), part, MAX, free).map(|_| ());
    assert_eq!(part(chunk(true, false, total, len), 0), Ok(()));
    assert!(part(chunk(false, false, total, len), 0).is_err(), "no beginning");
    assert!(part(chunk(true, false, total, len - 1), 0).is_err(), "a crumb");
    assert!(part(chunk(true, true, total, len), 1).is_err(), "not the last");
    assert!(part(chunk(true, false, len as u64, len), 0).is_err(), "the last, not named so");
    assert!(part(chunk(true, false, total, len), 1).is_err(), "its count");
    let found = part(chunk(true, false, MAX + 1, len), 0);
    let expected = WireError::TooLarge { expected: MAX, found: MAX + 1 };
    assert_eq!(found, Err(LaneFault::Wire(expected)));
    assert_eq!(part(chunk(true, false, MAX, len), 0), Ok(()));

    let mut inbound = attached();
    assert!(
        inbound
            .on_chunk(FIRST, &header(0, 0, 0), chunk(true, false, total, len), MAX, free)
            .is_ok()
    );
    assert!(
        inbound.on_data(FIRST, &header(1, 0, 1), records(&[b"a"]), free).is_err(),
        "in the midst"
    );
    let another = LaneFault::Part("another one has begun");
    let found = inbound.on_chunk(FIRST, &header(1, 0, 1), chunk(true, true, total, len), MAX, free);
    assert_eq!(found.map(|_| ()), Err(another.clone()), "a beginning");
    let found =
        inbound.on_chunk(FIRST, &header(1, 0, 0), chunk(false, false, total + 1, len), MAX, free);
    assert_eq!(found.map(|_| ()), Err(another), "of another length");
    assert!(
        inbound
            .on_chunk(FIRST, &header(1, 0, 1), chunk(false, true, total, len), MAX, free)
            .is_ok()
    );
}

#[test]
fn what_was_skipped_is_told_until_the_sender_knows() {
    let mut inbound = attached();
    assert!(
        inbound
            .on_data(FIRST, &header(0, 0, 4), records(&[b"a", b"b", b"c", b"d"]), free)
            .is_ok()
    );
    inbound.take(1);
    inbound.skip();
    inbound.take(1);
    inbound.skip();
    assert_eq!((inbound.skipped(), inbound.settled()), (Skipped::from_iter([1, 3]), 4));
    assert!(inbound.check_unconfirmed(3).is_ok());
    assert_eq!(inbound.check_unconfirmed(2), Err(LaneFault::Unconfirmed { expected: 2, found: 3 }));
    let confirming = DataHeader { settled: 2, ..header(1, 4, 1) };
    assert!(inbound.on_data(FIRST, &confirming, records(&[b"e"]), free).is_ok());
    assert_eq!(inbound.skipped(), Skipped::from_iter([3]));
    assert!(inbound.attach(SECOND, 3));
    assert_eq!(inbound.skipped(), Skipped::from_iter([3]));
    assert!(inbound.attach(THIRD, 4));
    assert_eq!(inbound.skipped(), Skipped::default());
}

#[test]
fn an_abandoned_lane_is_over() {
    let mut inbound = attached();
    assert!(
        inbound
            .on_chunk(FIRST, &header(0, 0, 0), chunk(true, false, 1 << 17, CHUNK), MAX, free)
            .is_ok()
    );
    inbound.abandon();
    assert!(inbound.is_finished() && inbound.is_drained() && !inbound.is_attached(FIRST));
    assert!(
        inbound
            .on_data(FIRST, &header(1, 0, 1), records(&[b"a"]), free)
            .unwrap()
            .is_none()
    );
}

#[test]
fn messages_without_a_network_are_counted_and_need_no_connection() {
    let mut inbound = Inbound::default();
    inbound.receive_local(1);
    inbound.receive_local(2);
    assert_eq!((inbound.received(), inbound.is_drained()), (3, false));
    inbound.take(3);
    assert!(inbound.is_drained() && !inbound.has_connection());
    assert!(attached().has_connection());
}

#[test]
fn damaged_headers_are_a_fault() {
    // The block is longer than the message.
    const DAMAGED: &[u8] = &[9, 1, b'k'];
    let (mut inbound, mut record) = (attached(), [0; 4].to_vec());
    put_record_header(&mut record, DAMAGED.len(), Flags::HEADERS);
    record.extend_from_slice(DAMAGED);
    let found = inbound.on_data(FIRST, &header(0, 0, 1), Records(record.into()), free);
    assert!(matches!(found, Err(LaneFault::Wire(_))));
    let total = 2 * CHUNK as u64;
    let part = Chunk { flags: Flags::HEADERS, ..chunk(true, false, total, CHUNK) };
    let part = Chunk { body: [&[0xff; 9], &part.body[9..]].concat().into(), ..part };
    let found = inbound.on_chunk(FIRST, &header(0, 0, 0), part, MAX, free);
    assert!(matches!(found, Err(LaneFault::Wire(_))));
    assert_eq!((inbound.next_frame(), inbound.is_drained()), (0, true), "a fault changes nothing");
}
