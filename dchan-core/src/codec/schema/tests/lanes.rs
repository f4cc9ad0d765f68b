//! What lanes announce, and what receivers remember.

use proptest::prelude::*;

use super::{same_bytes::Remark, *};
use crate::codec::tests::{Zoo, zoo};

/// A source of numbers that gives the same in each run.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % limit
    }
}

/// Lists of variants have many shapes. Each message is right, and announces only what is new.
#[test]
fn values_of_many_shapes_need_few_announcements() {
    let mut random = Random(1);
    let (mut sent, received, mut announced) = (Sent::default(), Received::default(), 0);
    for _ in 0..2000 {
        let mut event = || match random.below(4) {
            0 => v2::Event::Begun,
            1 => v2::Event::Paid { by: "me".into(), at: 1 },
            2 => v2::Event::Moved(1, 0),
            _ => v2::Event::Ended(7),
        };
        let list: Vec<_> = (0..8).map(|_| event()).collect();
        let message = sent.send(&list);
        announced += u32::from(!message.update.is_empty());
        assert_eq!(received.get::<Vec<v2::Event>>(&message), Ok(list));
    }
    assert!(announced <= 4, "{announced} announcements");
}

/// After a broken connection, announcements come again, and perhaps late.
#[test]
fn repeated_announcements_change_nothing() {
    use v1::Event::*;
    type Value = (Option<Vec<Old>>, v1::Event, BTreeMap<u8, Option<u8>>);
    let values: Vec<Value> = vec![
        (None, Begun, BTreeMap::new()),
        (Some(vec![]), Ended(1), BTreeMap::new()),
        (None, Paid { by: "x".into() }, [(1, None)].into()),
        (Some(vec![old(1)]), Moved(1, 2), [(1, Some(2))].into()),
    ];
    let (mut sent, received) = (Sent::default(), Received::default());
    let messages: Vec<_> = values.iter().map(|value| sent.send(value)).collect();
    for message in messages.iter().chain(messages.iter().rev()) {
        received.plain.announce(&message.update).unwrap();
    }
    for (message, value) in messages.iter().zip(values) {
        assert_eq!(received.get_again::<Value>(message), Ok(value));
    }
}

#[test]
fn types_without_options_lists_and_variants_are_compared_once() {
    fn fits<T: Serialize + DeserializeOwned>(value: T) -> bool {
        let (mut sent, received) = (Sent::default(), Received::default());
        received.get::<T>(&sent.send(&value)).unwrap();
        received.plain.fits()
    }
    assert!(fits(old(1)) && fits((1u8, "x".to_string(), [1, 2])) && fits(vec![old(1)]));
    assert!(fits(Some(old(1))));
    assert!(!fits(None::<u8>) && !fits(Vec::<u8>::new()) && !fits(v1::Event::Begun));
    assert!(!fits(Added { hint: None, ..added(1) }));
}

/// A dead letter has the message that was given up as its last field, as it was encoded.
#[test]
fn a_message_may_be_enclosed_in_a_struct() {
    #[derive(Serialize)]
    struct Others {
        reason: String,
        attempts: u8,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Letter<T> {
        reason: String,
        attempts: u8,
        message: T,
    }
    fn letter<A: Serialize, B: DeserializeOwned>(message: &A) -> Letter<B> {
        let others = Others { reason: "late".into(), attempts: 3 };
        let sent = Described::new(message, &SentSchema::default()).unwrap();
        let letter = sent.enclose(&others, "Letter", "message").unwrap();
        decode_described(&[letter.prefix(), letter.message].concat()).unwrap()
    }
    let expected = Letter { reason: "late".into(), attempts: 3, message: added(1) };
    assert_eq!(letter::<_, Added>(&old(1)), expected);
    let list = serde_json::json!([1, "x", null]);
    assert_eq!(letter::<_, serde_json::Value>(&list).message, list);
}

#[test]
fn an_application_can_test_its_types() {
    assert_eq!(received_as::<Added>(&old(1)), Ok(added(1)));
    assert_eq!(received_as::<Old>(&added(1)), Ok(old(1)));
    received_as::<v1::Event>(&v2::Event::Refunded).unwrap_err();
    let told = received_as::<v1::Event>(&old(1)).unwrap_err().to_string();
    assert_eq!(told, "it is an enum here, and none there");
}

/// If this fails, recordings in the repositories of users cannot be replayed: mend the code, not the bytes.
#[test]
fn a_recorded_message_is_read_by_later_versions() {
    const PLAIN: &str =
        "210007034f6c640302696401046e6f74650205636f756e740301010a02010f0301090103746561ac02";
    const NAMED: &str = "020009230f05636f756e740aac020f0269640a010f046e6f74650f0374656127";
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let recorded = record(&old(1)).unwrap();
    assert_eq!(hex(&recorded), PLAIN);
    assert_eq!(replay(&recorded), Ok(added(1)));
    let recorded = record(&serde_json::json!({"count": 300, "id": 1, "note": "tea"})).unwrap();
    assert_eq!(hex(&recorded), NAMED);
    assert_eq!(replay(&recorded), Ok(added(1)));
    for damaged in [&recorded[..recorded.len() - 1], &[], b"x"] {
        replay::<Old>(damaged).unwrap_err();
    }
    assert!(
        replay::<Remark>(&record(&old(1)).unwrap())
            .unwrap_err()
            .to_string()
            .contains("#[serde(alias)]")
    );
}

proptest! {
    /// Reading by the schema takes the same path as postcard alone, which then reads the next message.
    #[test]
    fn equal_types_are_read_by_their_schema_once(zoo in zoo()) {
        let (mut sent, received) = (Sent::default(), Received::default());
        let message = sent.send(&zoo);
        prop_assert!(!received.plain.is_trusted::<Zoo>(&message.bytes));
        prop_assert_eq!(received.get::<Zoo>(&message), Ok(zoo));
        prop_assert!(received.plain.is_trusted::<Zoo>(&message.bytes));
    }
}
