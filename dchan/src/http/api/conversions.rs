//! Converts a message to an event with its JSON once for all listeners without a subject.
//!
//! Each of them has a receiver of its own, which gets its own copy of a broadcast. The first to take its copy converts it,
//! and the others find the result by the bytes of theirs. So the cache has no say in who gets or misses a message.

use std::{collections::BTreeMap, mem, sync::Arc};

use bytes::Bytes;
use dchan_core::{
    Misfit,
    internal::{DecodedValues, SenderSchema},
    received_as,
};
use dchan_report::internal::{Json, JsonLine, WithTextForms};
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::Error};

use super::listener::message_event;

/// A smaller message is converted about as quickly as it is looked up.
const MIN_MESSAGE_BYTES: usize = 256;
/// The largest message, and the largest event, that are kept.
const MAX_KEPT_BYTES: usize = 4 << 20;
/// At least this many bytes of the latest messages and their events are kept. It covers the buffer of a listener.
const GENERATION_BYTES: usize = 4 << 20;

/// What a listener receives. The API also broadcasts this type, because a receiver in the same process then gets a clone,
/// where any other type would be encoded for each of them.
#[derive(Clone, Debug)]
pub(super) enum ListenerMessage {
    /// The body of a request to this process.
    Posted(Json),
    /// The event for any other message.
    Converted(Bytes),
}

/// The events for the latest messages.
#[derive(Default)]
pub(super) struct Conversions(Mutex<Generations>);

/// The entries by the bytes of their messages. Once `newer` is full, it replaces `older`.
#[derive(Default)]
struct Generations {
    newer: BTreeMap<Box<[u8]>, Entry>,
    older: BTreeMap<Box<[u8]>, Entry>,
    /// The bytes that were added since the last replacement.
    added: usize,
}

/// Its lock makes listeners on other threads wait for a conversion instead of repeating it.
type Entry = Arc<Mutex<Option<Conversion>>>;

struct Conversion {
    /// The same bytes mean something else with another schema. A posted message has none.
    schema: Option<SenderSchema>,
    event: Bytes,
}

impl Conversions {
    /// Returns the event whose data is this message.
    pub(super) fn event_for(&self, message: &ListenerMessage) -> Result<Bytes, Misfit> {
        match message {
            ListenerMessage::Converted(event) => Ok(event.clone()),
            ListenerMessage::Posted(body) => {
                self.get_or_convert(None, body.as_bytes(), || received_as(body).map(to_event))
            }
        }
    }

    fn get_or_convert(
        &self,
        schema: Option<SenderSchema>,
        message: &[u8],
        convert: impl FnOnce() -> Result<Bytes, Misfit>,
    ) -> Result<Bytes, Misfit> {
        if !(MIN_MESSAGE_BYTES..=MAX_KEPT_BYTES).contains(&message.len()) {
            return convert();
        }

        let entry = self.0.lock().entry(message);
        let mut entry = entry.lock();
        if let Some(conversion) = &*entry
            && conversion.schema == schema
        {
            return Ok(conversion.event.clone());
        }

        // A failure is not kept, because its cause may be a passing lack of memory for JSON.
        let event = convert()?;

        // Only a new message ends a generation, so known ones with ever other schemas must not fill it without bound.
        let mut generations = self.0.lock();
        if event.len() <= MAX_KEPT_BYTES && generations.added < GENERATION_BYTES + MAX_KEPT_BYTES {
            generations.added += event.len() + schema.as_ref().map_or(0, SenderSchema::memory);
            *entry = Some(Conversion { schema, event: event.clone() });
        }
        Ok(event)
    }
}

impl DecodedValues<ListenerMessage> for Conversions {
    fn get_or_decode(
        &self,
        schema: SenderSchema,
        message: &[u8],
        decode: &dyn Fn() -> Result<ListenerMessage, Misfit>,
    ) -> Result<ListenerMessage, Misfit> {
        let event = self.get_or_convert(Some(schema), message, || self.event_for(&decode()?))?;
        Ok(ListenerMessage::Converted(event))
    }
}

