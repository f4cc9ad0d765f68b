//! What a text fits, and JSON that is sent as a text.

use serde::Deserializer;
use serde_bytes::ByteBuf;
use serde_json::{Value, json, value::RawValue};

use super::*;

#[test]
fn a_text_is_a_list_of_bytes_and_of_nothing_else() {
    gives(&["", "1,2", "ü"], &[vec![], b"1,2".to_vec(), "ü".as_bytes().to_vec()]);
    for text in ["1,2", ""] {
        fails::<_, Vec<u64>>(text);
        fails::<_, Vec<i8>>(text);
        fails::<_, Vec<String>>(text);
        fails::<_, Vec<Value>>(text);
    }
    // postcard alone would read the first of these in the same way, and not the second.
    let bytes = [ByteBuf::from([1, 2]), ByteBuf::from([129, 2]), ByteBuf::from([129, 2, 3])];
    gives(&bytes, &[vec![1u64, 2], vec![129, 2], vec![129, 2, 3]]);
}

/// Is a text in text formats and bytes in others, as a UUID is.
#[derive(Clone, Debug, PartialEq)]
struct Token<B>(B);

impl<'de, B: Deserialize<'de> + From<Vec<u8>>> Deserialize<'de> for Token<B> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if !from.is_human_readable() {
            return B::deserialize(from).map(Self);
        }
        let number: u16 = String::deserialize(from)?.parse().map_err(serde::de::Error::custom)?;
        Ok(Self(number.to_be_bytes().to_vec().into()))
    }
}

#[test]
fn a_text_is_not_the_binary_form_of_a_type() {
    fn check<B: DeserializeOwned + From<Vec<u8>> + Clone + PartialEq + Debug>() {
        let token = || Token(B::from(vec![1, 2]));
        fails::<_, Token<B>>("no");
        fails::<_, Token<B>>(Some("no"));
        fails::<_, Vec<Option<Token<B>>>>(vec!["no"]);
        gives(&[ByteBuf::from([1, 2])], &[token()]);
        gives(&[json!("258")], &[token()]);
        // The next value may be a text again.
        gives(&[(ByteBuf::from([1, 2]), "a")], &[(token(), B::from(vec![b'a']))]);
    }
    check::<ByteBuf>();
    check::<Vec<u8>>();
}

#[test]
fn a_raw_value_arrives_as_it_was_written() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Hook<T> {
        id: u8,
        body: T,
    }
    let text = r#"{"b": 1.50, "a": [1]}"#;
    let raw = || RawValue::from_string(text.into()).unwrap();
    let hook = || Hook { id: 1, body: raw() };
    for got in send::<_, Hook<Box<RawValue>>>(&[hook(), hook()]) {
        assert_eq!(got.unwrap().body.get(), text);
    }
    let got = received_as::<Vec<Option<Box<RawValue>>>>(&vec![None, Some(raw())]).unwrap();
    assert_eq!(serde_json::to_string(&got).unwrap(), format!("[null,{text}]"));
    gives(&[hook()], &[json!({"id": 1, "body": {"a": [1], "b": 1.5}})]);
    fails::<_, Hook<BTreeMap<String, String>>>(hook());
    fails::<_, Hook<Box<RawValue>>>(Hook { id: 1, body: "[1]" });
}
