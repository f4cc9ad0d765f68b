//! Uuids and addresses as texts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use serde::{Deserializer, Serializer, de::Visitor};
use serde_bytes::ByteBuf;
use serde_json::{Value, json};
use uuid::Uuid;

use super::*;
use crate::base::WITH_TEXT_FORMS;

const ID: Uuid = Uuid::from_u128(0x4602_a2f1_0b3c_4d5e_8f90_a1b2_c3d4_e5f6);

/// Any value, with text forms.
#[derive(Debug, PartialEq)]
struct Shown(Value);

impl<'de> Deserialize<'de> for Shown {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_newtype_struct(WITH_TEXT_FORMS, Self(Value::Null))
    }
}

impl<'de> Visitor<'de> for Shown {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("any value")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Self, D::Error> {
        Value::deserialize(from).map(Self)
    }
}

types! {
    struct Visit { id: Uuid, from: IpAddr, to: Option<SocketAddr>, seen: BTreeMap<Uuid, Vec<Ipv4Addr>>, raw: [u8; 4] }
    #[serde(rename = "Visit")]
    struct Texts { id: String, from: String, to: Option<String>, seen: BTreeMap<String, Vec<String>>, raw: [u8; 4] }
}

fn visits() -> Vec<Visit> {
    let seen = BTreeMap::from([(ID, vec![[10, 0, 0, 1].into(), Ipv4Addr::BROADCAST])]);
    let first = Visit {
        id: Uuid::nil(),
        from: Ipv4Addr::UNSPECIFIED.into(),
        to: None,
        seen: BTreeMap::new(),
        raw: [1, 2, 3, 4],
    };
    let to = |addr: &str| Some(addr.parse().unwrap());
    vec![
        first.clone(),
        Visit { id: ID, from: Ipv6Addr::LOCALHOST.into(), to: to("1.2.3.4:80"), ..first.clone() },
        Visit { to: to("[fe80::1]:65535"), seen, ..first },
    ]
}

fn through_json<A: Serialize, B: DeserializeOwned>(values: &[A]) -> Vec<B> {
    serde_json::from_value(json!(values)).unwrap()
}

#[test]
fn uuids_and_addresses_fit_strings_both_ways() {
    let texts: Vec<Texts> = through_json(&visits());
    gives(&visits(), &texts);
    gives(&texts, &visits());
    same(&visits());
    gives(&[Some(ID.to_string())], &[ID]);
    // These bytes are valid UTF-8, too.
    gives(
        &[Uuid::from_bytes(*b"abcdefghijklmnop")],
        &["61626364-6566-6768-696a-6b6c6d6e6f70".to_owned()],
    );
    assert!(fails::<_, Uuid>("not-a-valid-uuid").contains("UUID"));
    fails::<_, IpAddr>("V4");
}

#[test]
fn a_receiver_of_any_value_gets_the_texts_if_it_asks() {
    let shown: Vec<_> = visits().iter().map(|visit| Shown(json!(visit))).collect();
    gives(&visits(), &shown);
    let v4: SocketAddrV4 = "1.2.3.4:5".parse().unwrap();
    let v6: SocketAddrV6 = "[::2]:300".parse().unwrap();
    let all = (v4, v6, *v6.ip(), (v4.ip().octets(), 5_u16), [7_u8; 16]);
    gives(&[all], &[Shown(json!(all))]);
    gives(&[IpAddr::from([1, 2, 3, 4])], &[json!({"V4": [1, 2, 3, 4]})]);
}

#[test]
fn messages_keep_their_bytes_and_their_fast_path() {
    let (mut sent, received) = (Sent::default(), Received::default());
    for visit in visits() {
        let message = sent.send(&visit);
        assert_eq!(message.bytes, postcard::to_vec(&visit).unwrap());
        assert_eq!(received.get::<Visit>(&message).unwrap(), visit);
        assert!(received.plain.is_trusted::<Visit>(&message.bytes));
    }
}

/// Has the text of a uuid, and its bytes in another order.
struct Reversed(Uuid);

impl Serialize for Reversed {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            return self.0.serialize(to);
        }
        to.serialize_bytes(&self.0.as_u128().to_le_bytes())
    }
}

#[test]
fn a_type_that_writes_another_text_gets_none() {
    fails::<_, String>(Reversed(ID));
    assert!(send::<_, String>(&[Reversed(Uuid::nil()), Reversed(ID)])[1].is_err());
    fails::<_, String>(ByteBuf::from(*ID.as_bytes()));
}

#[test]
fn a_false_or_unknown_note_changes_no_value() {
    let read = |form: &str, id: Id| {
        let note = Node::Struct("$dchan::TextForm".into(), vec![(form.into(), id)]);
        let schema = postcard::to_vec(&((0_u32, Node::Leaf(Leaf::Str)), (1_u32, note))).unwrap();
        StoredMessage { schema: schema.into(), value: b"\x02ab"[..].into() }
            .read::<String>()
            .ok()
    };
    assert_eq!(read("uuid", 0).as_deref(), Some("ab"));
    assert_eq!(read("uuid", Id::MAX).as_deref(), Some("ab"));
    assert_eq!(read("an unknown form", 0).as_deref(), Some("ab"));
}
