//! Lists whose elements differ in their options and variants, and come in any order.

use std::cell::Cell;

use fastrand::Rng;
use serde::{Deserializer, Serializer, de::Visitor};

use super::*;

/// Two types of the sender that make the same calls, and so differ only in their places.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Cents(u32);
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Grams(u32);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order<L, S = Shipping> {
    lines: Vec<L>,
    returned: Vec<Line>,
    by_country: BTreeMap<u8, S>,
}

/// Each parameter is a place in which a receiver has another type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Line<Discount = Cents, Outward = Shipping, Back = Shipping, Tag = u32> {
    discount: Option<Discount>,
    weight: Option<Grams>,
    outward: Outward,
    back: Option<Back>,
    tags: Vec<Option<Tag>>,
}

types! {
    enum Shipping { Post, Courier, Express { days: u32, price: u32 }, Pickup(Option<u32>), Locker(Option<u32>) }
    enum Moved { Courier, Post, Express { days: u32, price: u32 }, Pickup(Option<u32>), Locker(Option<u32>) }
    enum Turned { Post, Courier, Express { price: u32, days: u32 }, Pickup(Option<u32>), Locker(Option<u32>) }
    enum Signed { Post, Courier, Express { days: u32, price: u32 }, Pickup(Option<u32>), Locker(Option<i32>) }
    enum Replaced { Post, Drone, Express { days: u32, price: u32 }, Pickup(Option<u32>), Locker(Option<u32>) }
    enum Fewer { Post, Courier, #[serde(other)] Other }
}

/// Makes values in which each option is `Some`, and each variant another than the first, once in `rarity` times.
struct Generator {
    random: Rng,
    rarity: u8,
}

impl Generator {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        Self { rarity: random.u8(2..12), random }
    }

    fn number(&mut self) -> Option<u32> {
        let is_some = self.random.u8(..self.rarity) == 0;
        is_some.then(|| self.random.u32(..100))
    }

    fn shipping(&mut self) -> Shipping {
        match self.number().map(|number| number % 4) {
            None => Shipping::Post,
            Some(0) => Shipping::Courier,
            Some(1) => Shipping::Express { days: 1, price: 2 },
            Some(2) => Shipping::Pickup(self.number()),
            Some(_) => Shipping::Locker(self.number()),
        }
    }

    fn line(&mut self) -> Line {
        Line {
            discount: self.number().map(Cents),
            weight: self.number().map(Grams),
            outward: self.shipping(),
            back: self.number().map(|_| self.shipping()),
            tags: (0..self.random.u8(..3)).map(|_| self.number()).collect(),
        }
    }

    fn order(&mut self, max_lines: u8) -> Order<Line> {
        Order {
            lines: (0..self.random.u8(..=max_lines)).map(|_| self.line()).collect(),
            returned: (0..self.random.u8(..3)).map(|_| self.line()).collect(),
            by_country: (0..self.random.u8(..3)).map(|key| (key, self.shipping())).collect(),
        }
    }
}

/// Checks that a lane gives for each order what a new sender and receiver give, who remember nothing. Returns how many
/// orders were read with postcard alone.
fn compare_with_schema<R: DeserializeOwned + PartialEq + Debug>() -> usize {
    let mut fast = 0;
    for seed in 0..20 {
        let mut generator = Generator::new(seed);
        let mut sent = Sent::default();
        let received = Received::default();

        for _ in 0..25 {
            let mut order = generator.order(4);
            for _ in 0..2 {
                generator.random.shuffle(&mut order.lines);
                let message = sent.send(&order);
                fast += usize::from(received.plain.is_trusted::<R>(&message.bytes));
                assert_eq!(
                    received.get::<R>(&message),
                    received_as(&order),
                    "seed {seed}: {order:?}"
                );
            }
        }
    }
    fast
}

