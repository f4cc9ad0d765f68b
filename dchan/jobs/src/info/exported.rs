//! A job as an export has it.

use std::time::{Duration, SystemTime};

use dchan_core::{Headers, JobId, StoredMessage};

use crate::{JobState, Priority, QueueJob, info::background::Background, options::retry::Retries};

/// The reason of a job that an export shows as failed, because its last attempt was running.
pub(crate) const CUT_SHORT: &str =
    "its last attempt was handed out when the job was exported, and may have succeeded";

/// A job with all that a queue knows of it. The fields are those of [`QueueJob`].
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "`QueueJob` explains the fields")]
pub struct ExportedJob {
    pub id: JobId,
    pub state: JobState,
    pub attempts: u32,
    pub pushed_at: SystemTime,
    pub due_in: Duration,
    pub reason: Option<String>,
    pub unique: Option<String>,
    pub priority: Priority,
    pub group: Option<String>,
    pub expires_in: Option<Duration>,
    pub topic: Option<String>,
    pub batch: Option<JobId>,
    pub after_batch: Option<JobId>,
    pub retries: Retries,
    pub background: Background,
    pub headers: Headers,
    pub message: StoredMessage,
}

impl ExportedJob {
    /// Combines the listing of a job with its retry options, its background and its content.
    pub fn new(
        job: QueueJob,
        retries: Retries,
        background: Background,
        headers: Headers,
        message: StoredMessage,
    ) -> Self {
        // An export can show a running job as failed, with a reason to which the stored background does not belong.
        let is_cut_short = job.state == JobState::Failed && background.failed_at.is_none();
        let background = if is_cut_short {
            Background::default()
        } else {
            background
        };

        Self {
            id: job.id,
            state: job.state,
            attempts: job.attempts,
            pushed_at: job.pushed_at,
            due_in: job.due_in,
            reason: job.reason,
            unique: job.unique,
            priority: job.priority,
            group: job.group,
            expires_in: job.expires_in,
            topic: job.topic,
            batch: job.batch,
            after_batch: job.after_batch,
            retries,
            background,
            headers,
            message,
        }
    }
}
