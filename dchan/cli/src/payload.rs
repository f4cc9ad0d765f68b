//! The messages that the commands send: bytes, or JSON.

use std::sync::LazyLock;

use bytes::Bytes;
use dchan_report::internal::Json;
use serde::Serialize;

/// The most bytes of an encoded message.
pub(crate) static MESSAGE_LIMIT: LazyLock<u64> =
    LazyLock::new(|| dchan::Config::default().limits.message);

/// What `dchan send`, `dchan push`, `dchan call` and `dchan serve` send. A process sends only one of the kinds.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Payload {
    /// The message as it was read.
    Bytes(Bytes),
    /// A value that receivers and servers deserialize into their own types.
    Json(Json),
}

impl Payload {
    /// Takes a message as it is, or parses it as JSON, which must have the field `key` if that is given. An error says why
    /// the message cannot be sent, in words that follow its name, such as `line 3`.
    pub(crate) fn read(message: Bytes, is_json: bool, key: Option<&str>) -> Result<Self, String> {
        Self::read_within(message, is_json, key, *MESSAGE_LIMIT)
    }

    /// Like [`read`](Self::read), and refuses JSON as soon as its encoding passes `limit` bytes.
    pub(crate) fn read_within(
        message: Bytes,
        is_json: bool,
        key: Option<&str>,
        limit: u64,
    ) -> Result<Self, String> {
        if !is_json {
            return Ok(Self::Bytes(message));
        }

        let json = Json::read_within(&message, limit)?;
        match key {
            Some(key) if json.at(key).is_none() => Err(format!("has no field `{key}`")),
            _ => Ok(Self::Json(json)),
        }
    }

    /// The value of a field. Bytes have none.
    pub(crate) fn field(&self, path: &str) -> Option<serde_json::Value> {
        match self {
            Self::Json(json) => json.at(path),
            Self::Bytes(_) => None,
        }
    }
}
