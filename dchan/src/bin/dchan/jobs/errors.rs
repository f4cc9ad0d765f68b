//! Collects the reasons why the result of `dchan jobs` is incomplete.
//!
//! Most failures to ask a queue do not end the command. Each is *recorded*: as the *error* of a node, or else as a *fault*,
//! which is only a text. Both are reported at the end.

use std::collections::BTreeMap;

use anyhow::anyhow;
use dchan::{Node, NodeId, QueueError};
use tracing::warn;

use crate::{
    escape::Escaped,
    exit::{Exit, Failure},
    log::TARGET,
};

/// The errors and faults so far.
pub(super) struct Errors {
    /// The addresses of the nodes. They are copied at the start, because a node that does not answer may leave the view.
    addrs: BTreeMap<NodeId, String>,
    /// The first error of each node.
    errors: BTreeMap<NodeId, QueueError>,
    /// The other reasons why the result is incomplete, such as damaged queues and errors of the replicated queues.
    faults: Vec<String>,
}

impl Errors {
    pub(super) fn new(node: &Node) -> Self {
        let view = node.view().borrow().clone();
        let addrs = view.nodes.iter().map(|(id, entry)| (*id, entry.addr.to_string())).collect();
        Self { addrs, errors: BTreeMap::new(), faults: Vec::new() }
    }

    /// Notes the address of a node that may not be in the view.
    pub(super) fn set_addr(&mut self, node: NodeId, addr: String) {
        self.addrs.insert(node, addr);
    }

    /// Returns the address of a node, or its id if the address is unknown.
    pub(super) fn addr(&self, node: NodeId) -> String {
        self.addrs.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// Returns the answer of a node, or records its error unless the node has an error already.
    pub(super) fn record_local<T>(
        &mut self,
        node: NodeId,
        answer: Result<T, QueueError>,
    ) -> Option<T> {
        match answer {
            Ok(value) => Some(value),
            Err(error) => {
                self.errors.entry(node).or_insert(error);
                None
            }
        }
    }

    /// Returns an answer of the replicated queues, or records its error as a fault, because it belongs to no single node.
    pub(super) fn record_replicated<T>(&mut self, answer: Result<T, QueueError>) -> Option<T> {
        match answer {
            Ok(value) => Some(value),
            Err(error) => {
                self.faults.push(Escaped(&error.to_string()).to_string());
                None
            }
        }
    }

    pub(super) fn add_fault(&mut self, fault: String) {
        self.faults.push(fault);
    }

    pub(super) fn set_error(&mut self, node: NodeId, error: QueueError) {
        self.errors.insert(node, error);
    }

    pub(super) fn clear_error(&mut self, node: NodeId) {
        self.errors.remove(&node);
    }

    /// Turns the errors of nodes that do not answer into warnings, as a replicated queue must be usable without them.
    pub(super) fn excuse_silent_nodes(&mut self) {
        let is_silent = |error: &QueueError| matches!(error, QueueError::NoAnswer(_));
        for (node, _) in self.errors.iter().filter(|(_, error)| is_silent(error)) {
            warn!(target: TARGET, "node {} did not answer: if it has an own queue with this name, that one is not included", self.addr(*node));
        }
        self.errors.retain(|_, error| !is_silent(error));
    }

    /// Returns whether no error or fault has been recorded so far.
    pub(super) fn is_complete(&self) -> bool {
        self.errors.is_empty() && self.faults.is_empty()
    }

    /// Says what was done, and whether that holds for all nodes.
    pub(super) fn summary(&self, done: &str) -> String {
        if self.is_complete() {
            format!("{done}\n")
        } else {
            format!("{done}, but not on all nodes\n")
        }
    }

    /// Returns a failure with all recorded errors and faults, or `None` if there are none.
    pub(super) fn into_failure(self) -> Option<Failure> {
        if self.is_complete() {
            return None;
        }

        let mut lines = Vec::new();
        for (node, error) in &self.errors {
            let addr = self.addr(*node);
            let line = match error {
                QueueError::NoAnswer(error) => format!("node {addr} did not answer: {error}"),
                error => format!("node {addr}: {}", Escaped(&error.to_string())),
            };
            lines.push(line);
        }
        lines.extend(self.faults);

        // `Failure::report` puts `error: ` only before the first line.
        Some(Failure::new(Exit::Broken, anyhow!(lines.join("\nerror: "))))
    }
}
