//! Values that suddenly make other calls, and types that do, after many that made the same.

use std::cell::Cell;

use serde::{
    Deserializer, Serializer,
    de::{SeqAccess, Visitor},
    ser::{SerializeSeq, SerializeStruct, SerializeTuple},
};

use super::*;
use crate::codec::encode;

/// How many messages are alike before one deviates.
const ALIKE: usize = 3000;

/// The calls that an [`Order`] makes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Usual,
    Tuple,
    Optional,
    Map,
    OtherStruct,
    OtherOrder,
    OtherField,
    SignedField,
    SkippedField,
    /// There are fewer fields than announced.
    MissingField,
    /// There are fewer elements than announced.
    ShortList,
    /// The elements are of another type, which does not fit.
    OtherElements,
}

thread_local! {
    static WAY: Cell<Way> = const { Cell::new(Way::Usual) };
}

/// Is encoded in a way that the value does not tell.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Order {
    id: u32,
    count: u32,
    tags: Vec<u8>,
}

impl Serialize for Order {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self { id, count, tags } = self;
        let way = WAY.get();
        match way {
            Way::Tuple => return (count, id, tags).serialize(to),
            Way::Optional => return to.serialize_some(&(id, count, tags)),
            Way::Map => return to.collect_map([("count", count), ("id", id)]),
            _ => {}
        }
        let name = if way == Way::OtherStruct { "Offer" } else { "Order" };
        let mut fields = to.serialize_struct(name, 3)?;
        match way {
            Way::OtherOrder => {}
            Way::OtherField => fields.serialize_field("number", id)?,
            Way::SignedField => fields.serialize_field("id", &i64::from(*id))?,
            Way::SkippedField => fields.skip_field("id")?,
            Way::MissingField => {}
            _ => fields.serialize_field("id", id)?,
        }
        fields.serialize_field("count", count)?;
        if way == Way::OtherOrder {
            fields.serialize_field("id", id)?;
        }
        match way {
            Way::ShortList => fields.serialize_field("tags", &ShortList(tags))?,
            Way::OtherElements => fields.serialize_field("tags", &[tags])?,
            _ => fields.serialize_field("tags", tags)?,
        }
        fields.end()
    }
}

/// Announces an element more than it has.
struct ShortList<'a>(&'a [u8]);

impl Serialize for ShortList<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut list = to.serialize_seq(Some(self.0.len() + 1))?;
        self.0.iter().try_for_each(|element| list.serialize_element(element))?;
        list.end()
    }
}

/// Each message is what JSON makes of it, or an error as there, and so are those that follow.
#[test]
fn calls_may_change_after_thousands_of_messages() {
    let order = |id| Order { id, count: 300, tags: vec![1, 2, 3] };
    for way in [
        Way::Tuple,
        Way::Optional,
        Way::Map,
        Way::OtherStruct,
        Way::OtherOrder,
        Way::OtherField,
        Way::SignedField,
        Way::SkippedField,
        Way::MissingField,
        Way::ShortList,
        Way::OtherElements,
    ] {
        let (mut sent, received) = (Sent::default(), Received::default());
        let mut send = |way, id| {
            WAY.set(way);
            let message = sent.send(&order(id));
            let json = serde_json::to_value(order(id)).unwrap();
            (received.get::<Order>(&message), serde_json::from_value::<Order>(json))
        };
        for id in 0..ALIKE as u32 {
            assert_eq!(send(Way::Usual, id).0, Ok(order(id)));
        }
        for id in [7, 8, 9] {
            let (got, expected) = send(way, id);
            assert_eq!(expected.is_err(), way == Way::OtherElements);
            assert_eq!(got.ok(), expected.ok(), "in way {way:?}");
            assert_eq!(send(Way::Usual, id).0, Ok(order(id)), "after way {way:?}");
        }
    }
}

/// What is announced for a message must be what it has, and not what the next call would give.
#[test]
fn calls_may_change_each_time() {
    struct Alternates(Cell<usize>);
    impl Serialize for Alternates {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            let mut fields = to.serialize_struct("Order", 2)?;
            let names = if self.0.replace(self.0.get() + 1).is_multiple_of(2) {
                ["id", "count"]
            } else {
                ["count", "id"]
            };
            names.iter().try_for_each(|name| fields.serialize_field(name, &name.len()))?;
            fields.end()
        }
    }
    let alternates = Alternates(Cell::new(0));
    gives(&[&alternates; 5], &vec![Order { id: 2, count: 5, tags: Vec::new() }; 5]);
}

/// A part fails, and the value goes on without it.
#[test]
fn a_failure_cannot_be_ignored() {
    struct Fails;
    impl Serialize for Fails {
        fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(serde::ser::Error::custom("no"))
        }
    }
    struct Ignores(bool);
    impl Serialize for Ignores {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            let mut tuple = to.serialize_tuple(2)?;
            let _ignored = if self.0 {
                tuple.serialize_element(&Fails)
            } else {
                tuple.serialize_element(&1u8)
            };
            tuple.serialize_element(&2u8)?;
            tuple.end()
        }
    }
    encode(&Ignores(false), Vec::new()).unwrap();
    encode(&Ignores(true), Vec::new()).unwrap_err();
}

types! {
    enum There { A, B(u8), C }
    #[serde(rename = "There")]
    enum Here { A, #[serde(other)] Other }
    enum Left { A, B, C }
    #[serde(rename = "Left")]
    enum Right { A, C, B }
}

/// postcard alone would take what a variant has for the next field.
#[test]
fn the_content_of_unknown_variants_is_skipped() {
    let sent = (There::B(3), vec![8u8, 9]);
    gives(&[sent.clone(), sent], &[(Here::Other, vec![8u8, 9]), (Here::Other, vec![8, 9])]);
}

/// Reads two elements of a list, and does not ask for more.
#[derive(Clone, Debug, PartialEq)]
struct Two(u8, u8);

impl<'de> Deserialize<'de> for Two {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Elements;
        impl<'de> Visitor<'de> for Elements {
            type Value = Two;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("two numbers")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Two, A::Error> {
                let mut next = || seq.next_element::<u8>().map(Option::unwrap_or_default);
                Ok(Two(next()?, next()?))
            }
        }
        from.deserialize_seq(Elements)
    }
}

/// What comes before the list counts as well.
#[test]
fn lists_need_not_be_read_to_their_end() {
    let two = || Two(1, 2);
    gives(
        &[(Left::A, vec![1u8, 2]), (Left::B, vec![1, 2]), (Left::C, vec![1, 2])],
        &[(Right::A, two()), (Right::B, two()), (Right::C, two())],
    );
}

#[test]
fn lists_with_names_may_be_long() {
    let list = serde_json::json!(vec![7; 5000]);
    same(std::slice::from_ref(&list));
    gives(&[list], &[vec![7u64; 5000]]);
}
