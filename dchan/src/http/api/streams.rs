//! Answers a call with the items of a stream, as server-sent events. The last event says how the stream has ended.

use bytes::Bytes;
use dchan_core::{CallError, ItemStream, internal::escape_json};
use dchan_report::internal::{JsonLine, WithTextForms};
use futures::{StreamExt, stream};
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    Problem,
    listener::{KEEP_ALIVE, KEEP_ALIVE_INTERVAL, message_event},
};
use crate::http::answers::{Answer, event_stream};

/// An item of any type.
pub(super) type Item = WithTextForms<JsonLine>;

/// Answers once the first item or the end has arrived, so that an error before that has its own status.
///
/// The response owns the stream, so a client that leaves cancels the handler. It also owns the token of the `admitted`
/// request, so a shutdown waits for it.
pub(super) async fn answer(
    mut items: ItemStream<Item>,
    admitted: TaskTrackerToken,
) -> Result<Answer, CallError> {
    let first = items.recv().await?;
    let mut events = Events { items: Some(items), count: 0, _admitted: admitted };
    let first = events.event_for(Ok(first));

    let rest = stream::unfold(events, async |mut events| Some((events.next().await?, events)));
    Ok(event_stream(stream::iter([first]).chain(rest)))
}

/// Turns a stream into events. It takes an item only when the connection has room for it.
struct Events {
    /// `None` after the last event.
    items: Option<ItemStream<Item>>,
    /// How many items have become events.
    count: u64,
    _admitted: TaskTrackerToken,
}

impl Events {
    /// Waits for the next event, or for the time to send a comment that keeps the connection alive.
    async fn next(&mut self) -> Option<Bytes> {
        let items = self.items.as_mut()?;
        match timeout(KEEP_ALIVE_INTERVAL, items.recv()).await {
            Ok(received) => Some(self.event_for(received)),
            Err(_silent) => Some(KEEP_ALIVE),
        }
    }

    fn event_for(&mut self, received: Result<Option<Item>, CallError>) -> Bytes {
        match received {
            Ok(Some(WithTextForms(JsonLine(json)))) => {
                self.count += 1;
                message_event("", &json)
            }
            Ok(None) => self.last_event("end", json!({})),
            Err(error) => self.last_event("error", Problem::from(error).details()),
        }
    }

    /// Ends the stream with an event, whose data is this object with the number of items.
    fn last_event(&mut self, name: &str, mut data: Value) -> Bytes {
        self.items = None;

        data["items"] = self.count.into();
        message_event(&format!("event: {name}\n"), escape_json(data.to_string()).as_bytes())
    }
}
