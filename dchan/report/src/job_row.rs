//! A single job, in the report of a queue and in a snapshot.

use dchan_core::JobId;
use serde::{Deserialize, Serialize};

use crate::job_cause::JobCause;

/// A failed or running job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JobRow {
    /// The job's id.
    pub id: String,
    /// The start of the payload. A string is shown unchanged, and any other value as JSON.
    pub job: String,
    /// The number of attempts that were made.
    pub attempts: u32,
    /// The seconds since the job was pushed.
    pub ago: f64,
    /// Why a failed job has failed. `None` for a running one.
    #[doc(hidden)]
    pub cause: Option<JobCause>,
}

impl JobRow {
    #[doc(hidden)]
    pub fn new(id: JobId, job: String, attempts: u32, ago: f64) -> Self {
        Self { id: id.to_string(), job, attempts, ago, cause: None }
    }
}
