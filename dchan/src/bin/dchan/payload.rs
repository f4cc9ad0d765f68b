use bytes::Bytes;
use dchan_report::internal::Json;
use serde::Serialize;

/// What `dchan send`, `dchan push`, `dchan call` and `dchan serve` send. A process sends only one of the kinds.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Payload {
    /// As it was read.
    Bytes(Bytes),
    /// For receivers and servers of any type that fits.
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

    /// Reads a message as JSON. `key`: a field that it must have. An error says why it cannot be sent.
    pub(crate) fn json(message: &[u8], key: Option<&str>) -> Result<Self, String> {
        let json = Json::read(message).map_err(|why| format!("is no JSON: {why}"))?;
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
