//! No message is read without its schema in silence.

use bytes::Bytes;

use super::*;
use crate::codec::schema::{Described, SentSchema};

fn channel() -> Namespace {
    Namespace::new("numbers").unwrap()
}

/// The schema of a `u32`, and the message 7.
fn seven() -> (Bytes, Vec<u8>) {
    let schema = SentSchema::default();
    let message = Described::new(&7u32, &schema).unwrap().message;
    (schema.log_from(0).into(), message)
}

fn announce(types: &mut AnnouncedTypes, number: u8) {
    let tell = |has_schema| AnnouncedType::with_schema(&channel(), NodeId(1), has_schema);
    types.on_schema(&TypeSchema { number, update: seven().0 }, tell);
}

fn next(types: &AnnouncedTypes, matching: &FieldMatching) -> Result<u32, DecodeError> {
    let (announced, mut value) = (types.unverified().expect("the message is checked"), None);
    announced.decode(&mut value, 0, &seven().1, matching).map(|()| value.unwrap())
}

#[test]
fn a_type_whose_schema_has_no_room_is_refused() {
    let (schema, message) = seven();
    for (most, fits) in [(usize::MAX, true), (0, false)] {
        let announced = SchemaType::default();
        announced.extend(&schema, most);
        announced.extend(&schema, usize::MAX);
        assert_eq!(announced.decode(&mut None::<u32>, &message, 0, Matching::Name).is_ok(), fits);
        assert_eq!(announced.memory.0.load(Ordering::Relaxed) > 0, fits);
    }
}

#[test]
fn a_type_whose_number_is_out_of_turn_is_refused() {
    let (mut types, matching) = (AnnouncedTypes::default(), FieldMatching::new(false));
    for number in 1..=MessageType::MAX_TYPES {
        announce(&mut types, number + 1);
        next(&types, &matching).unwrap_err();
        announce(&mut types, number);
        assert_eq!(next(&types, &matching), Ok(7));
    }
    announce(&mut types, MessageType::MAX_TYPES + 1);
    next(&types, &matching).unwrap_err();
}

#[test]
fn a_type_whose_trace_had_no_room_is_refused() {
    let traced = TracedType { number: 0, trace: Mutex::new(None), compared: OnceLock::new() };
    let announced = AnnouncedType::described_by(&channel(), NodeId(1), DescribedBy::Trace(traced));
    announced
        .decode(&mut None::<u32>, 0, &seven().1, &FieldMatching::new(false))
        .unwrap_err();
}

/// Version 0.3 announces its ninth type in this way.
#[test]
fn a_type_without_a_schema_is_reported_or_refused() {
    let mut types = AnnouncedTypes::default();
    announce(&mut types, 1);
    types.on_announced(&MessageType { number: 0, trace: Bytes::new() }, |_| unreachable!());
    let (lenient, strict) = (FieldMatching::new(false), FieldMatching::new(true));
    assert_eq!(next(&types, &lenient), Ok(7));
    assert_eq!(lenient.matches()[0].description, NO_SCHEMA);
    assert_eq!(next(&types, &strict), Err(DecodeError::Type(NO_SCHEMA.into())));
}
