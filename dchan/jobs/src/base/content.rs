//! The content of a job as the Raft group stores it: its headers, its schema and its value, in one string of bytes.

use bytes::Bytes;
use dchan_core::{Headers, StoredMessage};

/// A job with more content is stored in parts of this size, so that it does not hold up small ones.
pub(crate) const PART_LEN: usize = 256 << 10;
/// The header with the time for which a job was scheduled, in milliseconds since 1970.
pub(crate) const TICK_HEADER: &str = "tick-ms";

/// Why a job fails whose content a salvage could not read.
pub(crate) const LOST: &str = "its content was damaged, and is lost";

/// Returns the headers, the schema and the value of a job as one string of bytes.
pub(crate) fn encode(headers: &Headers, message: &StoredMessage) -> Bytes {
    let headers: Vec<(&str, &str)> = headers.iter().collect();

    // The number of headers and the length of the schema take a byte each. So the capacity is exact for a job without
    // headers, unless its schema is long.
    let buffer = Vec::with_capacity(2 + message.schema.len() + message.value.len());
    // Encoding strings cannot fail.
    let mut content =
        postcard::serialize_with_flavor(&(headers, &message.schema), buffer).unwrap_or_default();
    content.extend_from_slice(&message.value);
    content.into()
}

/// Reverses [`encode`]. Returns `None` if the bytes are malformed.
pub(crate) fn decode(content: &Bytes) -> Option<(Headers, StoredMessage)> {
    let (headers, message) = split_headers(content)?;
    let (schema, value) = postcard::take_from_bytes::<&[u8]>(&message).ok()?;

    let message =
        StoredMessage { schema: message.slice_ref(schema), value: message.slice_ref(value) };
    Some((headers, message))
}

/// Like [`decode`], but leaves the schema in front of the value, which is how a worker gets them.
pub(crate) fn split_headers(content: &Bytes) -> Option<(Headers, Bytes)> {
    let (headers, message) = postcard::take_from_bytes::<Vec<(&str, &str)>>(content).ok()?;
    let headers: Headers = headers.into_iter().collect();
    headers.check().ok()?;

    let has_schema = postcard::take_from_bytes::<&[u8]>(message).is_ok();
    has_schema.then(|| (headers, content.slice_ref(message)))
}
