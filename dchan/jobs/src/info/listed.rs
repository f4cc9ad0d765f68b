//! Describes the jobs of a queue for the overview, and for those who browse them.

use std::time::{Duration, SystemTime};

use dchan_core::{JobCounts, JobId, Namespace, internal::environment};
use dchan_report::internal::{FailedJob, FailedReport, QueueReport, ReasonGroup};
use serde::{Deserialize, Serialize};

use crate::{JobState, JobStatus, QueueJob};

/// How many running jobs are shown.
pub(crate) const MAX_SHOWN_RUNNING: usize = 100;
/// How far the jobs of a group are counted for a [`JobList`], in each state. Counting holds up commits.
pub const MAX_COUNTED: usize = 10_000;

/// Asks for one page of the jobs in a state.
#[derive(Clone, Serialize, Deserialize)]
pub struct Listing {
    /// The queue whose jobs are listed.
    pub queue: Namespace,
    /// If set, only the jobs of this group are listed.
    pub group: Option<String>,
    /// Only the jobs in this state are listed.
    pub state: JobState,
    /// [`JobList::next`] of the previous page.
    pub after: Option<u64>,
}

/// One page of jobs, in push order.
#[derive(Serialize, Deserialize)]
pub struct JobList {
    /// The jobs of this page.
    pub jobs: Vec<JobView>,
    /// The number of jobs in each state, in the whole queue or group.
    pub counts: JobCounts,
    /// Where the next page begins. `None` on the last page.
    pub next: Option<u64>,
}

/// An unfinished job, with what only the leader can tell about it.
#[derive(Serialize, Deserialize)]
pub struct JobView {
    /// What any listing tells about the job.
    pub job: QueueJob,
    /// `None` if the job is retried for ever.
    pub max_attempts: Option<u32>,
    /// The time since a worker got the job. `None` unless it is running, and this leader has handed it out.
    pub runtime: Option<Duration>,
    /// The time since the job failed for good.
    pub failed_ago: Option<Duration>,
    /// The start of the content. It is set only in a list, and only if the content was quick to read.
    pub excerpt: Option<String>,
    /// The stamp under which its worker knows a running job.
    pub stamp: Option<u64>,
}

impl JobView {
    /// Returns the id and the stamp by which a running job is found at its worker.
    pub fn loan(&self) -> Option<(JobId, u64)> {
        Some((self.job.id, self.stamp?))
    }
}

/// How much of its content is read for a listed job.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Extent {
    /// Its first characters.
    Excerpt,
    /// All of it.
    Whole,
}

/// What one queue knows of an id.
#[derive(Serialize, Deserialize)]
pub struct FoundJob {
    /// The queue that knows the id.
    pub queue: Namespace,
    /// The state of the job, or how it has ended.
    pub status: JobStatus,
    /// `None` if the job is over.
    pub view: Option<JobView>,
}

/// The jobs of a queue that its report describes.
pub(crate) struct Listed {
    /// The longest wait of a job that is ready.
    pub(crate) oldest: Option<Duration>,
    /// The jobs that workers have.
    pub(crate) running: Vec<QueueJob>,
    /// The failed jobs by their reasons, each with its most recent failures.
    pub(crate) failed: Vec<ReasonGroup<QueueJob>>,
}

impl Listed {
    /// Writes the jobs into the report of their queue. `text` returns the excerpt of a job.
    pub(crate) fn add_to(
        self,
        report: &mut QueueReport,
        mut text: impl FnMut(&QueueJob) -> String,
    ) {
        report.oldest = self.oldest.map(|wait| wait.as_secs_f64());
        report.running = self.running.iter().map(|job| (job.id, text(job))).collect();
        report.failed = failed_reports(self.failed, text);
    }
}

fn failed_reports(
    groups: Vec<ReasonGroup<QueueJob>>,
    mut text: impl FnMut(&QueueJob) -> String,
) -> Vec<FailedReport> {
    let mut reports = Vec::new();
    for ReasonGroup { reason, count, members } in groups {
        let mut jobs = Vec::new();
        for job in &members {
            jobs.push(FailedJob {
                id: job.id,
                text: text(job),
                attempts: job.attempts,
                cause: job.cause,
                age: age(job.pushed_at),
            });
        }
        reports.push(FailedReport { reason, count, jobs });
    }
    reports
}

/// Returns the time since a job was pushed, in seconds.
pub(crate) fn age(pushed_at: SystemTime) -> f64 {
    environment::wall_clock()
        .duration_since(pushed_at)
        .unwrap_or_default()
        .as_secs_f64()
}
