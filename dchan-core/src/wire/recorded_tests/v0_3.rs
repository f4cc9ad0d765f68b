//! What later releases say besides, once their peer has announced that it understands.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::*;
use crate::{
    Headers,
    codec::schema::{Described, ReceivedType, SentSchema, decode_described, named_prefix},
    headers::put_block,
};

#[test]
fn delays_between_attempts() {
    assert_eq!(Features::DELAYS.bits(), 8);
    let later = NackReason::Later("away".into(), 300);
    let report = |nacked| Report { lane: LaneId(16), number: 1, done: Vec::new(), nacked };
    let recorded =
        [(Control::Report(report(vec![(7, later.clone())])), "0c1001000107040461776179ac02")];
    compare(recorded, |control| control.encode(Vec::new()), only_control);
    let earlier = report(vec![(7, later)]).for_peer(Features::WORK | Features::TYPES);
    assert_eq!(earlier.nacked, [(7, NackReason::Failed("away".into()))]);
}

#[test]
fn messages_with_headers() {
    assert_eq!(Features::HEADERS.bits(), 32);
    let headers = Headers::from_iter([("shop", "eu")]);
    let node = Headers::from_iter([("dchan.job", format!("{:032x}", 0xab))]);
    let mut message = Vec::new();
    put_block(&headers, &node, |part| message.extend_from_slice(part));
    message.push(7);
    let recorded = "330473686f7002657509646368616e2e6a6f6220303030303030303030303030303030303030303030303030303030303030616207";
    assert_eq!(hex(&message), recorded);
    let flags = Flags::HEADERS.with(Flags::AT_LEAST_ONCE);
    let mut record = vec![0; RECORD_HEADER];
    put_record_header(&mut record, message.len(), flags);
    assert_eq!(hex(&record), "35008008");
    let stamp = DataHeader { frame_no: 1, first_seq: 2, count: 1, settled: 0 };
    let records = Records([record, message.clone()].concat().into());
    assert_eq!(records.check(1), Ok(message.len() as u64));
    let body = Bytes::from_static(b"part");
    let part = Chunk { first: true, last: false, flags, total: 0x0001_0203, body };
    let recorded = [
        (
            LaneFrame::Data(stamp, records),
            "020100000000000000020000000000000001000000000000000000000035008008330473686f7002657509646368616e2e6a6f6220303030303030303030303030303030303030303030303030303030303030616207",
        ),
        (
            LaneFrame::Chunk(DataHeader { count: 0, ..stamp }, part),
            "03010000000000000002000000000000000000000000000000000000000508030201000000000070617274",
        ),
    ];
    compare(recorded, encode_frame, |bytes| LaneFrame::decode(bytes).unwrap());
}

/// Something of every kind that a schema tells apart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: u64,
    note: Option<String>,
    state: State,
    parts: Vec<(u8, f32)>,
    more: BTreeMap<String, bool>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum State {
    Open,
    Paid { by: char },
    Moved(i32, i32),
    Ended(Id),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Id(u128);

#[test]
fn schemas_of_messages() {
    assert_eq!(Features::SCHEMAS.bits(), 128);
    let (parts, more) = Default::default();
    let open = Order { id: 7, note: None, state: State::Open, parts, more };
    let full = Order {
        note: Some("x".into()),
        state: State::Paid { by: 'z' },
        parts: vec![(1, 2.5)],
        more: BTreeMap::from([("y".into(), true)]),
        ..open.clone()
    };
    let other = |state| Order { state, ..open.clone() };
    let recorded = [
        (
            open.clone(),
            "0007054f726465720502696401046e6f7465020573746174650305706172747305046d6f72650601010a02020003080100044f70656e04040100050400060500",
        ),
        (
            full.clone(),
            "02020107030801010450616964080504010a0605010d0f07010f08070450616964010262790909010e0a06020b0c0b01070c010c0d010f0e000f0101",
        ),
        (other(State::Moved(1, -1)), "03080102054d6f766564101006021111110104"),
        (other(State::Ended(Id(9))), "0308010305456e6465641212031313010b"),
    ];
    // What is announced before each of these messages, and a receiver that gets that.
    let (sent, received, mut announced) = (SentSchema::default(), ReceivedType::default(), 0);
    for (order, recorded) in recorded {
        let message = Described::new(&order, &sent).unwrap().message;
        let update = sent.log_from(announced);
        announced += update.len();
        assert_eq!(hex(&update), recorded);
        received.announce(&update).unwrap();
        assert_eq!(received.decode::<Order>(&message).unwrap().value, order);
    }
    // With names, as for types whose calls vary.
    sent.switch_to_names();
    let Described { message, .. } = Described::new(&full, &sent).unwrap();
    let recorded = "0200092400054f72646572000269640a0700046e6f7465210f017800057374617465260004506169642406000262790e017a0100057061727473222507010c00002040272700046d6f7265230f017901012701";
    assert_eq!(hex(&[named_prefix(), message].concat()), recorded);
    assert_eq!(decode_described::<Order>(&bytes(recorded)).unwrap().value, full);

    let recorded = [
        (TypeSchema { number: 0, update: Bytes::new() }, "0800"),
        (TypeSchema { number: 1, update: bytes("00010a") }, "080100010a"),
    ];
    let recorded = recorded.map(|(of, recorded)| (LaneFrame::TypeSchema(of), recorded));
    compare(recorded, encode_frame, |bytes| LaneFrame::decode(bytes).unwrap());
}

#[test]
fn kinds_of_receivers() {
    assert_eq!(Features::KINDS.bits(), 64);
    let recorded = [
        (Control::Kind(LaneId(17), ReceiverKind::Plain), "0e1100"),
        (Control::Kind(LaneId(18), ReceiverKind::Worker), "0e1201"),
        (Control::Kind(LaneId(19), ReceiverKind::MayMiss), "0e1302"),
    ];
    compare(recorded, |control| control.encode(Vec::new()), only_control);
}

#[test]
fn late_jobs() {
    assert_eq!(Features::LATE_OUTCOMES.bits(), 16);
    let (lane, jobs) = (LaneId(16), || vec![7, 300]);
    let recorded = [
        (Control::LateDone(LateDone { lane, jobs: jobs() }), "0f100207ac02"),
        (Control::Counted(Counted { lane, jobs: jobs(), counts: true }), "10100207ac0201"),
        (Control::Counted(Counted { lane, jobs: jobs(), counts: false }), "10100207ac0200"),
    ];
    compare(recorded, |control| control.encode(Vec::new()), only_control);
}
