//! What an application learns about the attempts of its workers.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tracing::error;

use crate::{JobId, Namespace, lane::Meta, wire::Flags};

/// What a replicated queue knows about a job. Returned by [`Job::info`](crate::Job::info).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobInfo {
    /// The name of the queue.
    pub queue: Namespace,
    /// The group of the job, such as its tenant.
    pub group: Option<String>,
    /// The topic to which the job was published. `None` if it was pushed.
    pub topic: Option<String>,
    /// The time of the push, in whole seconds.
    pub pushed_at: SystemTime,
    /// Whether the job fails for good if this attempt fails, by the settings with which it was handed out.
    pub is_last_attempt: bool,
}

/// An attempt that has failed, for [`OpenWorker::on_failure`](crate::OpenWorker::on_failure).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedAttempt {
    /// The id of the job.
    pub id: JobId,
    /// The number of the attempt, starting at 1.
    pub attempt: u32,
    /// How it has failed.
    pub kind: FailureKind,
    /// The first 1,000 bytes of the error or of the panic's message.
    pub reason: String,
    /// Whether the job now fails for good. Without [`info`](Self::info), a worker knows that only of a refusal.
    pub is_last: bool,
    /// See [`Job::info`](crate::Job::info).
    pub info: Option<JobInfo>,
}

/// How an attempt has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The handler has returned an error, or the job was failed or dropped.
    Error,
    /// The handler or the decoding of the job has panicked.
    Panic,
    /// The [time limit](crate::OpenWorker::within) has passed.
    TimeLimit,
    /// The job was [refused](crate::Job::refuse).
    Refusal,
}

/// The application's function that sees each failed attempt.
pub(crate) struct FailureHook(pub(crate) Box<dyn Fn(FailedAttempt) + Send + Sync>);

/// A job without its message.
#[derive(Clone, Copy)]
pub(super) struct Envelope<'a> {
    pub(super) channel: &'a Namespace,
    pub(super) id: JobId,
    pub(super) flags: Flags,
    pub(super) meta: Option<&'a Meta>,
}

impl Envelope<'_> {
    /// Returns the number of this attempt, starting at 1.
    pub(super) fn attempt(self) -> u32 {
        // The leader of a replicated queue sends the number. For other jobs, the flags count the earlier attempts.
        match self.meta.and_then(|meta| meta.attempt.as_ref()) {
            Some(attempt) => attempt.number,
            None => u32::from(self.flags.attempts()) + 1,
        }
    }

    /// See [`Job::info`](crate::Job::info).
    pub(super) fn info(self) -> Option<JobInfo> {
        let attempt = self.meta?.attempt.as_ref()?;
        Some(JobInfo {
            queue: self.channel.clone(),
            group: attempt.group.as_deref().map(String::from),
            topic: attempt.topic.as_deref().map(String::from),
            pushed_at: UNIX_EPOCH + Duration::from_secs(attempt.pushed_at.into()),
            is_last_attempt: attempt.is_last,
        })
    }
}

impl FailureHook {
    /// Calls the hook.
    pub(super) fn report(&self, job: Envelope<'_>, kind: FailureKind, reason: String) {
        let info = job.info();
        let is_last =
            kind == FailureKind::Refusal || info.as_ref().is_some_and(|info| info.is_last_attempt);
        let failure =
            FailedAttempt { id: job.id, attempt: job.attempt(), kind, reason, is_last, info };

        // The caller has yet to settle the job, so a panic of the hook must not unwind into it.
        let has_panicked = catch_unwind(AssertUnwindSafe(|| self.0(failure))).is_err();
        if has_panicked {
            error!(channel = %job.channel, job = %job.id, "the hook `on_failure` has panicked");
        }
    }
}
