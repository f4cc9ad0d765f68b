//! The bytes of protocol version 1, as the first release (commit d53dd5f) sent them. They were printed by this file,
//! compiled in that release. If a test fails here, nodes of that release cannot talk to this one: fix the code, not the
//! bytes.

mod v0_2;
mod v0_3;
mod v0_7;

use std::fmt::{Debug, Write};

use bytes::Bytes;

use super::*;
use crate::{Addr, Boot, ClusterId, Incarnation, LaneId, Namespace, NodeId, ReceiverId, Version};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn bytes(hex: &str) -> Bytes {
    let digits = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(digits).collect()
}

/// Compares the current encoding with the recorded bytes in both directions, and lists all differences.
fn compare<T: Debug>(
    recorded: impl IntoIterator<Item = (T, &'static str)>,
    encoded: impl Fn(&T) -> Vec<u8>,
    decoded: impl Fn(Bytes) -> T,
) {
    let mut differences = String::new();
    for (value, recorded) in recorded {
        let encoded = hex(&encoded(&value));
        if encoded != recorded {
            writeln!(differences, "{value:?}\n  is {encoded}\n not {recorded}").unwrap();
            continue;
        }
        let (found, value) = (format!("{:?}", decoded(bytes(recorded))), format!("{value:?}"));
        if found != value {
            writeln!(differences, "{recorded}\n  is {found}\n not {value}").unwrap();
        }
    }
    assert!(differences.is_empty(), "\n{differences}");
}

/// The control message that makes up a whole frame.
fn only_control(mut frame: Bytes) -> Control {
    let control = Control::decode_next(&mut frame).unwrap().unwrap();
    assert!(frame.is_empty());
    control
}

fn hello() -> Hello {
    Hello {
        version: 1,
        cluster_name: "shop".into(),
        cluster: Some(ClusterId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef)),
        transport: "grpc".into(),
        node: NodeId(0xfedc_ba98_7654_3210),
        incarnation: Incarnation(3),
        boot: Boot(0x0f1e_2d3c_4b5a_6978),
        addr: "10.0.0.1:7001".parse::<Addr>().unwrap(),
        attempt: 300,
        wanted: Some(NodeId(7)),
    }
}

fn new_hello() -> Hello {
    Hello { cluster: None, wanted: None, addr: "[::1]:9".parse().unwrap(), ..hello() }
}

fn credit() -> Credit {
    Credit {
        lane: LaneId(16),
        settled: 200,
        limit_messages: 65_736,
        limit_bytes: 1 << 40,
        skipped: [3, 4, 5, 190].into_iter().collect(),
    }
}

#[test]
fn control_messages() {
    let skipped = Skipped::default;
    let heartbeat = |echo| Heartbeat { sent: 0x1234_5678_9abc, echo, version: Version(77) };
    let recorded = [
        (
            Control::Hello(hello()),
            "00010473686f7001ef9bafcdf8acd19181deb7de9af1d9a2a302046772706390e4d0b287d3aeeefe0103f8d2e9dac4a78b8f0f0d31302e302e302e313a37303031ac020107",
        ),
        (
            Control::Welcome(new_hello()),
            "01010473686f7000046772706390e4d0b287d3aeeefe0103f8d2e9dac4a78b8f0f075b3a3a315d3a39ac0200",
        ),
        (
            Control::Refuse(Refusal::Busy, Box::new(new_hello())),
            "0207010473686f7000046772706390e4d0b287d3aeeefe0103f8d2e9dac4a78b8f0f075b3a3a315d3a39ac0200",
        ),
        (Control::Heartbeat(heartbeat(None)), "03bcb5e2b3c5c604004d"),
        (
            Control::Heartbeat(heartbeat(Some((u64::MAX, 1000)))),
            "03bcb5e2b3c5c60401ffffffffffffffffff01e8074d",
        ),
        (Control::Received(16_384), "04808001"),
        (Control::Credit(credit()), "0510c801c88104808080808020020303b80101"),
        (
            Control::Resumed(Resumed { next_frame: 9, largest: 64 << 20, credit: credit() }),
            "06098080802010c801c88104808080808020020303b80101",
        ),
        (Control::Reclaim(LaneId(17)), "0711"),
        (Control::Stop(LaneId(18)), "0812"),
        (Control::Closed(Closed { lane: LaneId(19), settled: 5, skipped: skipped() }), "09130500"),
        (
            Control::Closed(Closed { lane: LaneId(20), settled: 5, skipped: credit().skipped }),
            "091405020303b80101",
        ),
        (Control::NotFound(LaneId(u64::MAX)), "0affffffffffffffffff01"),
        (Control::Bye, "0b"),
    ];
    compare(recorded, |control| control.encode(Vec::new()), only_control);
}

