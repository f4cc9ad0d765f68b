mod wide;

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use proptest::prelude::*;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::*;

/// Returns the result of the comparison when a message is received as an `R`.
fn sent<R: DeserializeOwned>(message: &impl Serialize) -> TypeMatch {
    compare::<R>(&trace(message), &postcard::to_stdvec(message).unwrap())
}

fn why(verdict: TypeMatch) -> String {
    match verdict {
        TypeMatch::Differs(why) => why,
        other => panic!("{other:?}"),
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Order {
    id: u64,
    note: String,
    count: u32,
}

fn order() -> Order {
    Order { id: 7, note: "tea".into(), count: 300 }
}

#[test]
fn what_postcard_writes_alike_fits() {
    #[derive(Deserialize)]
    #[serde(rename = "Order")]
    struct Wide {
        _id: u32,
        _note: Vec<u8>,
        _count: u64,
    }
    #[derive(Deserialize)]
    struct Id(#[allow(dead_code)] u64);

    assert_eq!(sent::<Order>(&order()), TypeMatch::Fits);
    assert_eq!(sent::<(Id, String, u32)>(&order()), TypeMatch::Fits);
    assert_eq!(sent::<Vec<(String, u8)>>(&HashMap::from([("a", 1u8)])), TypeMatch::Fits);
    assert_eq!(sent::<String>(&'x'), TypeMatch::Fits);
    assert_eq!(sent::<String>(&Vec::from(b"bytes")), TypeMatch::Fits);
    assert_eq!(sent::<Vec<u8>>(&"a text with more than eight letters"), TypeMatch::Fits);
    assert_eq!(sent::<Vec<u8>>(&""), TypeMatch::Fits);
    assert!(matches!(sent::<Wide>(&order()), TypeMatch::Renamed(_)));
}

#[test]
fn another_name_is_told_and_fits() {
    #[derive(Deserialize)]
    #[allow(dead_code)]
    struct Purchase {
        id: u64,
        remark: String,
        count: u32,
    }
    let TypeMatch::Renamed(why) = sent::<Purchase>(&order()) else {
        panic!()
    };
    let expected =
        "`Purchase` has the fields (id, remark, count) here, and `Order` (id, note, count) there";
    assert_eq!(why, expected);

    #[derive(Deserialize)]
    #[serde(rename = "Order")]
    #[allow(dead_code)]
    struct Lenient {
        id: u64,
        #[serde(alias = "note", alias = "comment")]
        remark: String,
        count: u32,
    }
    assert_eq!(sent::<Lenient>(&order()), TypeMatch::Fits);
}

#[test]
fn fields_in_another_order_do_not_fit() {
    #[derive(Deserialize)]
    #[serde(rename = "Order")]
    #[allow(dead_code)]
    struct Swapped {
        note: String,
        id: u64,
        count: u32,
    }
    let expected =
        "`Order` has the fields (note, id, count) here, and `Order` (id, note, count) there";
    assert_eq!(why(sent::<Swapped>(&order())), expected);

    // All fields have the same kind, so that only names can differ.
    #[derive(Serialize)]
    struct Point {
        x: i32,
        y: i32,
    }
    #[derive(Deserialize)]
    #[allow(dead_code)]
    struct Flipped {
        y: i32,
        x: i32,
    }
    why(sent::<Flipped>(&Point { x: 1, y: 2 }));
    why(sent::<Vec<Option<Flipped>>>(&[Some(Point { x: 1, y: 2 })]));
}

#[test]
fn another_kind_is_named_with_its_field() {
    #[derive(Deserialize)]
    #[serde(rename = "Order")]
    #[allow(dead_code)]
    struct Signed {
        id: u64,
        note: String,
        count: i32,
    }
    let expected = "`count` of `Order` is a signed number here, and an unsigned number there";
    assert_eq!(why(sent::<Signed>(&order())), expected);
    let message = "the message, or a part of it, is";
    assert_eq!(
        why(sent::<u64>(&"7")),
        format!("{message} an unsigned number here, and text or bytes there")
    );
    assert_eq!(
        why(sent::<Option<u8>>(&7u8)),
        format!("{message} an option here, and a byte there")
    );
    why(sent::<f64>(&1f32));
    why(sent::<Vec<u8>>(&[1u32]));
    why(sent::<String>(&vec![1u32]));
    why(sent::<Vec<u32>>(&"text"));
    why(sent::<BTreeMap<String, u32>>(&HashMap::from([("a", "b")])));
}

#[test]
fn one_field_more_or_less_does_not_fit() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Longer {
        id: u64,
        note: String,
        count: u32,
        price: u32,
    }
    let less = why(sent::<Longer>(&order()));
    assert!(
        less.starts_with("`price` of `Longer` is an unsigned number here, and is not sent; "),
        "{less}"
    );
    let more = why(sent::<Order>(&Longer::default()));
    let expected = "the type of the sender is longer: `count` of `Order` is followed by an unsigned number; \
                    `Order` has the fields (id, note, count) here, and `Longer` (id, note, count, price) there";
    assert_eq!(more, expected);
    why(sent::<Vec<Order>>(&vec![Longer::default(); 20]));
    why(sent::<Vec<Longer>>(&vec![order(); 20]));
}

/// The same type at both ends, which encodes other fields than it decodes.
#[test]
fn fields_that_are_skipped_on_one_side_are_noticed() {
    #[allow(dead_code)]
    #[derive(Default, Serialize, Deserialize)]
    struct Cached {
        id: u64,
        #[serde(skip_serializing, default)]
        cached: u64,
        count: u64,
    }
    let said = why(sent::<Cached>(&Cached::default()));
    assert!(
        said.ends_with(
            "`Cached` has the fields (id, cached, count) here, and `Cached` (id, count) there"
        ),
        "{said}"
    );

    #[allow(dead_code)]
    #[derive(Default, Serialize, Deserialize)]
    struct Triple(u64, #[serde(skip_serializing, default)] u64, #[serde(default)] String);
    assert_eq!(
        why(sent::<Triple>(&Triple::default())),
        "field 1 of `Triple` is an unsigned number here, and text or bytes there"
    );

    #[allow(dead_code)]
    #[derive(Default, Serialize, Deserialize)]
    struct Crossed {
        #[serde(skip_serializing, default)]
        old: u64,
        id: u64,
        #[serde(skip_deserializing)]
        new: u64,
    }
    why(sent::<Crossed>(&Crossed::default()));

    #[derive(Default, Serialize, Deserialize)]
    struct Skipped {
        id: u64,
        #[serde(skip)]
        _cached: u64,
        count: u64,
    }
    assert_eq!(sent::<Skipped>(&Skipped::default()), TypeMatch::Fits);
}

#[test]
fn variants_are_compared_by_name() {
    #[derive(Serialize, Deserialize)]
    enum Event {
        Begun,
        Paid { by: String },
        Moved(i32, i32),
        Ended(u8),
    }
    #[derive(Deserialize)]
    #[serde(rename = "Event")]
    #[allow(dead_code)]
    enum Older {
        Begun,
        Paid { by: String },
    }
    #[derive(Deserialize)]
    #[serde(rename = "Event")]
    enum Reversed {
        Ended,
        Begun,
    }
    let all = [Event::Begun, Event::Paid { by: "me".into() }, Event::Moved(1, 2), Event::Ended(3)];
    for event in &all {
        assert_eq!(sent::<Event>(event), TypeMatch::Fits);
        // A newer variant cannot be decoded, and shows nothing about the others.
        assert_eq!(sent::<Older>(event), TypeMatch::Fits);
    }
    assert_eq!(sent::<[Event; 4]>(&all), TypeMatch::Fits);
    let expected = "variant 0 of `Event` is `Ended` here, and `Begun` there";
    assert_eq!(why(sent::<Reversed>(&all[0])), expected);
    let more = why(sent::<Reversed>(&all[1]));
    assert!(more.ends_with("; variant 1 of `Event` is `Begun` here, and `Paid` there"), "{more}");
}

/// Types whose encoding differs from their declaration.
#[test]
fn common_types_fit_themselves() {
    fn fits<T: Serialize + DeserializeOwned>(value: T) {
        assert_eq!(sent::<T>(&value), TypeMatch::Fits);
    }
    fits(Duration::from_millis(1500));
    fits(std::time::SystemTime::UNIX_EPOCH);
    fits::<(IpAddr, SocketAddr)>(([1, 2, 3, 4].into(), "[::1]:7".parse().unwrap()));
    fits((1..7u8, 1..=7i64, std::num::NonZeroU32::MIN, std::path::PathBuf::from("/a")));
    fits((
        std::num::Wrapping(7u64),
        std::cmp::Reverse(1i8),
        std::marker::PhantomData::<u8>,
        ((), [(); 0]),
    ));
    fits((
        Ok::<u8, ()>(1),
        std::ops::Bound::Included(1u8),
        Box::new([1u8, 2]),
        std::ffi::CString::new("a").unwrap(),
    ));
    fits::<imbl::OrdMap<u8, String>>([(1u8, String::from("a"))].into_iter().collect());
    fits((crate::NodeId(1), crate::Namespace::new("n").unwrap(), crate::Version::default()));
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind", content = "value")]
    enum Tagged {
        Nothing,
        Something(u8),
    }
    fits([Tagged::Nothing, Tagged::Something(1)]);
}

#[test]
fn a_trace_has_a_bound_and_what_is_beyond_it_fits() {
    let many: Vec<[[String; 30]; 30]> = vec![Default::default(); 100];
    let cut = trace(&many);
    assert!(cut.len() <= MAX_TRACE_BYTES && trace(&vec![7u8; 1 << 20]).len() < 20);
    let bytes = postcard::to_stdvec(&many).unwrap();
    assert_eq!(compare::<Vec<[[String; 30]; 30]>>(&cut, &bytes), TypeMatch::Fits);
    why(compare::<Vec<[[u32; 30]; 30]>>(&cut, &bytes));
    // The rest of the list is not compared, but the value after it is.
    why(sent::<(Vec<u8>, String)>(&(vec![7u8; 1 << 20], 7u32)));
}

#[test]
fn what_is_too_deep_ends_the_trace() {
    #[derive(Default, Serialize, Deserialize)]
    struct Chain(Option<Box<Chain>>);
    let chain = (0..10_000).fold(Chain::default(), |next, _| Chain(Some(Box::new(next))));
    let cut = trace(&chain);
    assert!(cut.len() < 200, "{}", cut.len());
    assert_eq!(compare::<Chain>(&cut, &vec![1; 1 << 20]), TypeMatch::Fits);
    // Dropped iteratively, as the recursive `drop` would overflow the stack.
    let mut rest = chain.0;
    while let Some(mut next) = rest {
        rest = next.0.take();
    }
}

proptest! {
    #[test]
    fn a_type_fits_itself(zoo in crate::codec::tests::zoo()) {
        prop_assert_eq!(sent::<crate::codec::tests::Zoo>(&zoo), TypeMatch::Fits);
    }

    /// A peer may send any trace.
    #[test]
    fn no_trace_does_harm(
        zoo in crate::codec::tests::zoo(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        other in prop::collection::vec(0..14u8, 0..200),
        bytes: Vec<u8>,
    ) {
        let (mut changed, message) = (trace(&zoo), postcard::to_stdvec(&zoo).unwrap());
        for (at, byte) in changes {
            let at = at.index(changed.len());
            changed[at] = byte;
        }
        for trace in [&changed, &other, &bytes] {
            for message in [&message, &bytes] {
                if let TypeMatch::Differs(why) | TypeMatch::Renamed(why) =
                    compare::<crate::codec::tests::Zoo>(trace, message)
                {
                    prop_assert!(why.chars().count() < 2000 && !why.chars().any(char::is_control), "{why:?}");
                }
            }
        }
    }
}

/// The names of a struct come before those of the structs in it, also if the trace ends within them.
#[test]
fn a_cut_trace_takes_no_struct_for_another() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Owner {
        name: String,
        id: u64,
    }
    #[derive(Serialize, Deserialize)]
    struct Album {
        owner: Owner,
        id: u64,
        name: String,
        pages: Vec<[[Owner; 30]; 30]>,
    }
    let page: [[Owner; 30]; 30] =
        std::array::from_fn(|_| std::array::from_fn(|_| Owner::default()));
    let (owner, name) = (Owner::default(), String::new());
    let album = Album { owner, id: 1, name, pages: vec![page.clone(), page] };
    assert_eq!(trace(&album).len(), MAX_TRACE_BYTES);
    assert_eq!(sent::<Album>(&album), TypeMatch::Fits);
}
