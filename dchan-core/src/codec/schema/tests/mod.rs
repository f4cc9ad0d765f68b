//! What becomes of messages whose type has changed.

mod as_json;
mod by_name;
mod damaged;
mod deviations;
mod from_json;
mod lanes;
mod mixed_lists;
mod same_bytes;
mod text_forms;
mod texts;

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Debug,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::*;
use crate::codec::{EncodeError, encode_shaped};

/// Sends values in one lane.
#[derive(Default)]
struct Sent {
    schema: SentSchema,
    announced: usize,
}

/// Receives them as another type.
#[derive(Default)]
struct Received {
    /// Messages that bring their schema have no state.
    plain: ReceivedType,
}

/// A message on its way, with what its receiver must know before.
#[derive(Clone, Debug)]
struct Message {
    update: Vec<u8>,
    bytes: Vec<u8>,
    brings_schema: bool,
}

impl Sent {
    fn send<T: Serialize + ?Sized>(&mut self, value: &T) -> Message {
        if !self.schema.is_named() {
            match self.send_plain(value) {
                Ok(message) => return message,
                Err(why) => assert!(why.needs_names(), "{why}"),
            }
            self.schema.switch_to_names();
        }
        let Described { message, .. } = Described::new(&value, &self.schema).unwrap();
        let bytes = [named_prefix(), message].concat();
        Message { update: Vec::new(), bytes, brings_schema: true }
    }

    fn send_plain<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<Message, EncodeError> {
        let (bytes, shape) = encode_shaped(value, Vec::new(), &self.schema)?;
        let needed_len = self.schema.log_len_for(&value, shape)?;
        Ok(Message { update: self.catch_up(needed_len), bytes, brings_schema: false })
    }

    fn catch_up(&mut self, needed_len: usize) -> Vec<u8> {
        if needed_len <= self.announced {
            return Vec::new();
        }
        let update = self.schema.log_from(self.announced);
        self.announced += update.len();
        update
    }
}

impl Received {
    fn get<T: DeserializeOwned>(&self, message: &Message) -> Result<T, Misfit> {
        if !message.update.is_empty() {
            self.plain.announce(&message.update).unwrap();
        }
        self.get_again(message)
    }

    fn get_again<T: DeserializeOwned>(&self, message: &Message) -> Result<T, Misfit> {
        if message.brings_schema {
            return decode_described(&message.bytes);
        }
        self.plain.decode(&message.bytes)
    }
}

/// Sends values over a lane, and receives them as `B`.
fn send<A: Serialize, B: DeserializeOwned>(values: &[A]) -> Vec<Result<B, Misfit>> {
    let (mut sent, received) = (Sent::default(), Received::default());
    let messages: Vec<_> = values.iter().map(|value| sent.send(value)).collect();
    let results: Vec<_> = messages.iter().map(|message| received.get(message)).collect();
    // A message that waits until later ones were announced gives the same.
    for (message, result) in messages.iter().zip(&results) {
        assert_eq!(received.get_again::<B>(message).is_ok(), result.is_ok());
    }
    results
}

/// Checks what arrives: also when values come again, and in another order, so that later ones meet what is known.
#[track_caller]
fn gives<A: Serialize, B: DeserializeOwned + PartialEq + Debug>(values: &[A], expected: &[B]) {
    let got: Vec<B> = send(values).into_iter().map(Result::unwrap).collect();
    assert_eq!(got, expected);
    let again: Vec<&A> = values.iter().chain(values).chain(values.iter().rev()).collect();
    let got: Vec<B> = send(&again).into_iter().map(Result::unwrap).collect();
    let expected: Vec<&B> = expected.iter().chain(expected).chain(expected.iter().rev()).collect();
    assert_eq!(got.iter().collect::<Vec<_>>(), expected);
}

#[track_caller]
fn same<T: Serialize + DeserializeOwned + PartialEq + Debug>(values: &[T]) {
    gives(values, values);
}

#[track_caller]
fn fails<A: Serialize, B: DeserializeOwned + Debug>(value: A) -> String {
    send::<A, B>(&[value]).remove(0).unwrap_err().to_string()
}

