//! What the leader logs about an attempt that has ended without success: that its job runs again, or has failed for good.

use dchan_core::{
    JobId, Namespace, Node, NodeId,
    internal::{QueueHost, retry::Cause, secrets::without_quoted_value},
};
use tracing::{field, warn};

use crate::view::tags::describe_node;

/// An attempt that has ended without success.
pub(in crate::leader) struct EndedAttempt<'a> {
    pub(super) queue: &'a Namespace,
    pub(super) job: JobId,
    pub(super) attempt: u32,
    pub(super) reason: &'a str,
    pub(super) cause: Cause,
    pub(super) sequel: Sequel,
}

/// What becomes of the job.
#[derive(Clone, Copy)]
pub(super) enum Sequel {
    RunsAgain,
    /// It has no attempt left.
    Failed,
    Refused,
}

impl EndedAttempt<'_> {
    /// Logs the attempt at a bounded rate. `node` is this one, and `worker` the node that had the job, if that is known.
    pub(in crate::leader) fn log(&self, node: &Node, worker: Option<NodeId>) {
        let Self { queue, job, attempt, reason, cause, sequel } = *self;
        let line = match sequel {
            // The worker has logged that itself.
            Sequel::RunsAgain if cause == Cause::Failed => return,
            Sequel::RunsAgain => "job runs again",
            Sequel::Failed => "job has failed: it stays in the queue",
            Sequel::Refused => "job was refused: it stays in the queue",
        };

        // Each cause has its own limit, so that the many jobs of a failover do not hide a lost worker.
        let kind = match sequel {
            Sequel::RunsAgain => cause.name(),
            Sequel::Failed | Sequel::Refused => line,
        };
        let Some(held) = QueueHost(node).may_log(kind) else {
            return;
        };

        warn!(
            %queue,
            %job,
            attempt,
            reason = &*without_quoted_value(reason),
            cause = cause.name(),
            worker = worker.map(|worker| field::display(describe_node(node, worker))),
            suppressed = held.lines(),
            "{line}"
        );
    }
}