#[test]
fn a_change_in_one_place_is_never_read_as_another_place_was() {
    let unchanged = compare_with_schema::<Order<Line>>();
    let changed = [
        compare_with_schema::<Order<Line<i32>>>(),
        compare_with_schema::<Order<Line<Cents, Moved>>>(),
        compare_with_schema::<Order<Line<Cents, Turned>>>(),
        compare_with_schema::<Order<Line<Cents, Signed>>>(),
        compare_with_schema::<Order<Line<Cents, Shipping, Turned>>>(),
        compare_with_schema::<Order<Line<Cents, Shipping, Replaced>>>(),
        compare_with_schema::<Order<Line<Cents, Shipping, Fewer>>>(),
        compare_with_schema::<Order<Line<Cents, Shipping, Shipping, i32>>>(),
        compare_with_schema::<Order<Line, Turned>>(),
    ];

    // Each receiver must have taken both ways, or the comparison shows nothing.
    assert!(changed.iter().all(|fast| (1..unchanged).contains(fast)), "{changed:?} of {unchanged}");
}

#[test]
fn equal_calls_in_another_place_are_not_verified() {
    types! {
        struct Both { exact: Vec<Option<i32>>, converted: Vec<Option<u32>> }
        #[serde(rename = "Both")]
        struct Alike { exact: Vec<Option<i32>>, converted: Vec<Option<i32>> }
    }
    let both = |exact, converted| Both { exact: vec![exact], converted: vec![converted] };
    let alike = |exact, converted| Alike { exact: vec![exact], converted: vec![converted] };
    // The sender's types are announced first, because an announcement makes the receiver start anew.
    gives(
        &[both(Some(1), Some(1)), both(Some(2), None), both(None, Some(2))],
        &[alike(Some(1), Some(1)), alike(Some(2), None), alike(None, Some(2))],
    );
}

/// Is `None` if its content cannot be decoded.
#[derive(Debug, PartialEq)]
struct Lenient<T>(Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Self(T::deserialize(from).ok()))
    }
}

/// postcard cannot give a `Value`, and a unit leaves no bytes that would show it.
#[test]
fn a_branch_that_fails_is_checked_if_the_type_goes_on() {
    let null = || serde_json::Value::Null;
    gives(&[None, Some(())], &[Lenient(Some(None)), Lenient(Some(Some(null())))]);
    gives(&[vec![], vec![()]], &[Lenient(Some(vec![])), Lenient(Some(vec![null()]))]);
}

/// Reads one element of a list, and does not ask for more.
#[derive(Debug, PartialEq)]
struct First(Option<u8>);

impl<'de> Deserialize<'de> for First {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(Self(None))
    }
}

impl<'de> Visitor<'de> for First {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut list: A) -> Result<Self, A::Error> {
        list.next_element().map(Self)
    }
}

#[test]
fn an_unread_element_is_not_taken_for_the_next_field() {
    let got = send::<_, (First, Vec<u8>)>(&[(vec![7u8], vec![9u8]), (vec![7, 2], vec![9])]);
    assert_eq!(got[0], Ok((First(Some(7)), vec![9])));
    got[1].as_ref().unwrap_err();
}

thread_local! {
    static ENCODINGS: Cell<usize> = const { Cell::new(0) };
    static DECODINGS: Cell<usize> = const { Cell::new(0) };
}

/// Counts the passes over a value.
#[derive(Debug, PartialEq)]
struct Counted<T>(T);

impl<T: Serialize> Serialize for Counted<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        ENCODINGS.update(|count| count + 1);
        self.0.serialize(to)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Counted<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        DECODINGS.update(|count| count + 1);
        T::deserialize(from).map(Self)
    }
}

#[test]
fn mixed_lists_are_encoded_and_decoded_once() {
    let mut generator = Generator { random: Rng::with_seed(1), rarity: 2 };
    let mut sent = Sent::default();
    let received = Received::default();
    let mut send_orders = |count| {
        for _ in 0..count {
            let order = Counted(generator.order(20));
            assert_eq!(received.get(&sent.send(&order)), Ok(order));
        }
    };

    // These show all branches.
    send_orders(500);
    ENCODINGS.set(0);
    DECODINGS.set(0);

    send_orders(500);
    assert_eq!((ENCODINGS.get(), DECODINGS.get()), (500, 500));
}