impl Generations {
    /// Returns the entry of a message, which is empty if it is new.
    fn entry(&mut self, message: &[u8]) -> Entry {
        if let Some(entry) = self.newer.get(message).or_else(|| self.older.get(message)) {
            return entry.clone();
        }

        if self.added >= GENERATION_BYTES {
            self.older = mem::take(&mut self.newer);
            self.added = 0;
        }

        let entry = Entry::default();
        self.added += message.len();
        self.newer.insert(message.into(), entry.clone());
        entry
    }
}

impl Serialize for ListenerMessage {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Posted(body) => body.serialize(to),
            Self::Converted(_) => Err(S::Error::custom("a listener passes no message on")),
        }
    }
}

impl<'de> Deserialize<'de> for ListenerMessage {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let line = WithTextForms::deserialize(from)?;
        Ok(Self::Converted(to_event(line)))
    }
}

fn to_event(WithTextForms(JsonLine(json)): WithTextForms<JsonLine>) -> Bytes {
    message_event("", &json)
}

#[cfg(test)]
mod tests {
    use dchan_core::{Receiver, internal::recv_reusing};
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::Cluster;

    #[derive(Clone, Serialize)]
    struct Mail {
        text: String,
    }

    /// Its values have the same bytes as those of [`Mail`].
    #[derive(Clone, Serialize)]
    struct Note {
        remark: String,
    }

    fn posted(value: &Value) -> ListenerMessage {
        ListenerMessage::Posted(Json::read(value.to_string().as_bytes()).unwrap())
    }

    /// Returns the next message of these listeners, which must all get the same copy of its event.
    async fn shared_by(
        listeners: &mut [Receiver<ListenerMessage>],
        conversions: &Conversions,
    ) -> Value {
        let mut copies = Vec::new();
        for listener in listeners {
            let delivery = recv_reusing(listener, conversions).await.unwrap().unwrap();
            copies.push(conversions.event_for(&delivery.value).unwrap());
        }

        assert!(copies.iter().all(|copy| copy.as_ptr() == copies[0].as_ptr()));
        serde_json::from_slice(copies[0].strip_prefix(b"data: ").unwrap()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_broadcast_from_anywhere_is_converted_once_and_by_its_own_schema() {
        let cluster = Cluster::start(2).await;
        let conversions = Conversions::default();
        let mut listeners = Vec::new();
        for _ in 0..3 {
            let opening = cluster.node(0).receiver::<ListenerMessage>("news").may_miss();
            listeners.push(opening.await.unwrap());
        }

        // The longer text travels in pieces.
        for (node, len) in [(0, 300), (1, 301), (0, 100_000), (1, 100_001)] {
            let node = cluster.node(node);
            let text = "x".repeat(len);

            let mails = node.sender("news").await.unwrap();
            mails.wait_for_receivers(listeners.len()).await.unwrap();
            mails.broadcast(Mail { text: text.clone() }).await.unwrap();
            assert_eq!(shared_by(&mut listeners, &conversions).await, json!({"text": text}));

            let notes = node.sender("news").await.unwrap();
            notes.broadcast(Note { remark: text.clone() }).await.unwrap();
            assert_eq!(shared_by(&mut listeners, &conversions).await, json!({"remark": text}));

            let body = json!([text, 0.5, null]);
            node.sender("news").await.unwrap().broadcast(posted(&body)).await.unwrap();
            assert_eq!(shared_by(&mut listeners, &conversions).await, body);
        }
    }

    #[test]
    fn only_the_latest_conversions_are_kept() {
        const SIZE: usize = GENERATION_BYTES / 8;

        let conversions = Conversions::default();
        let is_converted = |number: u8| {
            let mut is_converted = false;
            let convert = || {
                is_converted = true;
                Ok(Bytes::from("x".repeat(SIZE)))
            };
            conversions.get_or_convert(None, &vec![number; SIZE], convert).unwrap();
            is_converted
        };

        // A generation has room for four messages with their events.
        assert!((0..9).all(is_converted));
        assert!(!(4..9).any(is_converted));
        assert!((0..4).all(is_converted));
    }
}
