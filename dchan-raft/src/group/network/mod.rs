//! The messages between members, and openraft's interface to them.

pub(crate) mod followers;
pub(crate) mod loyalty;
pub(crate) mod messages;
pub(crate) mod peer;
pub(crate) mod validate;

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{Boot, CallError, Node, NodeId};

use self::messages::{Request, Response};

/// Why a request has no useful answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// The node is not in the view, is only just starting, or cannot keep a replica.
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
    let call = node.ask_live_node::<Bytes, Bytes>(to, request.service(), bytes, silence, within);
    let answer = match call.await {
        Ok(answer) => answer,
        Err(CallError::NoServer { .. }) => return Err(AskError::NoService),
        Err(error) => return Err(AskError::Unanswered(error)),
    };

    match messages::decode(&answer) {
        Some(Response::Refused(reason)) => Err(AskError::Refused(reason)),
        Some(response) => Ok(response),
        None => Err(AskError::Invalid("its format is unknown")),
    }
}

/// Returns the id of the process that runs the node `of`, which changes with each restart. Fails if the node is not in
/// the view.
pub(crate) fn process_of(node: &Node, of: NodeId) -> Result<Boot, AskError> {
    let view = node.view().borrow().clone();
    let entry = view.nodes.get(&of).ok_or(AskError::NoService)?;
    Ok(entry.boot)
}

/// Describes an error for an operator. The texts of [`CallError`] speak of a channel's servers, and not of a node.
fn describe(error: &CallError) -> String {
    match error {
        CallError::Busy { .. } | CallError::TimedOut { .. } => "it does not answer".into(),
        error => format!("it does not answer: {error}"),
    }
}
