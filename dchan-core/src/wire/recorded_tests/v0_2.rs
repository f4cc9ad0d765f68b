//! What release 0.2.0 (commit 634ff55) says besides, once its peer has announced that it understands: recorded in the
//! same way, and held in the same way.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::*;
use crate::{
    DeadLetter,
    codec::trace::{TypeMatch, compare as compare_types, trace},
};

#[test]
fn what_became_of_jobs() {
    let report =
        |number, done, nacked| Control::Report(Report { lane: LaneId(16), number, done, nacked });
    let nacked = vec![
        (7, NackReason::Returned),
        (9, NackReason::Failed("the disk is full".into())),
        (300, NackReason::Refused("no picture".into())),
        (301, NackReason::Undecodable),
    ];
    let ack = |counted| Control::ReportAck(ReportAck { lane: LaneId(16), number: 200, counted });
    let recorded = [
        (report(0, Vec::new(), Vec::new()), "0c10000000"),
        (report(1, vec![(0, 7), (200, 1)], Vec::new()), "0c1001020007c8010100"),
        (
            report(200, vec![(8, 1)], nacked),
            "0c10c801010801040700090110746865206469736b2069732066756c6cac02020a6e6f2070696374757265ad0203",
        ),
        (ack(true), "0d10c80101"),
        (ack(false), "0d10c80100"),
    ];
    compare(recorded, |control| control.encode(Vec::new()), only_control);
}

#[test]
fn features() {
    let all = [Features::WORK, Features::CALL_BACK, Features::TYPES];
    assert_eq!(all.map(|feature| feature.bits()), [1, 2, 4]);
    let beat = |features| {
        Control::Heartbeat(Heartbeat::new(0x1234_5678_9abc, features, None, Version(77)))
    };
    let recorded = [
        (Features::default(), "03bcb5e2b3c5c604004d"),
        (all[0] | all[1] | all[2], "03bcb5e2b3c5c6c403004d"),
    ];
    for (features, recorded) in recorded {
        assert_eq!(hex(&beat(features).encode(Vec::new())), recorded);
        let beat = Control::decode_next(&mut bytes(recorded)).unwrap();
        let Some(Control::Heartbeat(beat)) = beat else {
            panic!("{beat:?}")
        };
        assert_eq!(beat.features(), features);
    }
}

#[test]
fn messages_that_were_begun_before() {
    let begun = Flags::AT_LEAST_ONCE.after_attempt().after_attempt();
    let stamp = DataHeader { frame_no: 1, first_seq: 2, count: 1, settled: 0 };
    let mut record = vec![0; RECORD_HEADER];
    put_record_header(&mut record, 3, begun);
    record.extend(b"job");
    let frame = encode_frame(&LaneFrame::Data(stamp, Records(record.into())));
    assert_eq!(
        hex(&frame),
        "0201000000000000000200000000000000010000000000000000000000030000286a6f62"
    );
    let frame = LaneFrame::decode(frame.into()).unwrap();
    let LaneFrame::Data(_, mut records) = frame else {
        panic!("{frame:?}")
    };
    assert_eq!(records.next().unwrap().flags.attempts(), 2);
}

/// Something of every kind that a trace tells apart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: u64,
    express: bool,
    boxes: u8,
    change: i32,
    size: (f32, f64),
    item: String,
    note: Option<String>,
    parts: Vec<Part>,
    prices: BTreeMap<String, u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Part {
    Spare,
    Length(u16),
    Screw { size: u16 },
}

#[test]
fn types_of_messages() {
    let order = Order {
        id: 7,
        express: true,
        boxes: 2,
        change: -1,
        size: (1.5, 2.5),
        item: "widget".into(),
        note: Some("fragile".into()),
        parts: vec![Part::Spare, Part::Length(3), Part::Screw { size: 4 }],
        prices: BTreeMap::from([("EUR".into(), 300)]),
    };
    const TRACE: &str = "0b054f7264657209026964076578707265737305626f786573066368616e67650473697a65046974656d046e6f746505706172747306707269636573030102040506070807090a0553706172650a064c656e677468030a0553637265770b055363726577010473697a650300090703000c";
    assert_eq!(hex(&trace(&order)), TRACE);
    let message = postcard::to_stdvec(&order).unwrap();
    assert_eq!(compare_types::<Order>(&bytes(TRACE), &message), TypeMatch::Fits);
    assert!(matches!(compare_types::<(u64, u8)>(&bytes(TRACE), &message), TypeMatch::Differs(_)));
    let recorded = [
        (MessageType { number: 0, trace: Bytes::new() }, "0700"),
        (MessageType { number: 1, trace: trace(&5u8).into() }, "0701020c"),
        (MessageType { number: 8, trace: Bytes::new() }, "0708"),
    ];
    let recorded = recorded.map(|(of, recorded)| (LaneFrame::MessageType(of), recorded));
    compare(recorded, encode_frame, |bytes| LaneFrame::decode(bytes).unwrap());
}

/// The sending node writes them, and any program may read them.
#[test]
fn dead_letters() {
    let letter = DeadLetter {
        reason: "no picture".to_owned(),
        attempts: 15,
        channel: Namespace::new("pictures").unwrap(),
        from: NodeId(0xfedc_ba98_7654_3210),
        message: 300u64,
    };
    let encode = |letter: &DeadLetter<u64>| postcard::to_stdvec(letter).unwrap();
    compare(
        [(letter, "0a6e6f20706963747572650f08706963747572657390e4d0b287d3aeeefe01ac02")],
        encode,
        |bytes| postcard::from_bytes(&bytes).unwrap(),
    );
}
