//! No message is read without its schema in silence.

use bytes::Bytes;

use super::*;
use crate::codec::schema::{Described, SentSchema};

/// The schema of a `u32`, and the message 7.
fn seven() -> (Bytes, Vec<u8>) {
    let schema = SentSchema::default();
    let message = Described::new(&7u32, &schema).unwrap().message;
    (schema.log_from(0).into(), message)
}

fn announce(types: &mut AnnouncedTypes, number: u8) {
    types.on_schema(NodeId(1), &TypeSchema { number, update: seven().0 });
}

fn next(types: &AnnouncedTypes) -> Result<u32, DecodeError> {
    let (announced, mut value) = (types.unverified().expect("the message is checked"), None);
    announced.decode(&mut value, &seven().1).map(|()| value.unwrap())
}

#[test]
fn a_type_whose_schema_has_no_room_is_refused() {
    let (schema, message) = seven();
    for (most, fits) in [(usize::MAX, true), (0, false)] {
        let announced = SchemaType::default();
        announced.extend(&schema, most);
        announced.extend(&schema, usize::MAX);
        assert_eq!(announced.decode(&mut None::<u32>, &message, 0).is_ok(), fits);
        assert_eq!(announced.memory.0.load(Ordering::Relaxed) > 0, fits);
    }
}

#[test]
fn a_type_whose_number_is_out_of_turn_is_refused() {
    let mut types = AnnouncedTypes::default();
    for number in 1..=TypeSchema::MAX_TYPES {
        announce(&mut types, number + 1);
        next(&types).unwrap_err();
        announce(&mut types, number);
        assert_eq!(next(&types), Ok(7));
    }
    announce(&mut types, TypeSchema::MAX_TYPES + 1);
    next(&types).unwrap_err();
}

#[test]
fn a_message_of_an_unknown_type_is_not_read_as_one_of_the_type_before() {
    let mut types = AnnouncedTypes::default();
    announce(&mut types, 1);
    types.on_unknown(NodeId(1));
    assert_eq!(next(&types), Err(DecodeError::Type(NO_SCHEMA.into())));

    announce(&mut types, 1);
    assert_eq!(next(&types), Ok(7));
}
