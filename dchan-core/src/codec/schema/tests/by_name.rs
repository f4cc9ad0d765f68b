//! Types whose calls vary, and those whose calls do not.

use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};

use super::*;

types! {
    struct Flat { id: u64, #[serde(flatten)] inner: Inner, #[serde(flatten)] rest: BTreeMap<String, Value> }
    struct Inner { at: IpAddr, b: Option<u8> }
    #[serde(rename = "Old")]
    struct Sparse {
        id: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        count: u32,
    }
    #[serde(untagged)]
    enum Untagged { Number(u64), Text(String), One { x: u32 }, Two { y: u32 } }
    #[serde(tag = "kind")]
    enum Internal { A { x: u32, ip: IpAddr }, B { x: u32 }, C, D(Inner) }
    #[serde(tag = "kind", content = "value")]
    enum Adjacent { A { x: u32 }, B(u32, u8), C, D(Inner) }
}

#[test]
fn types_whose_calls_vary_are_written_with_names() {
    let inner = |b| Inner { at: [127, 0, 0, 1].into(), b };
    let rest = || BTreeMap::from([("more".to_string(), json!([1, null, "x"]))]);
    let flat = |b| Flat { id: 1, inner: inner(b), rest: rest() };
    let sparse = |note: Option<&str>| Sparse { id: 1, note: note.map(Into::into), count: 2 };
    same(&[flat(None), flat(Some(3))]);
    same(&[sparse(Some("x")), sparse(None)]);
    same(&[sparse(None), sparse(Some("x"))]);
    same(&[Untagged::Number(1), Untagged::Text("x".into()), Untagged::Two { y: 1 }]);
    same(&[Untagged::One { x: 1 }, Untagged::Two { y: 1 }]);
    let ip = [1, 2, 3, 4].into();
    same(&[Internal::A { x: 1, ip }, Internal::B { x: 1 }, Internal::C, Internal::D(inner(None))]);
    same(&[Internal::B { x: 1 }, Internal::D(inner(Some(1)))]);
    same(&[Adjacent::A { x: 1 }, Adjacent::B(1, 2), Adjacent::C, Adjacent::D(inner(None))]);
    same(&[json!(null), json!(1), json!({"a": [1, -2, 2.5, "x", {"b": true}], "c": null})]);
    same(&[vec![json!(1)], vec![json!(2)], vec![json!("x")]]);
    let optional = |note: Option<&str>| Optional { id: 1, note: note.map(Into::into), count: 2 };
    gives(&[sparse(None), sparse(Some("x"))], &[optional(None), optional(Some("x"))]);
    gives(&[optional(None), optional(Some("x"))], &[sparse(None), sparse(Some("x"))]);
    gives(&[old(1)], &[json!({"id": 1, "note": "tea", "count": 300})]);
    gives(&[json!({"id": 1, "note": "tea", "count": 300})], &[old(1)]);
    fails::<_, Old>(json!({"a": 1}));
}

#[test]
fn fields_may_move_into_a_flattened_struct() {
    types! {
        struct Plain { id: u64, a: u32, b: Option<String>, c: v1::Event }
        struct Rest { a: u64, b: Option<String>, c: v2::Event }
        struct Moved { id: u64, #[serde(flatten)] rest: Rest }
        struct Options { b: Option<String>, c: Option<Option<Option<u8>>> }
        struct Nested { id: u64, #[serde(flatten)] rest: Options }
        struct Required { b: String }
        struct Text { id: u64, #[serde(flatten)] rest: Required }
        #[serde(untagged)]
        enum Either { Plain(Plain), Old(Old) }
    }
    let plain = |b: Option<&str>, c| Plain { id: 1, a: 2, b: b.map(Into::into), c };
    let moved = |b: Option<&str>, c| Moved { id: 1, rest: Rest { a: 2, b: b.map(Into::into), c } };
    gives(
        &[plain(None, v1::Event::Begun), plain(Some("x"), v1::Event::Moved(1, 2))],
        &[moved(None, v2::Event::Begun), moved(Some("x"), v2::Event::Moved(1, 2))],
    );
    gives(&[moved(Some("x"), v2::Event::Ended(1))], &[plain(Some("x"), v1::Event::Ended(1))]);
    let nested = |b| Nested { id: 1, rest: Options { b, c: Some(Some(None)) } };
    same(&[nested(None), nested(Some("x".into()))]);
    let text = Text { id: 1, rest: Required { b: "x".into() } };
    gives(&[nested(Some("x".into()))], &[text]);
    gives(&[old(1)], &[Either::Old(old(1))]);
}

types! {
    struct Link { children: Vec<Link>, next: Option<Box<Link>> }
    enum Tree { Leaf, One(Box<Tree>), Many(Vec<Tree>), Named { child: Option<Box<Tree>>, text: String } }
    struct With { #[serde(with = "serde_bytes")] a: Vec<u8>, #[serde(with = "text")] b: u32 }
    struct Nothing {}
}

mod text {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &u32, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

#[test]
fn common_types_need_no_names() {
    #[track_caller]
    fn strict<T: Serialize + DeserializeOwned + PartialEq + Debug>(values: &[T]) {
        same(values);
        let mut sent = Sent::default();
        for value in values {
            // Such types need no names.
            assert_eq!(sent.send(value).bytes, postcard::to_vec(value).unwrap());
        }
        assert!(!sent.schema.is_named());
    }
    let leaf = || Link { children: vec![], next: None };
    let deep = (0..10).fold(leaf(), |deep, _| Link {
        children: vec![leaf(), deep.clone()],
        next: Some(Box::new(deep)),
    });
    strict(&[leaf(), deep]);
    let named = Tree::Named { child: None, text: "x".into() };
    strict(&[Tree::Leaf, Tree::Many(vec![Tree::Leaf, Tree::One(Box::new(Tree::Leaf)), named])]);
    strict(&[With { a: vec![1], b: 12 }]);
    strict(&[std::time::Duration::from_millis(1500)]);
    strict(&[std::time::SystemTime::UNIX_EPOCH]);
    strict::<(IpAddr, SocketAddr)>(&[([1, 2, 3, 4].into(), "[::1]:7".parse().unwrap())]);
    strict(&[Ok::<u8, String>(1), Err("x".into())]);
    strict(&[std::ops::Bound::Included(1u8), std::ops::Bound::Unbounded]);
    strict(&[(1..7u8, std::num::NonZeroU32::MIN, std::path::PathBuf::from("/a"), ((), [(); 0]))]);
    strict(&[(1i8, -2i16, 3i128, u128::MAX, 1.5f32, -2.5f64, true, 'x')]);
    strict(&[vec![(); 1000]]);
    strict(&[Nothing {}]);
    strict(&[vec![None, Some(None), Some(Some(1u8))]]);
}
