//! Converts the store's descriptions of jobs to the public ones.

use dchan_core::{JobCounts, JobId};
use dchan_jobs::QueueJob;

use crate::store::{self, JobInfo};

impl From<store::Counts> for JobCounts {
    fn from(counts: store::Counts) -> Self {
        let mut all = Self::default();
        all.waiting = counts.waiting;
        all.delayed = counts.delayed;
        all.running = counts.running;
        all.failed = counts.failed;
        all
    }
}

impl From<JobInfo> for QueueJob {
    fn from(info: JobInfo) -> Self {
        let mut job = Self::new(JobId(info.id), info.number, info.state, info.pushed_at);
        job.attempts = info.attempts;
        job.due_in = info.due_in;
        job.reason = info.reason.map(String::from);
        job.unique = info.unique.map(String::from);
        job
    }
}
