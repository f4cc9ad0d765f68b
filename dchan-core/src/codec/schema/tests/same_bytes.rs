//! Types that postcard writes alike, and whose values must not be mistaken for each other.

use serde::de::{DeserializeSeed, EnumAccess, VariantAccess, Visitor};

use super::*;

types! {
    #[serde(rename = "Old")]
    struct Remark { number: u64, remark: String, count: u32 }
    #[serde(rename = "Old")]
    struct Lost { id: u64, #[serde(default)] remark: String, count: u32 }
    #[serde(rename = "Old")]
    struct Replaced { id: u64, #[serde(default)] price: u32, count: u32 }
}

#[test]
fn a_renamed_field_needs_an_alias() {
    let why = fails::<_, Remark>(old(1));
    assert!(why.contains("missing field `number`") && why.contains("#[serde(alias)]"), "{why}");
    gives(&[old(1)], &[Renamed { id: 1, remark: "tea".into(), count: 300 }]);
}

#[test]
fn a_new_field_does_not_get_the_value_of_the_one_in_its_place() {
    gives(&[old(1)], &[Lost { id: 1, remark: String::new(), count: 300 }]);
    gives(&[old(1)], &[Replaced { id: 1, price: 0, count: 300 }]);
}

#[test]
fn structs_are_no_tuples_and_maps_are_no_lists() {
    fails::<_, (u64, String, u32)>(old(1));
    fails::<_, Old>((1u64, "tea", 300u32));
    fails::<_, Vec<(String, u8)>>(BTreeMap::from([("a", 1u8)]));
    fails::<_, BTreeMap<String, u8>>(vec![("a", 1u8)]);
}

#[test]
fn parts_that_are_grouped_in_another_way_do_not_fit() {
    types! {
        struct Id { id: u64 }
        struct Point { x: u8, y: u8 }
    }
    fails::<_, (u8,)>(7u8);
    fails::<_, u64>(Id { id: 7 });
    fails::<_, Id>(7u64);
    fails::<_, (u8, u8, String)>((1u8, (2u8, "x")));
    fails::<_, (u8, Point)>((1u8, 2u8, 3u8));
}

/// Some bytes are a text, and some are not: neither hides the others.
#[test]
fn values_that_do_not_fit_spoil_no_others() {
    let (mut sent, received) = (Sent::default(), Received::default());
    for at in 0..100 {
        let (good, bad) = (vec![b'a'; 3], vec![0xffu8]);
        assert_eq!(received.get::<String>(&sent.send(&good)), Ok("aaa".into()));
        for _ in 0..at % 20 {
            received.get::<String>(&sent.send(&bad)).unwrap_err();
        }
    }
}

#[test]
fn a_new_variant_is_not_taken_for_the_one_in_its_place() {
    types! {
        enum New { Open, Declined, Paid, Archive(u32), Delete(u32) }
        #[serde(rename = "New")]
        enum Earlier { Open, Paid, Shipped, Delete(u32) }
    }
    let sent =
        [New::Open, New::Declined, New::Paid, New::Archive(7), New::Delete(7), New::Declined];
    let got: Vec<_> = send::<_, Earlier>(&sent).into_iter().map(Result::ok).collect();
    let (open, paid, delete) = (Earlier::Open, Earlier::Paid, Earlier::Delete(7));
    assert_eq!(got, [Some(open), None, Some(paid), None, Some(delete), None]);
    let why = fails::<_, Earlier>(New::Declined);
    assert!(why.contains(r#"#[serde(alias = "Declined")]"#), "{why}");
    assert_eq!(received_as::<Earlier>(&New::Declined), Err(Misfit::new(why)));
}

/// A comparison of the first elements, or of the first bytes of names, would miss these.
#[test]
fn all_of_a_message_is_compared() {
    types! {
        enum Status { Open, Paid, Declined }
        #[serde(rename = "Status")]
        enum Moved { Open, Declined, Paid }
        struct Long {
            #[serde(rename = "a_name_that_has_more_than_sixty_four_bytes_and_differs_only_at_its_end_1")] one: u8,
            #[serde(rename = "a_name_that_has_more_than_sixty_four_bytes_and_differs_only_at_its_end_2")] two: u8,
        }
        #[serde(rename = "Long")]
        struct Turned {
            #[serde(rename = "a_name_that_has_more_than_sixty_four_bytes_and_differs_only_at_its_end_2")] two: u8,
            #[serde(rename = "a_name_that_has_more_than_sixty_four_bytes_and_differs_only_at_its_end_1")] one: u8,
        }
    }
    let statuses = [vec![Status::Open; 20], vec![Status::Declined]].concat();
    gives(&[statuses], &[[vec![Moved::Open; 20], vec![Moved::Declined]].concat()]);
    gives(&[Long { one: 1, two: 2 }], &[Turned { one: 1, two: 2 }]);
    fails::<_, Vec<Option<Remark>>>([vec![None; 20], vec![Some(old(1))]].concat());
}

#[test]
fn structs_with_other_names_need_a_field_in_common() {
    types! {
        struct Deposit { account: u32, amount: u32 }
        struct Withdrawal { user: Option<u32>, cents: Option<u32> }
        struct Payment { account: u32, cents: Option<u32> }
    }
    let deposit = Deposit { account: 1, amount: 5 };
    fails::<_, Withdrawal>(&deposit);
    fails::<_, Vec<Withdrawal>>(vec![&deposit]);
    gives(&[deposit], &[Payment { account: 1, cents: None }]);
}

#[test]
fn equal_bytes_are_not_equal_values() {
    fails::<_, i8>(200u8);
    fails::<_, u8>(-1i8);
    let got = send::<_, char>(&["a", "a", "ab"]);
    assert_eq!(got.into_iter().map(Result::ok).collect::<Vec<_>>(), [Some('a'), Some('a'), None]);
}

#[test]
fn a_key_of_one_character_says_nothing_about_later_keys() {
    let (mut sent, received) = (Sent::default(), Received::default());
    let message = sent.send(&BTreeMap::from([("a", 1u8)]));
    let got: BTreeMap<char, u8> = received.get(&message).unwrap();
    assert_eq!(got, BTreeMap::from([('a', 1)]));
    assert!(!received.plain.is_trusted::<BTreeMap<char, u8>>(&message.bytes));
}

#[test]
fn an_alias_hides_no_moved_field() {
    types! {
        struct Abc { a: u8, b: u8, c: u8 }
        #[serde(rename = "Abc")]
        struct Acd { #[serde(alias = "x")] a: u8, c: u8, #[serde(default)] d: u8 }
        #[serde(rename = "Abc")]
        struct Adc { #[serde(alias = "a")] x: u8, d: u8, c: u8 }
    }
    let sent = Abc { a: 1, b: 2, c: 3 };
    fails::<_, Adc>(&sent);
    gives(&[sent], &[Acd { a: 1, c: 3, d: 0 }]);
}

/// Identifies its variant by a value that is no enum: by its name or number, or with `BY_NUMBER` by its number only.
#[derive(Clone, Debug, PartialEq)]
struct HandWritten<const BY_NUMBER: bool>(u64);

impl<'de, const BY_NUMBER: bool> Deserialize<'de> for HandWritten<BY_NUMBER> {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_enum("Light", &["Red", "Green"], Self(0))
    }
}

impl<'de, const BY_NUMBER: bool> DeserializeSeed<'de> for HandWritten<BY_NUMBER> {
    type Value = Self;

    fn deserialize<D: serde::Deserializer<'de>>(self, from: D) -> Result<Self, D::Error> {
        if BY_NUMBER {
            u64::deserialize(from).map(Self)
        } else {
            from.deserialize_identifier(self)
        }
    }
}

impl<'de, const BY_NUMBER: bool> Visitor<'de> for HandWritten<BY_NUMBER> {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a light")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, of: A) -> Result<Self, A::Error> {
        let (light, variant) = of.variant_seed(self)?;
        variant.unit_variant().map(|()| light)
    }

    fn visit_u64<E>(self, number: u64) -> Result<Self, E> {
        Ok(Self(number))
    }

    fn visit_str<E>(self, name: &str) -> Result<Self, E> {
        Ok(Self((name == "Green").into()))
    }
}

#[test]
fn variants_of_hand_written_enums_are_matched_by_name() {
    types! {
        enum Same { Red, Green }
        enum Turned { Green, Red }
    }
    gives(&[Same::Red, Same::Green], &[HandWritten::<true>(0), HandWritten(1)]);
    gives(&[Turned::Red, Turned::Green], &[HandWritten::<false>(0), HandWritten(1)]);
    fails::<_, HandWritten<true>>(Turned::Red);
}
