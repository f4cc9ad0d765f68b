//! Applies a selection to the jobs in a backup or in the files of a stopped founder, for which no leader can be asked.

use std::{
    io,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use dchan_core::{Namespace, internal::environment};

use super::{
    exported::ExportedJob,
    selection::{Condition, Selection},
    text_search::TextSearch,
};
use crate::{
    JobState, QueueJob, base::content, info::background::Background, options::retry::Retries,
};

/// A selection for an export from files. Ages count until now, as they would in the cluster.
pub(crate) struct FileFilter {
    selection: Selection,
    search: TextSearch,
    /// In seconds since 1970.
    now: u64,
}

/// What files tell of a job, without its content.
pub(crate) struct FiledJob {
    pub(crate) job: QueueJob,
    pub(crate) retries: Retries,
    pub(crate) background: Background,
    /// The time since the job has failed for good. It means nothing for any other job.
    pub(crate) failed_for: Duration,
    /// Whether a delayed job is [retrying](Condition::Retrying).
    pub(crate) is_retrying: bool,
}

impl FileFilter {
    pub(crate) fn new(selection: &Selection) -> Self {
        Self {
            selection: selection.clone(),
            search: TextSearch::new(selection),
            now: seconds_of(environment::wall_clock()),
        }
    }

    pub(crate) fn queue(&self) -> &Namespace {
        &self.selection.queue
    }

    /// Returns a job if it is selected. `read` returns its content, and is called only if all else matches.
    pub(crate) fn export(
        &self,
        filed: FiledJob,
        read: impl FnOnce() -> io::Result<Bytes>,
    ) -> io::Result<Option<ExportedJob>> {
        if !self.selection.conditions.iter().all(|condition| self.holds(condition, &filed)) {
            return Ok(None);
        }

        let content = read()?;
        let (headers, message) = content::decode(&content)
            .ok_or_else(|| io::Error::other("its content is lost or malformed"))?;

        let key = filed.job.unique.as_deref();
        if !self.search.is_empty() && self.search.find_in_stored(&content, key).is_none() {
            return Ok(None);
        }
        Ok(Some(ExportedJob::new(filed.job, filed.retries, filed.background, headers, message)))
    }

    fn holds(&self, condition: &Condition, filed: &FiledJob) -> bool {
        let job = &filed.job;
        if !condition.admits(job.state) {
            return false;
        }

        let age = match job.state {
            JobState::Failed => filed.failed_for,
            _ => Duration::from_secs(self.now.saturating_sub(seconds_of(job.pushed_at))),
        };
        match condition {
            Condition::Batch(id) => job.batch == Some(*id),
            Condition::OlderThan(least) => age >= *least,
            Condition::NewerThan(limit) => age < *limit,
            Condition::FailedFor(least) => filed.failed_for >= *least,
            Condition::Retrying => filed.is_retrying && job.after_batch.is_none(),
            Condition::Scheduled => !filed.is_retrying && job.after_batch.is_none(),
            // No report has counted the jobs of a file.
            Condition::Counted { .. } => false,
            Condition::Id(_)
            | Condition::Group(_)
            | Condition::Reason(_)
            | Condition::Resembles(..) => {
                let reason = job.reason.as_deref().unwrap_or_default();
                condition.admits_names(job.id, job.group.as_deref(), reason)
            }
            Condition::State(_) | Condition::Allows(_) | Condition::Contains(_) => true,
        }
    }
}

fn seconds_of(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
