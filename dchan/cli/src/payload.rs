//! The messages that the commands send: bytes, or JSON.

use bytes::Bytes;
use dchan_report::internal::Json;
use serde::Serialize;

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
    /// Takes a message as it is, or reads it [as JSON](Self::json).
    pub(crate) fn read(message: Bytes, is_json: bool, key: Option<&str>) -> Result<Self, String> {
        if is_json {
            Self::json(&message, key)
        } else {
            Ok(Self::Bytes(message))
        }
    }

    /// Parses a message as JSON, which must have the field `key` if that is given. An error says why the message cannot
    /// be sent, in words that follow its name, such as `line 3`.
    pub(crate) fn json(message: &[u8], key: Option<&str>) -> Result<Self, String> {
        let json = Json::read(message)?;
        match key {
            Some(key) if json.at(key).is_none() => Err(format!("has no field `{key}`")),
            _ => Ok(Self::Json(json)),
        }
    }

    /// The value of a field. Bytes have none.
    pub(crate) fn field(&self, path: &str) -> Option<serde_json::Value> {
        match self {
            Self::Json(json) => json.at(path).cloned(),
            Self::Bytes(_) => None,
        }
    }
}
