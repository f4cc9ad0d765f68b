//! Publishes to subjects, and streams subscriptions as server-sent events.

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{
    Headers, Namespace, Node, OpenError, RecvError, Subjects,
    internal::{check_pattern, check_subject},
    subjects::{HEADER, PublishError},
};
use futures::{StreamExt, stream};
use hyper::StatusCode;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    JsonBody, Problem,
    backlog::{Backlog, SharedJson},
    json,
    listener::{GAP, KEEP_ALIVE, KEEP_ALIVE_INTERVAL, answer_with},
    open_names::{NameInUse, OpenNames},
};
use crate::http::{answers::Answer, connections::Exchange};

/// How often the names are checked for idle ones.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The names that the API has open. Those for publishing are apart, so that a node without listeners receives nothing.
#[derive(Debug)]
pub(super) struct OpenSubjects {
    for_publishing: OpenNames<Subjects<JsonBody>>,
    for_listening: OpenNames<Subjects<SharedJson>>,
}

impl OpenSubjects {
    pub(super) fn new() -> Self {
        Self { for_publishing: OpenNames::new(), for_listening: OpenNames::new() }
    }

    /// Publishes a message, and answers once it is on its way.
    pub(super) async fn publish(
        &self,
        node: &Node,
        name: &Namespace,
        subject: &str,
        headers: Headers,
        message: JsonBody,
        within: Duration,
    ) -> Result<Answer, Problem> {
        check_subject(subject).map_err(invalid_subject)?;
        if headers.get(HEADER).is_some() {
            return Err(invalid_subject(format!(
                "it sets the header {HEADER}, which is given too"
            )));
        }

        let deadline = Instant::now() + within;
        let opening = node.subjects(name.as_str()).publish_only();
        let (subjects, _in_use) = open(&self.for_publishing, name, opening, within).await?;

        // Only a plain receiver of the channel can make this wait.
        let publishing = timeout_at(deadline, subjects.publish_with(subject, headers, message));
        let receivers = publishing.await.map_err(|_| {
            Problem::unavailable(format!(
                "a receiver was silent or had no room for {within:?}; the message is not sent"
            ))
        })??;

        let listed = node.view().borrow().receivers_of(name).count();
        let unreached = listed.saturating_sub(receivers);
        Ok(json(StatusCode::OK, &json!({"receivers": receivers, "unreached": unreached})))
    }

    /// Subscribes to a pattern for as long as the client stays. The subscription is in effect before the answer begins.
    pub(super) async fn listen(
        &self,
        node: &Node,
        name: &Namespace,
        pattern: &str,
        within: Duration,
        exchange: &Exchange,
    ) -> Result<Answer, Problem> {
        check_pattern_of_url(pattern).map_err(invalid_subject)?;
        let Some(permit) = exchange.try_admit_subscriber() else {
            return Err(Problem::unavailable(
                "this node has too many listeners: they may take three quarters of --http-connections",
            ));
        };

        let opening = node.subjects(name.as_str());
        let (subjects, in_use) = open(&self.for_listening, name, opening, within).await?;
        let subscription = subjects.subscribe(pattern).map_err(Problem::unavailable)?;
        let backlog = Backlog::new(subscription);

        // The stream owns the subscription, the name and the permit, so all are released when the client leaves.
        let held = (in_use, permit);
        let events = stream::unfold((backlog, held), async |(mut backlog, held)| {
            let pieces = next_event(&mut backlog).await?;
            Some((stream::iter(pieces), (backlog, held)))
        });
        Ok(answer_with(events.flatten()))
    }

    /// Closes each name when it has been idle for long enough. Never returns.
    pub(super) async fn close_idle(&self) {
        loop {
            sleep(IDLE_CHECK_INTERVAL).await;
            self.for_publishing.close_idle();
            self.for_listening.close_idle();
        }
    }
}

/// Returns the handle of a name, and awaits `opening` unless it is open already.
async fn open<T>(
    names: &OpenNames<Subjects<T>>,
    name: &Namespace,
    opening: impl IntoFuture<Output = Result<Subjects<T>, OpenError>>,
    within: Duration,
) -> Result<(Subjects<T>, NameInUse<Subjects<T>>), Problem> {
    let opening = names.open(name, async { Ok(opening.await?) });
    timeout(within, opening).await.map_err(|_| {
        Problem::unavailable(format!(
            "the name was not opened within {within:?}: the cluster has no quorum, or a publisher is silent"
        ))
    })?
}

/// Waits for what a listener gets next: a message, a gap, or a comment that keeps the stream alive. Returns it in pieces,
/// so that all listeners share the value, or `None` when the node has stopped.
async fn next_event(backlog: &mut Backlog) -> Option<Vec<Bytes>> {
    let message = match timeout(KEEP_ALIVE_INTERVAL, backlog.recv()).await {
        Ok(Ok(message)) => message,
        // A message that cannot be turned into JSON counts as missed.
        Ok(Err(RecvError::Gap | RecvError::Undecodable { .. })) => return Some(vec![GAP]),
        Ok(Err(_)) => return None,
        Err(_elapsed) => return Some(vec![KEEP_ALIVE]),
    };

    // As JSON, neither the subject nor the value has a line break, which would end the event.
    let start = format!("data: {{\"subject\":{},\"value\":", json!(message.subject()));
    Some(vec![start.into(), message.to_bytes(), Bytes::from_static(b"}\n\n")])
}

/// Checks a pattern in which each space may have been typed as `+`.
fn check_pattern_of_url(pattern: &str) -> Result<(), String> {
    check_pattern(&pattern.replace(' ', "+"))?;
    check_pattern(pattern)
        .map_err(|why| format!("{why}. In a URL, `+` is a space, and `%2B` a plus"))
}

fn invalid_subject(why: String) -> Problem {
    Problem::invalid(format!("`subject`: {why}"))
}

impl From<PublishError<JsonBody>> for Problem {
    fn from(error: PublishError<JsonBody>) -> Self {
        match error {
            PublishError::Send(error) => error.into(),
            _ => Self::invalid(error),
        }
    }
}
