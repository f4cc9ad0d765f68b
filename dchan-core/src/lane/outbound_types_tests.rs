use super::*;
use serde::Serialize;

use crate::{
    codec::{self, schema::SentSchema},
    lane::Encoding,
};

/// Sends a message of type `T` with this body.
fn send_typed<T: 'static>(lane: &mut Outbound, body: &[u8]) {
    let of = TypeId::of::<T>();
    if !lane.is_of_last_type(of) {
        lane.begin_type(of);
    }
    accept(lane, body);
    lane.on_type_begun(of);
}

fn accept(lane: &mut Outbound, body: &[u8]) {
    let write = |writer: &mut RecordWriter<'_>| {
        writer.write(body);
        Ok(())
    };
    lane.accept(Flags::default(), None, MAX, write).unwrap();
}

/// What a frame says.
#[derive(Clone, Debug, PartialEq)]
enum Said {
    /// The number of a type.
    Type(u8),
    UnknownType,
    /// The bodies of small messages, or the first byte of a chunk.
    Bytes(Vec<u8>),
}

fn bytes(bytes: &[u8]) -> Said {
    Said::Bytes(bytes.to_vec())
}

fn told(lane: &mut Outbound, connection: ConnectionNumber) -> Vec<Said> {
    let told = |frame| match frame {
        LaneFrame::TypeSchema(schema) => Said::Type(schema.number),
        LaneFrame::UnknownType => Said::UnknownType,
        LaneFrame::Data(_, records) => {
            Said::Bytes(records.flat_map(|record| record.body).collect())
        }
        LaneFrame::Chunk(_, chunk) => bytes(&chunk.body[..1]),
        other => panic!("{other:?}"),
    };
    polled(lane, connection).into_iter().map(told).collect()
}

#[test]
fn a_type_is_told_once_and_again_with_a_frame_that_was_lost() {
    let mut lane = attached(100, 1 << 20);
    send_typed::<u8>(&mut lane, b"a");
    send_typed::<u8>(&mut lane, b"b");
    send_typed::<u16>(&mut lane, b"c");
    send_typed::<u8>(&mut lane, b"d");
    let all = [Said::Type(1), bytes(b"ab"), Said::Type(2), bytes(b"c"), Said::Type(1), bytes(b"d")];
    assert_eq!(told(&mut lane, FIRST), all);
    // The first frame has arrived.
    lane.detach();
    resume(&mut lane, SECOND, 1, credit(0, 100, 1 << 20)).unwrap();
    send_typed::<u8>(&mut lane, b"e");
    assert_eq!(told(&mut lane, SECOND), [&all[2..], &[bytes(b"e")]].concat());
}

#[test]
fn a_large_message_has_its_type_ahead_of_its_first_part() {
    let mut lane = attached(100, 1 << 20);
    send_typed::<u8>(&mut lane, b"a");
    let large = [b"l".repeat(CHUNK), vec![b'm'; 10]].concat();
    lane.begin_type(TypeId::of::<u16>());
    accept(&mut lane, &large);
    lane.on_type_begun(TypeId::of::<u16>());
    send_typed::<u16>(&mut lane, b"n");
    let expected =
        [Said::Type(1), bytes(b"a"), Said::Type(2), bytes(b"l"), bytes(b"m"), bytes(b"n")];
    assert_eq!(told(&mut lane, FIRST), expected);
}

fn rerouted(body: &'static [u8], encoding: Encoding) -> Message {
    Message::encoded(Flags::default(), vec![body.into()], encoding, Meta::default())
}

#[test]
fn an_announcement_goes_with_its_message_or_not_at_all() {
    let mut lane = attached(100, 1 << 20);
    // This message cannot be encoded, and the next one had another lane before.
    lane.begin_type(TypeId::of::<u8>());
    lane.adopt(&mut rerouted(b"b", Encoding::Unknown), MAX).unwrap();
    send_typed::<u8>(&mut lane, b"c");
    assert_eq!(
        told(&mut lane, FIRST),
        [Said::UnknownType, bytes(b"b"), Said::Type(1), bytes(b"c")]
    );
}

#[test]
fn messages_of_an_unknown_type_are_not_of_the_type_of_others() {
    let mut lane = attached(100, 1 << 20);
    let unknown = |body: &'static [u8]| rerouted(body, Encoding::Unknown);
    lane.adopt(&mut unknown(b"a"), MAX).unwrap();
    send_typed::<u8>(&mut lane, b"b");
    lane.adopt(&mut unknown(b"c"), MAX).unwrap();
    lane.adopt(&mut unknown(b"d"), MAX).unwrap();
    send_typed::<u8>(&mut lane, b"e");
    let expected = [
        Said::UnknownType,
        bytes(b"a"),
        Said::Type(1),
        bytes(b"b"),
        Said::UnknownType,
        bytes(b"cd"),
        Said::Type(1),
        bytes(b"e"),
    ];
    assert_eq!(told(&mut lane, FIRST), expected);
}

