//! The body of a request.

use dchan_report::internal::Json;
use hyper::{HeaderMap, StatusCode, body::Incoming, header::CONTENT_ENCODING};
use serde::Serialize;

use super::Problem;
use crate::http::{
    answers::{erase_body, read_body},
    guard::is_json,
};

/// The maximum size of a body in bytes.
const MAX_SIZE: usize = 1 << 20;

/// Valid JSON, for a receiver of any type that fits.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub(super) struct JsonBody(pub(super) Json);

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

        let json = Json::read(&body).map_err(|why| Problem::invalid(format!("the body {why}")))?;
        Ok(Self(json))
    }
}
