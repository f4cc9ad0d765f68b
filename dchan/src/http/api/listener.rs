//! What listeners with and without a subject have in common. A *listener* is an HTTP client that streams the events of a
//! channel. The streams of calls use the same events.

use std::{future::ready, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};

use crate::http::answers::{Answer, event_stream};

/// A comment, which shows proxies that the stream is alive, and shows the server whether the listener still is.
pub(super) const KEEP_ALIVE: Bytes = Bytes::from_static(b":\n\n");
/// Stands wherever a listener may have missed messages, and their number is unknown.
pub(super) const GAP: Bytes = Bytes::from_static(b"event: gap\ndata: {}\n\n");
/// How long a stream may be silent before the server sends [`KEEP_ALIVE`].
pub(super) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Returns an event whose data is this JSON, which must be one line. Whole lines of other fields may precede it.
pub(super) fn message_event(before: &str, json: &[u8]) -> Bytes {
    [before.as_bytes(), b"data: ", json, b"\n\n"].concat().into()
}

/// Answers with these events, after a comment that says that the listener is in effect.
pub(super) fn answer_with(events: impl Stream<Item = Bytes> + Send + 'static) -> Answer {
    let greeting = stream::once(ready(Bytes::from_static(b": listening\n\n")));
    event_stream(greeting.chain(events))
}