#[test]
fn a_type_is_told_again_behind_a_rerouted_message_that_was_too_large() {
    let mut lane = attached(100, 1 << 20);
    send_typed::<u8>(&mut lane, b"a");
    let refused = lane.adopt(&mut rerouted(b"large", Encoding::Unknown), 1);
    assert!(matches!(refused, Err(EncodeFault::TooLarge { .. })));
    send_typed::<u8>(&mut lane, b"b");
    let expected = [Said::Type(1), bytes(b"a"), Said::Type(1), bytes(b"b")];
    assert_eq!(told(&mut lane, FIRST), expected);
}

#[test]
fn a_message_of_a_ninth_type_brings_its_schema() {
    let mut lane = attached(100, 1 << 20);
    send_typed::<[u8; 1]>(&mut lane, b"1");
    send_typed::<[u8; 2]>(&mut lane, b"2");
    send_typed::<[u8; 3]>(&mut lane, b"3");
    send_typed::<[u8; 4]>(&mut lane, b"4");
    send_typed::<[u8; 5]>(&mut lane, b"5");
    send_typed::<[u8; 6]>(&mut lane, b"6");
    send_typed::<[u8; 7]>(&mut lane, b"7");
    send_typed::<[u8; 8]>(&mut lane, b"8");

    let ninth = TypeId::of::<[u8; 9]>();
    assert!(lane.lacks_number_for(ninth));
    let prefix = SentSchema::of(ninth).prefix();
    lane.adopt(&mut rerouted(b"9", Encoding::Typed(ninth)), MAX).unwrap();
    send_typed::<[u8; 2]>(&mut lane, b"2");
    let told = told(&mut lane, FIRST);
    assert_eq!(
        told[14..],
        [
            Said::Type(8),
            bytes(b"8"),
            Said::Type(0),
            Said::Bytes([&prefix[..], b"9"].concat()),
            Said::Type(2),
            bytes(b"2"),
        ]
    );
}

/// Sends a value with its schema.
fn send_value<T: Serialize + 'static>(lane: &mut Outbound, value: &T) {
    let of = TypeId::of::<T>();
    let is_new = !lane.is_of_last_type(of);
    if is_new {
        lane.begin_type(of);
    }
    let log_len_for = |shape| SentSchema::of(of).log_len_for(value, shape);
    let encode = |writer: &mut RecordWriter<'_>, schema: &SentSchema| {
        codec::encode_shaped(value, writer, schema).map(|((), shape)| shape)
    };
    lane.accept_shaped(Flags::default(), None, MAX, encode, log_len_for).unwrap();
    if is_new {
        lane.on_type_begun(of);
    }
    if lane.has_schema_update() {
        lane.announce_schema_update();
    }
}

/// The type that is announced before a frame, and how many bytes of its schema (`Err`), or how many messages a frame has.
fn schemas(lane: &mut Outbound, connection: ConnectionNumber) -> Vec<Result<u64, (u8, usize)>> {
    let told = |frame: LaneFrame| match frame {
        LaneFrame::TypeSchema(schema) => Err((schema.number, schema.update.len())),
        frame => Ok(frame.messages()),
    };
    polled(lane, connection).into_iter().map(told).collect()
}

#[test]
fn what_is_new_of_a_schema_goes_ahead_of_the_frame_that_needs_it() {
    #[derive(Serialize)]
    struct Note(Option<String>);

    let mut lane = attached(100, 1 << 20);
    let schema = || SentSchema::of(TypeId::of::<Note>()).log_from(0).len();
    send_value(&mut lane, &Note(None));
    let first = schema();
    assert_eq!(schemas(&mut lane, FIRST), [Err((1, first)), Ok(1)]);
    send_value(&mut lane, &Note(None));
    send_value(&mut lane, &Note(Some("x".into())));
    send_value(&mut lane, &Note(None));
    let rest = schema() - first;
    assert!(rest > 0);
    let all = [Err((1, rest)), Ok(3)];
    assert_eq!(schemas(&mut lane, FIRST), all);
    send_value(&mut lane, &Note(Some("y".into())));
    assert_eq!(schemas(&mut lane, FIRST), [Ok(1)]);
    // The first frame has arrived, and the others are lost.
    lane.detach();
    resume(&mut lane, SECOND, 1, credit(0, 100, 1 << 20)).unwrap();
    assert_eq!(schemas(&mut lane, SECOND), [&all[..], &[Ok(1)]].concat());
}

#[test]
fn a_schema_goes_ahead_of_the_first_part_of_a_large_message() {
    #[derive(Serialize)]
    struct Page(u8, String);

    let mut lane = attached(100, 1 << 20);
    send_value(&mut lane, &Page(1, "x".repeat(2 * CHUNK)));
    let schema = SentSchema::of(TypeId::of::<Page>()).log_from(0).len();
    assert_eq!(schemas(&mut lane, FIRST), [Err((1, schema)), Ok(0), Ok(0), Ok(1)]);
}
