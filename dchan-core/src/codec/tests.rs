use std::collections::{BTreeMap, HashMap};

use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Chain {
    next: Option<Box<Chain>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Tree {
    Leaf,
    One(Box<Tree>),
    Pair(Box<Tree>, Box<Tree>),
    Many(Vec<Tree>),
    Named { child: Option<Box<Tree>>, text: String },
    Map(BTreeMap<String, Tree>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
struct Through(Option<Box<Through>>);

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Nothing;

fn encoded<T: Serialize>(value: &T) -> Result<Vec<u8>, EncodeError> {
    encode(value, Vec::new())
}

fn chain(len: u32) -> Chain {
    (0..len).fold(Chain::default(), |next, _| Chain { next: Some(Box::new(next)) })
}

#[test]
fn what_is_too_deep_is_an_error_on_both_sides() {
    // Each element is a struct and an option. The innermost one has an empty option.
    let deepest = chain(MAX_DEPTH / 2 - 1);
    let bytes = encoded(&deepest).unwrap();
    assert_eq!(bytes, postcard::to_vec(&deepest).unwrap());
    assert_eq!(decode::<Chain>(&bytes), Some(deepest));
    let deeper = chain(MAX_DEPTH / 2);
    let error = encoded(&deeper).unwrap_err();
    assert_eq!(error.to_string(), "it is nested more than 128 deep");
    assert_eq!(decode::<Chain>(&postcard::to_vec(&deeper).unwrap()), None);
}

/// Formats with field names can leave a field out. postcard cannot.
#[test]
fn a_field_that_is_left_out_is_an_error() {
    #[derive(Serialize)]
    struct Order {
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<u8>,
        #[serde(skip)]
        _cached: u8,
        count: u8,
    }
    #[derive(Serialize)]
    struct Flat {
        #[serde(flatten)]
        order: Order,
    }
    let order = |note| Order { note, _cached: 0, count: 7 };
    assert_eq!(encoded(&order(Some(3))), Ok(vec![1, 3, 7]));
    assert_eq!(size(&order(Some(3))), Ok(3));
    assert_eq!(encoded(&order(None)), Err(EncodeError::LeftOut("note")));
    assert_eq!(size(&order(None)), Err(EncodeError::LeftOut("note")));
    encoded(&Flat { order: order(Some(3)) }).unwrap_err();
}

#[test]
fn a_text_whose_display_fails_is_not_sent_in_part() {
    struct Broken;

    impl std::fmt::Display for Broken {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("the start")?;
            Err(std::fmt::Error)
        }
    }

    impl Serialize for Broken {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_str(self)
        }
    }

    assert_eq!(encode(&Broken, Vec::new()), Err(EncodeError::Display));
}

#[test]
fn integers_of_each_length_have_the_bytes_of_postcard() {
    for bit in 0..u128::BITS {
        for wide in [1u128 << bit, (1 << bit) - 1, !(1 << bit)] {
            let all = (wide, wide as i128, wide as u64, wide as i64, wide as u32, wide as i32);
            assert_eq!(encode(&all, Vec::new()).unwrap(), postcard::to_vec(&all).unwrap());
        }
    }
}

#[test]
fn what_is_encoded_can_be_decoded_however_it_ends() {
    for len in MAX_DEPTH / 2 - 2..MAX_DEPTH + 2 {
        let tree = (0..len).fold(Tree::Leaf, |tree, _| Tree::One(Box::new(tree)));
        if let Ok(bytes) = encoded(&tree) {
            assert_eq!(decode(&bytes), Some(tree), "{len} deep");
        }
        let option = (0..len).fold(Through(None), |next, _| Through(Some(Box::new(next))));
        if let Ok(bytes) = encoded(&option) {
            assert_eq!(decode(&bytes), Some(option), "{len} deep");
        }
    }
}

#[test]
fn no_bytes_use_up_the_stack() {
    for byte in 1..6 {
        let bytes = vec![byte; 1 << 20];
        assert!(decode::<Chain>(&bytes).is_none());
        assert!(decode::<Tree>(&bytes).is_none());
        assert!(decode::<Through>(&bytes).is_none());
        assert!(decode::<Vec<Tree>>(&bytes).is_none());
    }
}

#[test]
fn no_list_is_longer_than_its_bytes() {
    let many = postcard::to_vec(&u64::MAX).unwrap();
    assert_eq!(decode::<Vec<()>>(&many), None);
    assert_eq!(decode::<Vec<Nothing>>(&many), None);
    assert_eq!(decode::<HashMap<(), ()>>(&many), None);
    assert_eq!(decode::<Vec<u8>>(&many), None);
    let few = encoded(&vec![(); 1000]).unwrap();
    assert_eq!(decode(&few), Some(vec![(); 1000]));
    let bytes = encoded(&vec![7u8; 5000]).unwrap();
    assert_eq!(decode(&bytes), Some(vec![7u8; 5000]));
}

#[test]
fn what_is_announced_sets_nothing_aside() {
    // This map allocates memory for all announced elements, which would abort the process.
    let endless = postcard::to_vec(&(1u64 << 56)).unwrap();
    assert_eq!(decode::<imbl::OrdMap<String, String>>(&endless), None);
    let many: imbl::OrdMap<u32, ()> = (0..9000u32).map(|at| (at, ())).collect();
    assert_eq!(decode(&encoded(&many).unwrap()), Some(many));
}

#[test]
fn what_is_left_over_is_an_error() {
    assert_eq!(decode::<u8>(&[1]), Some(1));
    assert_eq!(decode::<u8>(&[1, 2]), None);
}

fn tree() -> impl Strategy<Value = Tree> {
    Just(Tree::Leaf).prop_recursive(8, 64, 4, |inner| {
        let boxed = inner.clone().prop_map(Box::new);
        prop_oneof![
            boxed.clone().prop_map(Tree::One),
            (boxed.clone(), boxed.clone()).prop_map(|(a, b)| Tree::Pair(a, b)),
            prop::collection::vec(inner.clone(), 0..4).prop_map(Tree::Many),
            (prop::option::of(boxed), "[a-z]{0,5}")
                .prop_map(|(child, text)| Tree::Named { child, text }),
            prop::collection::btree_map("[a-z]{0,5}", inner, 0..3).prop_map(Tree::Map),
        ]
    })
}

/// Values of all kinds.
pub(super) type Zoo =
    (Tree, (i8, u16, i32, u64), (f32, f64, bool, char), String, Vec<u8>, Option<()>, [u8; 3]);

pub(super) fn zoo() -> impl Strategy<Value = Zoo> {
    let parts = (tree(), any::<(i8, u16, i32, u64)>(), any::<String>(), any::<Vec<u8>>());
    parts.prop_map(|(tree, numbers, text, bytes)| {
        let some = bytes.len().is_multiple_of(2).then_some(());
        (tree, numbers, (1.5, -2.5, true, 'ß'), text, bytes, some, [1, 2, 3])
    })
}

proptest! {
    #[test]
    fn it_is_postcard(zoo in zoo()) {
        let encoded = encoded(&zoo).unwrap();
        prop_assert_eq!(&encoded, &postcard::to_vec(&zoo).unwrap());
        prop_assert_eq!(decode::<Zoo>(&encoded), Some(zoo));
    }
}
