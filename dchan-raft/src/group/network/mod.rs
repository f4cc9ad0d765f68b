//! The messages between members, and openraft's interface to them.

pub(crate) mod followers;
pub(crate) mod messages;
pub(crate) mod peer;
pub(crate) mod validate;

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{Boot, CallError, Node, NodeId};

use self::messages::{Request, Response};
use super::types::LINEAGE_TAG;

/// Why a request has no useful answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// The node is not in the view, is only just starting, or cannot keep a copy.
    #[error("it does not offer replicated queues")]
    NoService,
    #[error("{}", describe(.0))]
    Unanswered(CallError),
    #[error("{0}")]
    Refused(String),
    #[error("its answer is not valid: {0}")]
    Invalid(&'static str),
}

impl AskError {
    pub(crate) const UNEXPECTED: Self = Self::Invalid("it does not belong to the request");
}

/// Sends a request to another node. It fails after `within`, and once the node has been silent for `silence`.
pub(crate) async fn ask(
    node: &Node,
    to: NodeId,
    request: &Request,
    silence: Duration,
    within: Duration,
) -> Result<Response, AskError> {
    let bytes = request.encode().map_err(|error| AskError::Refused(error.to_string()))?;
    let answer = node.ask_live_node::<Bytes, Bytes>(to, request.service(), bytes, silence, within);
    match answer.await.map(|bytes| messages::decode(&bytes)) {
        Ok(Some(Response::Refused(reason))) => Err(AskError::Refused(reason)),
        Ok(Some(response)) => Ok(response),
        Ok(None) => Err(AskError::Invalid("its format is unknown")),
        Err(CallError::NoServer { .. }) => Err(AskError::NoService),
        Err(error) => Err(AskError::Unanswered(error)),
    }
}

/// Returns the process that requests to a node go to, if it has announced that it compares the contents of logs.
pub(crate) fn comparing_process(node: &Node, of: NodeId) -> Result<Option<Boot>, AskError> {
    let view = node.view().borrow().clone();
    let entry = view.nodes.get(&of).ok_or(AskError::NoService)?;
    Ok(entry.tags.contains_key(LINEAGE_TAG).then_some(entry.boot))
}

/// Words an error for an operator, who looks at a node and not at the servers of a channel.
fn describe(error: &CallError) -> String {
    match error {
        CallError::Busy { .. } | CallError::TimedOut { .. } => "it does not answer".into(),
        error => format!("it does not answer: {error}"),
    }
}