macro_rules! types {
    ($($(#[$meta:meta])* $kind:ident $name:ident $body:tt)*) => {
        $(
            #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
            $(#[$meta])*
            pub(super) $kind $name $body
        )*
    };
}
use types;

types! {
    struct Old { id: u64, note: String, count: u32 }
    #[serde(rename = "Old")]
    struct Added {
        id: u64,
        #[serde(default = "seven")]
        price: u32,
        note: String,
        count: u32,
        hint: Option<String>,
    }
    #[serde(rename = "Old")]
    struct Reordered { count: u32, id: u64, note: String }
    #[serde(rename = "Old")]
    struct Renamed { id: u64, #[serde(alias = "note")] remark: String, count: u32 }
    #[serde(rename = "Old")]
    struct Wider { id: u64, note: String, count: u64 }
    #[serde(rename = "Old")]
    struct Optional { id: u64, note: Option<String>, count: u32 }
}

fn seven() -> u32 {
    7
}

fn old(id: u64) -> Old {
    Old { id, note: "tea".into(), count: 300 }
}

fn added(id: u64) -> Added {
    Added { id, price: 7, note: "tea".into(), count: 300, hint: None }
}

mod v1 {
    types! {
        enum Event {
            Begun,
            Paid { by: String },
            #[serde(skip)] #[allow(dead_code)] Hidden,
            Moved(i32, i32),
            Ended(u8),
        }
    }
}

mod v2 {
    types! {
        enum Event {
            New(String),
            Begun,
            Refunded,
            Ended(u8),
            Paid { by: String, #[serde(default)] at: u64 },
            Moved(i32, i32),
        }
    }
}

mod v3 {
    types! {
        enum Event { Begun, Moved(i32, i32), #[serde(other)] Other }
    }
}

#[test]
fn fields_may_be_added_removed_reordered_and_renamed() {
    gives(&[old(1), old(2)], &[added(1), added(2)]);
    gives(&[added(1), Added { hint: Some("x".into()), ..added(2) }], &[old(1), old(2)]);
    gives(&[old(1)], &[Reordered { count: 300, id: 1, note: "tea".into() }]);
    gives(&[old(1)], &[Renamed { id: 1, remark: "tea".into(), count: 300 }]);
    gives(&[old(1)], &[Optional { id: 1, note: Some("tea".into()), count: 300 }]);
    gives(&[Optional { id: 1, note: Some("tea".into()), count: 300 }], &[old(1)]);
    fails::<_, Old>(Optional { id: 1, note: None, count: 300 });
}

#[test]
fn numbers_convert_exactly_or_not_at_all() {
    gives(&[old(1)], &[Wider { id: 1, note: "tea".into(), count: 300 }]);
    gives(&[Wider { id: 1, note: "tea".into(), count: 300 }], &[old(1)]);
    fails::<_, Old>(Wider { id: 1, note: "tea".into(), count: u64::MAX });
    gives(&[1u32], &[1i64]);
    gives(&[1u32], &[1f64]);
    gives(&[1.5f64], &[1.5f32]);
    fails::<_, f32>(0.1f64);
    fails::<_, f64>(u64::MAX - 1);
    fails::<_, u32>(-1i32);
    fails::<_, u32>("1");
    fails::<_, String>(1u8);
    fails::<_, Option<u8>>("x");
}

#[test]
fn changed_types_may_be_anywhere_in_a_message() {
    type In<T> = (Vec<T>, Option<Box<T>>, HashMap<String, T>);
    fn all<T: Clone>(some: impl Fn(u64) -> T) -> Vec<In<T>> {
        vec![
            (vec![], None, HashMap::new()),
            (vec![some(1)], None, HashMap::new()),
            (vec![some(1), some(2)], None, [("a".to_string(), some(3))].into()),
            (vec![], Some(Box::new(some(4))), HashMap::new()),
        ]
    }
    gives(&all(old), &all(added));
    gives(&all(added), &all(old));
    same(&all(old));
    // Options that are not optional here, and more of them than levels that may be nested.
    let many: Vec<Option<u32>> = (0..500).map(Some).collect();
    gives(&[many], &[(0..500u32).collect::<Vec<_>>()]);
}

#[test]
fn variants_may_be_added_anywhere() {
    use v2::Event::*;
    let by = || "me".to_string();
    let all = [
        v1::Event::Begun,
        v1::Event::Paid { by: by() },
        v1::Event::Moved(1, 2),
        v1::Event::Ended(3),
    ];
    same(&all);
    gives(&all, &[Begun, Paid { by: by(), at: 0 }, Moved(1, 2), Ended(3)]);
    gives(
        &[Paid { by: by(), at: 9 }, Ended(1)],
        &[v1::Event::Paid { by: by() }, v1::Event::Ended(1)],
    );
    let got = send::<_, v1::Event>(&[Begun, New("x".into()), Refunded, Ended(3)]);
    assert_eq!(got.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, false, true]);
    // The number of `Moved` there is that of `Other` here, and so on.
    let other = || v3::Event::Other;
    let moved = || v3::Event::Moved(1, 2);
    gives(
        &[Begun, New("x".into()), Refunded, Moved(1, 2), Ended(4), Moved(1, 2)],
        &[v3::Event::Begun, other(), other(), moved(), other(), moved()],
    );
}

#[test]
fn a_number_stands_for_another_variant_and_not_for_two() {
    types! {
        enum There { A, B, C, Other, Known }
        #[serde(rename = "There")]
        enum Here { A, Known, #[serde(other)] Other }
        enum Letter { A, X, B }
        #[serde(rename = "Letter")]
        enum Alias { #[serde(alias = "X")] A, B }
    }
    gives(
        &[There::Other, There::Known, There::C, There::Known],
        &[Here::Other, Here::Known, Here::Other, Here::Known],
    );
    gives(
        &[Letter::X, Letter::X, Letter::B, Letter::A, Letter::X],
        &[Alias::A, Alias::A, Alias::B, Alias::A, Alias::A],
    );
}

#[test]
fn other_changes_that_fit() {
    types! {
        struct Point { x: i32, y: i32 }
        #[serde(rename = "Point")]
        struct Turned { y: i32, x: i32 }
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Id(u64);
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Pair(u32, String);
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Triple(u32, String, #[serde(default)] u8);
    let map = || BTreeMap::from([("x".to_string(), 1i64), ("y".to_string(), 2)]);
    gives(&[Id(1)], &[1u64]);
    gives(&[1u64], &[Id(1)]);
    gives(&[Pair(1, "x".into())], &[Triple(1, "x".into(), 0)]);
    fails::<_, Pair>(Triple(1, "x".into(), 0));
    fails::<_, (u8, u8)>((1u8, 2u8, 3u8));
    fails::<_, (u8, u8, u8)>((1u8, 2u8));
    gives(&[Point { x: 1, y: 2 }], &[Turned { x: 1, y: 2 }]);
    gives(&[Point { x: 1, y: 2 }], &[map()]);
    gives(&[map()], &[Point { x: 1, y: 2 }]);
    gives(&["x"], &["x".to_string()]);
    gives(&['x'], &["x".to_string()]);
    gives(&[serde_bytes::ByteBuf::from(vec![1, 2])], &[vec![1u8, 2]]);
    gives(&[vec![1u8, 2]], &[serde_bytes::ByteBuf::from(vec![1, 2])]);
    gives(&[[1u8, 2]], &[vec![1u8, 2]]);
}

/// A struct whose fields all have defaults takes any object of JSON.
#[test]
fn another_type_altogether_does_not_fit() {
    #[derive(Debug, Default, Deserialize)]
    #[serde(default)]
    #[allow(dead_code)]
    struct Settings {
        colour: String,
        size: u8,
    }
    fails::<_, Settings>(old(1));
    fails::<_, Vec<Settings>>(vec![old(1)]);
    fails::<_, Settings>(BTreeMap::from([("a", 1)]));
    fails::<_, Settings>(1u8);
    fails::<_, v1::Event>(old(1));
    let why = fails::<_, (u8, Old)>((1u8, Wider { id: 1, note: "tea".into(), count: 1 << 40 }));
    assert!(why.starts_with("`count`: "), "{why}");
}