#[test]
fn refusals() {
    let (ours, theirs) = ("ours".to_owned(), "theirs".to_owned());
    let names = vec!["a.example".to_owned(), "10.0.0.1".to_owned()];
    let recorded = [
        (Refusal::Version { ours: 1, theirs: 300 }, "0001ac02"),
        (
            Refusal::ClusterName { ours: ours.clone(), theirs: theirs.clone() },
            "01046f75727306746865697273",
        ),
        (
            Refusal::Cluster { ours: ClusterId(1), theirs: ClusterId(u128::MAX) },
            "0201ffffffffffffffffffffffffffffffffffff03",
        ),
        (Refusal::Transport { ours, theirs }, "03046f75727306746865697273"),
        (Refusal::Oneself, "04"),
        (Refusal::Established { attempt: 4, dialler: NodeId(5) }, "050405"),
        (Refusal::Outdated { ours: Incarnation(2), theirs: Incarnation(1) }, "060201"),
        (Refusal::Busy, "07"),
        (Refusal::OtherNode { wanted: NodeId(1), found: NodeId(2) }, "080102"),
        (
            Refusal::Name { names, host: "b.example".into() },
            "090209612e6578616d706c650831302e302e302e3109622e6578616d706c65",
        ),
        (Refusal::Duplicate { ours: Boot(1), theirs: Boot(2) }, "0a0102"),
    ];
    let encode = |refusal: &Refusal| encode(refusal, Vec::new());
    compare(recorded, encode, |bytes| postcard::from_bytes(&bytes).unwrap());
}

#[test]
fn frames_of_a_lane() {
    let namespace = Namespace::new("orders").unwrap();
    let receiver = ReceiverId { boot: Boot(0x0f1e_2d3c_4b5a_6978), counter: 2 };
    let attach = Attach { namespace, receiver, fresh: true, settled: 0, wanting: true };
    let again = Attach { fresh: false, settled: 300, wanting: false, ..attach.clone() };
    let want = Want {
        returned_messages: 1,
        returned_bytes: 70_000,
        wanting: true,
        need_bytes: 1 << 33,
        flush_below: 12,
    };
    let stamp = DataHeader { frame_no: 1, first_seq: 0x0102, count: 2, settled: 0x0a0b_0c0d_0e0f };
    // Two messages. The second one was sent to another receiver before.
    let records = "030000016162630200000e0a0b";
    let part = Chunk {
        first: true,
        last: false,
        flags: Flags::AT_LEAST_ONCE,
        total: 0x0001_0203,
        body: Bytes::from_static(b"part"),
    };
    let last = Chunk { first: false, last: true, ..part.clone() };
    let recorded = [
        (LaneFrame::Attach(attach), "01066f7264657273f8d2e9dac4a78b8f0f02010001"),
        (LaneFrame::Attach(again), "01066f7264657273f8d2e9dac4a78b8f0f0200ac0200"),
        (
            LaneFrame::Data(stamp, Records(bytes(records))),
            "0201000000000000000201000000000000020000000f0e0d0c0b0a0000030000016162630200000e0a0b",
        ),
        (
            LaneFrame::Chunk(DataHeader { count: 0, ..stamp }, part),
            "0301000000000000000201000000000000000000000f0e0d0c0b0a00000108030201000000000070617274",
        ),
        (
            LaneFrame::Chunk(DataHeader { count: 1, ..stamp }, last),
            "0301000000000000000201000000000000010000000f0e0d0c0b0a00000208030201000000000070617274",
        ),
        (LaneFrame::Want(want), "0401f0a2040180808080200c"),
        (LaneFrame::Fin, "05"),
        (LaneFrame::ClosedAck, "06"),
    ];
    compare(recorded, encode_frame, |bytes| LaneFrame::decode(bytes).unwrap());
}

/// Frames with messages are encoded in place, part by part.
fn encode_frame(frame: &LaneFrame) -> Vec<u8> {
    let mut bytes = vec![0; HEADER];
    match frame {
        LaneFrame::Data(stamp, records) => {
            stamp.put(&mut bytes, false);
            for record in records.clone() {
                let at = bytes.len();
                bytes.resize(at + RECORD_HEADER, 0);
                put_record_header(&mut bytes[at..], record.body.len(), record.flags);
                bytes.extend(record.body);
            }
        }
        LaneFrame::Chunk(stamp, Chunk { first, last, flags, total, body }) => {
            stamp.put(&mut bytes, true);
            bytes.resize(HEADER + Chunk::FIELDS, 0);
            Chunk::put(&mut bytes[HEADER..], *first, *last, *flags, *total);
            bytes.extend(body);
        }
        plain => bytes = plain.encode_plain().unwrap().into(),
    }
    bytes
}
