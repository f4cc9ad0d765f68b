//! Logs the failed attempts of a worker, at a bounded rate.
//!
//! Each worker has a limit for each kind of failure, so that a flood hides neither another queue nor a panic.

use tracing::warn;

use super::{FailureKind, job_info::Envelope};
use crate::{base::secrets::without_quoted_value, inbox::Inbox, log::WORKER_TARGET};

/// Logs a failed attempt of the worker with this inbox, or only counts it.
pub(super) fn log_failure(inbox: &Inbox, job: Envelope<'_>, kind: FailureKind, reason: &str) {
    // The jobs of a server are requests, whose callers learn of a failure.
    if inbox.namespace.is_service() {
        return;
    }
    let Some(held) = inbox.failure_log.pass(name_of(kind)) else {
        return;
    };

    warn!(
        target: WORKER_TARGET,
        queue = %job.channel,
        job = %job.id,
        attempt = job.attempt(),
        kind = name_of(kind),
        reason = &*without_quoted_value(reason),
        suppressed = held.lines(),
        "an attempt has failed"
    );
}

/// Logs how many failures of each kind were left out, after a flood or at the end of the worker.
pub(crate) fn log_suppressed_failures(inbox: &Inbox, counts: Vec<(&'static str, u64)>) {
    for (kind, suppressed) in counts {
        warn!(target: WORKER_TARGET, queue = %inbox.namespace, kind, suppressed, "further attempts have failed");
    }
}

fn name_of(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::Error => "error",
        FailureKind::Panic => "panic",
        FailureKind::TimeLimit => "time limit",
        FailureKind::Refusal => "refusal",
    }
}
