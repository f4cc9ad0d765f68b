//! The membership's metrics and rate-limited log lines.

mod log_backoff;
mod start_status;

use std::{
    fmt::Display,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use dchan_core::{LogLimit, Sample};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use log_backoff::LogBackoff;
pub(crate) use start_status::StartReporter;
pub use start_status::{FounderError, MissingFounders, QuorumLoss, StartStatus};

/// The kinds of input that can be malformed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Malformed {
    /// The response of another node.
    Response,
    /// The changes of a log entry.
    Changes,
    /// A command that another node proposes.
    Command,
    /// The request of another node.
    Request,
    /// A snapshot that the leader sent.
    Snapshot,
}

impl Malformed {
    /// The values of a metric's label, in the order of the variants.
    const LABELS: [&str; 5] = ["answer", "changes", "command", "question", "snapshot"];
}

/// The counters of one membership.
#[derive(Debug, Default)]
pub(crate) struct Telemetry {
    /// Rate-limits the log lines that other nodes can trigger.
    pub(crate) log_limit: LogLimit,
    /// One counter for each kind of [`Malformed`] input.
    malformed: [AtomicU64; Malformed::LABELS.len()],
    refused_requests: AtomicU64,
    /// The commands that were sent to the leader.
    commands: AtomicU64,
    /// The calls of `apply` that were batched into those commands.
    calls: AtomicU64,
    removed_nodes: AtomicU64,
    leader_changes: AtomicU64,
    /// When a leader with a quorum last answered this node.
    last_leader_response: Mutex<Option<Instant>>,
    /// Why this node could not raise its incarnation to register again, if the last attempt failed.
    registration_fault: Mutex<Option<String>>,
}

impl Telemetry {
    /// Counts and logs a message or log entry that was ignored because it is invalid.
    pub(crate) fn report_malformed(&self, kind: Malformed, error: &dyn Display) {
        self.malformed[kind as usize].fetch_add(1, Relaxed);
        if let Some(held) = self.log_limit.pass("malformed") {
            let suppressed = held.lines();
            tracing::warn!(what = Malformed::LABELS[kind as usize], %error, suppressed, "malformed: ignored");
        }
    }

    /// Counts and logs a request that was dropped because too many are being handled.
    pub(crate) fn report_refused_request(&self) {
        self.refused_requests.fetch_add(1, Relaxed);
        if let Some(held) = self.log_limit.pass("busy") {
            let suppressed = held.lines();
            tracing::warn!(suppressed, "too many questions at a time: one is not answered");
        }
    }

    /// Counts a command that is sent to the leader, and the calls of `apply` that it carries.
    pub(crate) fn count_command(&self, calls: usize) {
        self.commands.fetch_add(1, Relaxed);
        self.calls.fetch_add(calls as u64, Relaxed);
    }

    /// Counts a node that this node, as leader, removed from the view.
    pub(crate) fn count_removed_node(&self) {
        self.removed_nodes.fetch_add(1, Relaxed);
    }

    /// Counts that this node's view has got another leader, or has none any more.
    pub(crate) fn count_leader_change(&self) {
        self.leader_changes.fetch_add(1, Relaxed);
    }

    /// How often the leader in this node's view has changed or was lost since the membership was made.
    pub(crate) fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Relaxed)
    }

    /// Notes that a leader with a quorum has just answered this node.
    pub(crate) fn record_leader_response(&self) {
        *self.last_leader_response.lock() = Some(Instant::now());
    }

    /// Whether a leader with a quorum has answered this node within that time.
    pub(crate) fn leader_responded_within(&self, time: Duration) -> bool {
        self.last_leader_response.lock().is_some_and(|last| last.elapsed() <= time)
    }

    /// Sets the fault that [`registration_fault`](Self::registration_fault) returns; `None` clears it.
    pub(crate) fn set_registration_fault(&self, fault: Option<String>) {
        *self.registration_fault.lock() = fault;
    }

    /// Why this node could not raise its incarnation to register again, if the last attempt failed.
    pub(crate) fn registration_fault(&self) -> Option<String> {
        self.registration_fault.lock().clone()
    }

    /// The counters as metrics, except that of leader changes.
    pub(crate) fn samples(&self) -> Vec<Sample> {
        let mut samples = vec![
            counter(
                "dchan_raft_proposals_total",
                "Proposals sent to the Raft leader.",
                &self.commands,
            ),
            counter(
                "dchan_raft_calls_total",
                "Membership updates batched into proposals to the Raft leader.",
                &self.calls,
            ),
            counter(
                "dchan_raft_nodes_removed_total",
                "Nodes removed from the membership view by this node as leader.",
                &self.removed_nodes,
            ),
            counter(
                "dchan_raft_questions_refused_total",
                "Requests from other nodes dropped because of the concurrency limit.",
                &self.refused_requests,
            ),
        ];

        for (label, count) in Malformed::LABELS.into_iter().zip(&self.malformed) {
            let unlabelled = counter(
                "dchan_raft_malformed_total",
                "Invalid Raft messages and log entries ignored.",
                count,
            );
            samples.push(Sample { label: Some(("what", label)), ..unlabelled });
        }
        samples
    }
}

/// The current value of a counter, as a metric without a label.
fn counter(name: &'static str, help: &'static str, count: &AtomicU64) -> Sample {
    sample(name, help, count.load(Relaxed) as f64)
}

/// A metric without a label.
pub(crate) fn sample(name: &'static str, help: &'static str, value: f64) -> Sample {
    Sample { name, help, label: None, value }
}
