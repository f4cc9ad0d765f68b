//! Calls services, for one reply or for a stream.

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{CallError, Namespace, Node};
use dchan_report::internal::{JsonAnswer, WithTextForms};
use hyper::{HeaderMap, StatusCode, header::ACCEPT};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{JSON, JsonBody, Params, Problem, streams};
use crate::http::{
    answers::{Answer, EVENT_STREAM, ok},
    connections::Exchange,
};

/// A request for a service, with its parameters.
pub(super) struct Call<'a> {
    node: &'a Node,
    name: &'a Namespace,
    request: JsonBody,
    accepted: Accepted,
    within: Duration,
    item_within: Option<Duration>,
    is_idempotent: bool,
}

/// The answers that a client accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accepted {
    Reply,
    Stream,
    /// The server decides.
    Both,
}

impl<'a> Call<'a> {
    pub(super) fn new(
        node: &'a Node,
        name: &'a Namespace,
        mut params: Params,
        headers: &HeaderMap,
        request: JsonBody,
    ) -> Result<Self, Problem> {
        let within = params.timeout()?;
        let item_within = params.optional_timeout("item-within")?;
        let is_idempotent = params.flag("idempotent")?;
        params.finish()?;

        let accepted = Accepted::by(headers);
        if accepted == Accepted::Reply && item_within.is_some() {
            let advice = format!("`item-within` is for streams: add `Accept: {EVENT_STREAM}`");
            return Err(Problem::invalid(advice));
        }
        Ok(Self { node, name, request, accepted, within, item_within, is_idempotent })
    }

    /// Calls the service, and answers with its reply as JSON, or with its items as events.
    pub(super) async fn answer(
        self,
        exchange: &Exchange,
        admitted: TaskTrackerToken,
    ) -> Result<Answer, Problem> {
        if self.accepted != Accepted::Stream {
            match self.ask_for_reply().await {
                Err(problem) if self.accepted == Accepted::Both && problem.is_not_acceptable() => {}
                answered => return answered,
            }
        }

        exchange.allow_slow_reads();
        self.ask_for_stream(admitted).await
    }

    async fn ask_for_reply(&self) -> Result<Answer, Problem> {
        let client = self
            .node
            .client::<JsonBody, WithTextForms<JsonAnswer>>(self.name.as_str())
            .await?;
        let mut call = client.call(self.request.clone()).within(self.within);
        if self.is_idempotent {
            call = call.idempotent();
        }

        let reply: Result<Bytes, String> = call.await?.into();
        match reply {
            Ok(json) => Ok(ok(JSON, json)),
            Err(reason) => Err(Problem::new(StatusCode::BAD_GATEWAY, reason)),
        }
    }

    async fn ask_for_stream(self, admitted: TaskTrackerToken) -> Result<Answer, Problem> {
        let client = self.node.stream_client::<JsonBody, streams::Item>(self.name.as_str()).await?;
        let mut call = client.call(self.request).within(self.within);
        if let Some(time) = self.item_within {
            call = call.item_within(time);
        }
        if self.is_idempotent {
            call = call.idempotent();
        }

        Ok(streams::answer(call.await?, admitted).await?)
    }
}

impl Accepted {
    /// Reads the header `Accept`. Only a client that names server-sent events gets them, because `*/*` is the default
    /// of many that could not tell a cut stream from a whole one.
    fn by(headers: &HeaderMap) -> Self {
        let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let types: Vec<_> =
            values.flat_map(|value| value.split(',')).filter_map(media_type).collect();
        let has = |name: &str| types.iter().any(|known| known.eq_ignore_ascii_case(name));

        if !has(EVENT_STREAM) {
            Self::Reply
        } else if has(JSON) || has("application/*") || has("*/*") {
            Self::Both
        } else {
            Self::Stream
        }
    }
}

/// Returns the media type of one part of `Accept`, unless that refuses it with the weight 0.
fn media_type(range: &str) -> Option<&str> {
    let mut parts = range.split(';').map(str::trim);
    let name = parts.next()?;
    let weight = parts.find_map(|part| part.strip_prefix(['q', 'Q'])?.strip_prefix('='));
    let is_refused = weight.is_some_and(|weight| weight.parse() == Ok(0.0_f32));
    (!is_refused).then_some(name)
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Self {
        match error {
            CallError::WrongKind { is_stream } => wrong_kind(is_stream),
            CallError::HandlerFailed { reason } => Self::new(StatusCode::BAD_GATEWAY, reason),
            CallError::TimedOut { .. } | CallError::ItemTimedOut { .. } if error.may_have_run() => {
                Self::unconfirmed(error)
            }
            _ if error.may_have_run() => Self::new(StatusCode::BAD_GATEWAY, error),
            CallError::WrongRequest | CallError::Unencodable { .. } => Self::refused(error),
            _ => Self::unavailable(error),
        }
    }
}

/// The problem of a client that does not accept what the server answers with.
fn wrong_kind(is_stream: bool) -> Problem {
    let advice = if is_stream {
        format!("the server answers with a stream: add the header `Accept: {EVENT_STREAM}`")
    } else {
        format!("the server does not answer with a stream: remove `Accept: {EVENT_STREAM}`")
    };
    Problem::new(StatusCode::NOT_ACCEPTABLE, advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_names_events_gets_a_stream() {
        for (values, expected) in [
            (&[][..], Accepted::Reply),
            (&["*/*"], Accepted::Reply),
            (&["application/json, text/event-stream; q=0.0"], Accepted::Reply),
            (&["Text/Event-Stream; charset=utf-8"], Accepted::Stream),
            (&["text/event-stream, application/problem+json, */*;q=0"], Accepted::Stream),
            (&["application/json,text/event-stream;q=0.5"], Accepted::Both),
            (&["text/event-stream", "*/*"], Accepted::Both),
        ] {
            let headers = values.iter().map(|value| (ACCEPT, value.parse().unwrap())).collect();
            assert_eq!(Accepted::by(&headers), expected, "{values:?}");
        }
    }
}
