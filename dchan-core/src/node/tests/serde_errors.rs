//! The errors of an application's own `Serialize` and `Deserialize` keep their texts.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::{jobs::soon, log_file::LogFile, two};
use crate::{Client, RecvError, StoredMessage};

const REASON: &str = "the card has expired";

#[derive(Clone)]
struct Unwritable;

impl Serialize for Unwritable {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(ser::Error::custom(REASON))
    }
}

/// postcard cannot write this, so it is written with names.
#[derive(Serialize)]
struct Flattened {
    #[serde(flatten)]
    fields: BTreeMap<&'static str, Unwritable>,
}

#[track_caller]
fn assert_has_reason(error: impl fmt::Display) {
    assert!(error.to_string().contains(REASON), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_message_a_key_or_a_request_that_cannot_be_encoded_says_why() {
    let (_network, a, b) = two().await;
    let _server = b.serve("service", async |(): ()| ()).await.unwrap();
    let client: Client<Unwritable, ()> = a.client("service").await.unwrap();
    assert_has_reason(soon("the call", client.call(Unwritable)).await.unwrap_err());

    for (name, at) in [("far", &b), ("near", &a)] {
        let _receiver = at.receiver::<()>(name).await.unwrap();

        let sender = a.sender(name).await.unwrap();
        assert_has_reason(soon("room", sender.send(Unwritable)).await.unwrap_err());
        assert_has_reason(soon("room", sender.broadcast(Unwritable)).await.unwrap_err());

        let nested = a.sender(name).await.unwrap();
        assert_has_reason(soon("room", nested.send((7, Some(Unwritable)))).await.unwrap_err());

        let named = a.sender(name).await.unwrap();
        let flattened = Flattened { fields: [("card", Unwritable)].into() };
        assert_has_reason(soon("room", named.send(flattened)).await.unwrap_err());

        let keyed = a.sender::<u8>(name).keyed(|_| Unwritable).await.unwrap();
        assert_has_reason(soon("room", keyed.send(7)).await.unwrap_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_cannot_be_stored_says_why() {
    assert_has_reason(StoredMessage::new(&[Unwritable]).unwrap_err());
    assert_has_reason(StoredMessage::with_names(&[Unwritable]).unwrap_err());

    let (_network, a, _b) = two().await;
    let (sender, _receiver) = a.channel::<u8>();
    let error = StoredMessage::new(&(7, sender)).unwrap_err().to_string();
    assert!(error.contains("`Sender`") && error.contains("queue"), "{error}");
}

/// Refuses the text "expired" in its visitor, as the types for dates and URLs do.
#[derive(Debug, PartialEq)]
struct Card;

impl<'de> Deserialize<'de> for Card {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(Self)
    }
}

impl de::Visitor<'_> for Card {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a card")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self, E> {
        if text.starts_with("expired") {
            Err(E::custom(REASON))
        } else {
            Ok(self)
        }
    }
}

/// The first message shows that the types fit, so the second is decoded without its schema.
#[tokio::test(start_paused = true)]
async fn a_message_that_its_type_refuses_is_logged_with_the_reason() {
    for len in [10, 200_000] {
        let log = LogFile::start();
        let (_network, a, b) = two().await;
        let mut receiver = b.receiver::<Card>("cards").await.unwrap();
        let sender = a.sender::<String>("cards").await.unwrap();
        soon("room", sender.send("valid".into())).await.unwrap();
        assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(Card)));

        soon("room", sender.send(format!("expired{}", " ".repeat(len)))).await.unwrap();
        let refused = soon("a message", receiver.recv()).await;
        assert_eq!(refused, Err(RecvError::Undecodable { from: a.id() }));
        assert_has_reason(log.only_line_with("skipped:"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_its_type_refuses_is_logged_with_the_reason() {
    let log = LogFile::start();
    let (_network, a, b) = two().await;
    let mut worker = b.worker::<Card>("cards").await.unwrap();
    let sender = a.sender::<&str>("cards").await.unwrap();
    soon("room", sender.send("valid")).await.unwrap();
    soon("a job", worker.recv()).await.unwrap().unwrap().done();

    let sending = async {
        sender.send("expired").await.unwrap();
        sender.send("valid").await.unwrap();
    };
    let (job, ()) = soon("the next job", async { tokio::join!(worker.recv(), sending) }).await;
    job.unwrap().unwrap().done();
    assert_has_reason(log.only_line_with("does not fit"));
}
