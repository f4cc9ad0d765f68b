//! What a lane remembers of many messages of a generated type changes nothing about the next one.

use serde_json::Value;

use super::{
    dynamic::{RECEIVED, Received},
    generator::Pair,
};
use crate::codec::schema::{Described, ReceivedType, SentSchema};

const PAIRS: u64 = 200;
const MESSAGES: usize = 30;

fn decode(receiver: &ReceivedType, message: &Described) -> Result<Value, crate::Misfit> {
    receiver.decode(&message.message).map(|Received(value)| value)
}

/// The lists of the messages have random elements, so later messages combine the parts of earlier ones anew.
#[test]
fn each_message_gives_what_its_schema_gives() {
    for seed in 0..PAIRS {
        let pair = Pair::new(seed, MESSAGES);
        RECEIVED.set(pair.received);
        let schema = SentSchema::default();
        let receiver = ReceivedType::default();
        let mut announced = 0;

        for sent in &pair.messages {
            let message = Described::new(sent, &schema).unwrap();
            let update = schema.log_from(announced);
            if !update.is_empty() {
                announced += update.len();
                receiver.announce(&update).unwrap();
            }

            // A receiver reads its first message by the schema.
            let new_receiver = ReceivedType::default();
            new_receiver.announce(&schema.log_from(0)).unwrap();
            let by_schema = decode(&new_receiver, &message);
            assert_eq!(decode(&receiver, &message), by_schema, "seed {seed}: {sent:?}");

            // The sender has not left out anything that the message needs.
            let alone = crate::received_as(sent).map(|Received(value)| value);
            assert!(alone.is_err() || alone == by_schema, "seed {seed}: {sent:?}");
        }
    }
}
