//! The body of a request.

use bytes::Bytes;
use dchan_report::internal::Json;
use hyper::{HeaderMap, StatusCode, body::Incoming, header::CONTENT_ENCODING};
use serde::{Serialize, Serializer, ser::Error};
use serde_json::Value;

use super::Problem;
use crate::http::{
    answers::{erase_body, read_body},
    guard::is_json,
};

/// The maximum size of a body in bytes.
const MAX_SIZE: usize = 1 << 20;

/// Valid JSON, for a receiver of any type that fits. It stays text while a request waits, because the parsed value can
/// take a hundred times the memory.
#[derive(Clone, Debug)]
pub(super) struct JsonBody(Bytes);

impl JsonBody {
    pub(super) async fn read(headers: &HeaderMap, body: Incoming) -> Result<Self, Problem> {
        if !is_json(headers) {
            let advice = "expected the header `Content-Type: application/json`";
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, advice));
        }
        if let Some(encoding) = headers.get(CONTENT_ENCODING)
            && !encoding.as_bytes().eq_ignore_ascii_case(b"identity")
        {
            let advice = format!(
                "the body has the `Content-Encoding` {encoding:?}: expected one that is not compressed"
            );
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, advice));
        }

        let body = read_body(erase_body(body), MAX_SIZE)
            .await
            .map_err(|(status, why)| Problem::new(status, why))?;

        // This only validates the text. It is parsed again when it is serialized.
        Json::read(&body).map_err(|why| Problem::invalid(format!("the body {why}")))?;
        Ok(Self(body))
    }
}

impl Serialize for JsonBody {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        // `Json` fails on purpose for a binary format, which makes the codec fall back to its encoding with field
        // names. It does so whatever its value, so the text need not be parsed for that.
        if !to.is_human_readable() {
            return Json::from(Value::Null).serialize(to);
        }
        Json::read(&self.0).map_err(S::Error::custom)?.serialize(to)
    }
}
