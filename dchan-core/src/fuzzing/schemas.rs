//! Reading messages of types that have changed, or that peers describe wrongly.

mod weight;

use std::{collections::BTreeMap, fmt::Debug};

use bytes::Bytes;
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

use self::weight::Weighed;
use super::Input;
use crate::codec::schema::{
    Described, ReceivedType, SentSchema, decode_described, split_described,
};

/// After this first byte, the input is a message that begins with its schema.
const ANY_SCHEMA: u8 = 0xff;

/// What is sent.
#[derive(Debug, Serialize)]
#[serde(rename = "Order")]
struct Sent {
    id: u64,
    note: Option<String>,
    events: Vec<SentEvent>,
    sizes: BTreeMap<u16, f32>,
    next: Option<Box<Sent>>,
}

#[derive(Debug, Serialize)]
enum SentEvent {
    Begun,
    Moved(i32, u8),
    Paid { by: String },
    Data(Vec<u8>),
}

/// What a later version receives.
#[derive(Debug, Deserialize)]
#[serde(rename = "Order")]
#[allow(dead_code)]
struct Changed {
    sizes: BTreeMap<u64, f64>,
    #[serde(default)]
    events: Vec<ChangedEvent>,
    #[serde(alias = "id")]
    number: i64,
    next: Option<Box<Changed>>,
    #[serde(default)]
    price: u32,
}

#[derive(Debug, Deserialize)]
#[allow(dead_code)]
enum ChangedEvent {
    Paid {
        by: Bytes,
    },
    Moved(i64, u16),
    Data(Bytes),
    #[serde(other)]
    Other,
}

/// Takes any value.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
#[allow(dead_code)]
enum Any {
    Number(i64),
    Text(String),
    List(Vec<Any>),
    Map(BTreeMap<String, Any>),
    Numbered(BTreeMap<u64, Any>),
    Event(ChangedEvent),
    Other(Option<f64>),
}

/// Reads messages whose type has changed, damaged ones, or ones whose schema is any bytes.
pub fn schemas(data: &[u8]) {
    match data {
        [ANY_SCHEMA, described @ ..] => any_schema(described),
        _ => changed_and_damaged(Input::new(data)),
    }
}

/// Reads a message that begins with its schema: as such, and after that schema was announced twice.
fn any_schema(described: &[u8]) {
    let Ok((schema, message)) = split_described(described) else {
        return;
    };
    let (schema, message, described) = (schema.repeat(2), [message.to_vec()], [described.to_vec()]);
    read_damaged::<Changed>(&schema, &message, &described);
    read_damaged::<Bytes>(&schema, &message, &described);
    read_damaged::<IgnoredAny>(&schema, &message, &described);
    weight::check(message[0].len(), || decode_described::<Weighed>(&described[0]));
}

/// Sends messages as later versions and other types, with and without names. Then damages the messages and their schema.
fn changed_and_damaged(mut input: Input<'_>) {
    let (plain, named) = (SentSchema::default(), SentSchema::default());
    named.switch_to_names();
    let count = 1 + usize::from(input.byte() % 4);
    let orders: Vec<_> = (0..count).map(|_| order(&mut input, 3)).collect();
    let encode = |schema: &SentSchema| -> Vec<Described> {
        orders
            .iter()
            .map(|order| Described::new(order, schema).expect("encodable"))
            .collect()
    };
    let (messages, with_names) = (encode(&plain), encode(&named));
    let schema = plain.log_from(0);
    receive_all::<Changed>(&schema, &messages);
    receive_all::<Any>(&schema, &messages);

    let mut bytes: Vec<_> = messages.into_iter().map(|sent| sent.message).collect();
    let mut damaged = schema;
    damage(&mut damaged, &mut input);
    bytes.iter_mut().for_each(|message| damage(message, &mut input));
    let mut whole: Vec<_> = with_names
        .into_iter()
        .map(|sent| [sent.prefix(), sent.message].concat())
        .collect();
    whole.iter_mut().for_each(|message| damage(message, &mut input));
    read_damaged::<Changed>(&damaged, &bytes, &whole);
    read_damaged::<Any>(&damaged, &bytes, &whole);
    read_damaged::<Bytes>(&damaged, &bytes, &whole);
}

fn text(input: &mut Input<'_>) -> String {
    let len = usize::from(input.byte() % 4);
    String::from_utf8_lossy(input.bytes(len)).into_owned()
}

fn order(input: &mut Input<'_>, depth: u8) -> Sent {
    let event = |input: &mut Input<'_>| match input.byte() % 4 {
        0 => SentEvent::Begun,
        1 => SentEvent::Moved(input.number() as i32, input.byte()),
        2 => SentEvent::Paid { by: text(input) },
        _ => SentEvent::Data(text(input).into()),
    };
    Sent {
        id: input.number() >> 1,
        note: input.flag().then(|| text(input)),
        events: (0..input.byte() % 4).map(|_| event(input)).collect(),
        sizes: (0..input.byte() % 3).map(|at| (at.into(), input.byte().into())).collect(),
        next: (depth > 0 && input.flag()).then(|| Box::new(order(input, depth - 1))),
    }
}

/// Checks that each message arrives, and that what is remembered of earlier ones changes nothing.
fn receive_all<T: DeserializeOwned + Debug>(schema: &[u8], messages: &[Described]) {
    let received = ReceivedType::default();
    received.announce(schema).expect("a sound schema");
    for message in messages.iter().chain(messages) {
        let first = ReceivedType::default();
        first.announce(schema).expect("a sound schema");
        let [here, there] = [&received, &first].map(|received| {
            let read = received.decode::<T>(&message.message).expect("it fits");
            format!("{:?}", read)
        });
        assert_eq!(here, there, "another value than at first");
    }
}

/// Changes up to seven bytes, or cuts the end off.
fn damage(bytes: &mut Vec<u8>, input: &mut Input<'_>) {
    for _ in 0..input.byte() % 8 {
        let at = usize::from(input.byte()) << 8 | usize::from(input.byte());
        let len = bytes.len().max(1);
        match bytes.get_mut(at % len) {
            Some(_) if input.byte() == 0 => bytes.truncate(at % len),
            Some(byte) => *byte = input.byte(),
            None => {}
        }
    }
}

fn read_damaged<T: DeserializeOwned>(schema: &[u8], messages: &[Vec<u8>], whole: &[Vec<u8>]) {
    let received = ReceivedType::default();
    // An unsound schema leaves nothing.
    let _sound = received.announce(schema);
    for message in messages.iter().chain(messages) {
        let _fits = received.decode::<T>(message);
    }
    for message in whole {
        let _fits = decode_described::<T>(message);
    }
}
