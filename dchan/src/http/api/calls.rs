//! Calls services.

use bytes::Bytes;
use dchan_core::{CallError, Namespace, Node};
use dchan_report::internal::{JsonAnswer, WithTextForms};
use hyper::StatusCode;

use super::{JSON, JsonBody, Params, Problem};
use crate::http::answers::{Answer, ok};

pub(super) async fn call(
    node: &Node,
    name: &Namespace,
    mut params: Params,
    request: JsonBody,
) -> Result<Answer, Problem> {
    let (within, is_idempotent) = (params.timeout()?, params.flag("idempotent")?);
    params.finish()?;
    let client = node.client::<JsonBody, WithTextForms<JsonAnswer>>(name.as_str()).await?;
    let call = client.call(request).within(within);
    let answer: Result<Bytes, String> =
        if is_idempotent { call.idempotent() } else { call }.await?.into();
    answer
        .map(|json| ok(JSON, json))
        .map_err(|reason| Problem::new(StatusCode::BAD_GATEWAY, reason))
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Self {
        match error {
            CallError::TimedOut { .. } if error.may_have_run() => Self::unconfirmed(error),
            _ if error.may_have_run() => Self::new(StatusCode::BAD_GATEWAY, error),
            CallError::WrongRequest | CallError::Unencodable { .. } => Self::refused(error),
            _ => Self::unavailable(error),
        }
    }
}
