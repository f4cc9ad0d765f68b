//! A peer may announce any schema, and send any message.

use std::sync::LazyLock;

use proptest::prelude::*;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::*;

fn schema(nodes: &[Node]) -> Vec<u8> {
    let entries = (0u32..).zip(nodes);
    entries.flat_map(|entry| postcard::to_vec(&entry).unwrap()).collect()
}

fn received(nodes: &[Node]) -> ReceivedType {
    let received = ReceivedType::default();
    received.announce(&schema(nodes)).unwrap();
    received
}

#[test]
fn endless_types_have_an_end() {
    // Parts without bytes, which double with each level.
    let doubled: Vec<Node> = (1..=100)
        .map(|next| Node::Tuple(vec![next, next]))
        .chain([Node::Leaf(Leaf::Unit)])
        .collect();
    let cyclic = [Node::Newtype(0)];
    let nested = [Node::Tuple(vec![0])];
    for nodes in [&doubled[..], &cyclic, &nested] {
        received(nodes).decode::<IgnoredAny>(&[]).unwrap_err();
        received(nodes).decode::<Value>(&[]).unwrap_err();
        received(nodes).decode::<Vec<Old>>(&[]).unwrap_err();
    }
    let endless = received(&[Node::List(Some(1)), Node::Leaf(Leaf::Unit)]);
    let most = postcard::to_vec(&u64::MAX).unwrap();
    endless.decode::<Vec<()>>(&most).unwrap_err();
    endless.decode::<IgnoredAny>(&most).unwrap_err();
}

#[test]
fn a_schema_has_a_bound() {
    let mut schema = Schema::default();
    let leaf = |id: u32| postcard::to_vec(&(id, Node::Leaf(Leaf::U8))).unwrap();
    schema.merge(&leaf(1)).unwrap_err();
    for id in 0..MAX_SCHEMA_NODES as u32 {
        schema.merge(&leaf(id)).unwrap();
    }
    schema.merge(&leaf(MAX_SCHEMA_NODES as u32)).unwrap_err();
    let wide = |id: u32| {
        let fields = (0..2000).map(|at| (at.to_string(), 0)).collect();
        postcard::to_vec(&(id, Node::Struct("Wide".into(), fields))).unwrap()
    };
    let taken = (0..MAX_SCHEMA_NODES as u32)
        .take_while(|id| schema.merge(&wide(*id)).is_ok())
        .count();
    assert!(taken < 20, "{taken} structs of 2,000 fields");
}

/// A receiver that takes any value makes a text of each name, each time.
#[test]
fn a_long_name_does_not_occur_without_end() {
    static NAME: LazyLock<String> = LazyLock::new(|| "n".repeat(30_000));
    let unit = Node::Leaf(Leaf::Unit);
    let field = Node::Struct(String::new(), vec![(NAME.clone(), 2)]);
    let variant = Node::Enum(vec![Variant { number: 0, name: NAME.clone(), content: 2 }]);
    let fields = received(&[Node::List(Some(1)), field, unit.clone()]);
    let variants = received(&[Node::List(Some(1)), variant, unit]);
    let read = |count: usize| {
        let named = names::encode(&vec![Called(0, &NAME); count], Vec::new()).unwrap();
        [
            fields.decode::<Value>(&postcard::to_vec(&count).unwrap()),
            variants.decode(&postcard::to_vec(&vec![0u8; count]).unwrap()),
            decode_described(&[named_prefix(), named].concat()),
        ]
    };
    for few in read(10) {
        assert_eq!(few.unwrap().as_array().unwrap().len(), 10);
    }
    for many in read(5000) {
        assert_eq!(many.err().unwrap().to_string(), "it has too many parts for its bytes");
    }
}

#[test]
fn a_message_brings_no_longer_schema_than_a_lane() {
    let read = |entries: usize| {
        let schema = schema(&[Node::Leaf(Leaf::Unit)]).repeat(entries);
        decode_described::<()>(&postcard::to_vec(&schema).unwrap())
    };
    read(MAX_SCHEMA_BYTES / 3).unwrap();
    read(MAX_SCHEMA_BYTES / 3 + 1).unwrap_err();
}

/// They go to another receiver if theirs is lost, and are dead letters in the end.
#[test]
fn earlier_messages_can_be_read_after_their_type_has_become_too_large() {
    static LONG: LazyLock<String> = LazyLock::new(|| "n".repeat(MAX_SCHEMA_BYTES));
    let schema = SentSchema::default();
    let earlier = Described::new(&Called(0, "Short"), &schema).unwrap();
    Described::new(&Called(1, &LONG), &schema).unwrap();
    assert!(schema.is_named());
    let mut value = None::<Value>;
    schema.describe(earlier.message).decode(&mut value).unwrap();
    assert_eq!(value.unwrap(), "Short");
}

/// A variant without content, by its number and name.
#[derive(Clone)]
struct Called(u32, &'static str);

impl Serialize for Called {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_unit_variant("Called", self.0, self.1)
    }
}

fn sample() -> (Message, Vec<u8>) {
    let events = vec![v1::Event::Moved(1, 2), v1::Event::Ended(1)];
    let value = (old(1), events, BTreeMap::from([("a", Some(1.5f32))]));
    let named = [named_prefix(), names::encode(&value, Vec::new()).unwrap()].concat();
    (Sent::default().send(&value), named)
}

type Changes = Vec<(prop::sample::Index, u8)>;

fn change(bytes: &mut [u8], changes: &Changes) {
    changes.iter().for_each(|(at, byte)| bytes[at.index(bytes.len())] = *byte);
}

fn changes() -> impl Strategy<Value = Changes> {
    prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..5)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]
    #[test]
    fn no_announcement_and_no_message_does_harm(
        in_schema in changes(),
        in_message in changes(),
        any_bytes: Vec<u8>,
    ) {
        type Here = (Added, Vec<v2::Event>, BTreeMap<String, Option<f64>>);
        let (mut message, mut named) = sample();
        change(&mut message.update, &in_schema);
        change(&mut message.bytes, &in_message);
        change(&mut named, &in_message);
        let received = ReceivedType::default();
        // An unsound schema leaves nothing.
        let _sound = received.announce(&message.update);
        for bytes in [&message.bytes, &any_bytes] {
            let _here = received.decode::<Here>(bytes);
            let _any = received.decode::<Value>(bytes);
        }
        for bytes in [&named, &any_bytes] {
            let _here = decode_described::<Here>(bytes);
            let _any = decode_described::<Value>(bytes);
        }
    }
}

#[test]
fn an_error_quotes_only_the_start_of_a_huge_name() {
    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Strict {
        #[serde(rename = "next")]
        _next: Option<Box<Strict>>,
    }
    let message = serde_json::json!({ "next": { "next": { "ü".repeat(1 << 20): 1 } } });
    let why = send::<Value, Strict>(&[message]).remove(0).unwrap_err().to_string();
    assert!(why.len() <= 4096, "{} bytes", why.len());
    assert!(why.contains("unknown field `üü"), "{why}");
}
