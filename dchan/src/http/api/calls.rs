//! Calls services.

use bytes::Bytes;
use dchan_core::{CallError, Namespace, Node};
use dchan_report::internal::{JsonAnswer, WithTextForms};
use hyper::StatusCode;

use super::{JSON, JsonBody, Params, Problem};
use crate::http::answers::{Answer, ok};

/// Calls a service, and answers with its reply as JSON.
pub(super) async fn call(
    node: &Node,
    name: &Namespace,
    mut params: Params,
    request: JsonBody,
) -> Result<Answer, Problem> {
    let within = params.timeout()?;
    let is_idempotent = params.flag("idempotent")?;
    params.finish()?;

    let client = node.client::<JsonBody, WithTextForms<JsonAnswer>>(name.as_str()).await?;
    let mut call = client.call(request).within(within);
    if is_idempotent {
        call = call.idempotent();
    }

    let reply: Result<Bytes, String> = call.await?.into();
    match reply {
        Ok(json) => Ok(ok(JSON, json)),
        Err(reason) => Err(Problem::new(StatusCode::BAD_GATEWAY, reason)),
    }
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
