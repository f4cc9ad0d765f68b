//! Reads the selected jobs of one queue from a backup, without a cluster.

use std::{
    io,
    ops::ControlFlow,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use dchan_core::{JobId, Namespace, internal::environment};

use super::{BackupError, file::Reader};
use crate::{
    JobState, QueueJob,
    entry::{
        Background, Millis, Role, Settings,
        backup::{JobRecord, Record, SavedJob, SavedRole, Section},
        millis,
    },
    info::{
        exported::ExportedJob,
        file_filter::{FileFilter, FiledJob},
        selection::Selection,
    },
    state::earlier_formats,
};

/// A queue of a backup, while its records are read.
struct SavedJobs {
    filter: FileFilter,
    settings: Settings,
    /// The first parts of the next job's content.
    parts: Vec<u8>,
    /// In milliseconds since 1970, as all times of a backup are.
    taken_at: Millis,
    now: Millis,
}

/// Passes the selected jobs of a backup to `take` in push order, until that breaks off. Returns the names of the backup's
/// queues, as far as it has been read. Blocks.
///
/// Delays and expiries end at their original times, as after a restore.
///
/// # Errors
///
/// Fails if the file is no backup, or at its first damage. The jobs before that are intact.
pub fn export_backup(
    path: &Path,
    selection: &Selection,
    mut take: impl FnMut(JobId, io::Result<ExportedJob>) -> ControlFlow<()>,
) -> Result<Vec<Namespace>, BackupError> {
    let mut reader = Reader::open(path)?;
    let (head, _) = reader.read_head()?;
    let mut jobs = SavedJobs {
        filter: FileFilter::new(selection),
        settings: Settings::default(),
        parts: Vec::new(),
        taken_at: head.taken_at,
        now: environment::wall_clock().duration_since(UNIX_EPOCH).map_or(0, millis),
    };

    let mut names = Vec::new();
    while let Some(sections) = reader.read_sections()? {
        for Section { queue, records } in sections {
            if matches!(records.first(), Some(Record::Queue(_))) {
                names.push(queue.clone());
            }
            if queue != *jobs.filter.queue() {
                continue;
            }

            for record in records {
                if let Some((id, job)) = jobs.read(record)
                    && take(id, job).is_break()
                {
                    return Ok(names);
                }
            }
        }
    }
    Ok(names)
}

impl SavedJobs {
    /// Returns a job if this record completes one that is selected.
    fn read(&mut self, record: Record) -> Option<(JobId, io::Result<ExportedJob>)> {
        let JobRecord { job: saved, content: rest, role, supplement } = match record {
            Record::Queue(queue) => {
                self.settings = queue.settings;
                return None;
            }
            Record::Part(part) => {
                self.parts.extend_from_slice(&part);
                return None;
            }
            other => other.into_job()?,
        };

        let mut content = std::mem::take(&mut self.parts);
        content.extend_from_slice(&rest);

        let id = saved.id;
        let filed = self.describe(*saved, role.map(|role| *role), supplement.background);
        let selected = self.filter.export(filed, || Ok(content.into()));
        Some((id, selected.transpose()?))
    }

    fn describe(
        &self,
        saved: SavedJob,
        role: Option<SavedRole>,
        background: Background,
    ) -> FiledJob {
        let left_until = |time: Millis| Duration::from_millis(time.saturating_sub(self.now));
        let is_delayed = saved.state == JobState::Delayed;

        let pushed_at = UNIX_EPOCH + Duration::from_secs(saved.pushed_at.into());
        let mut job = QueueJob {
            attempts: saved.attempts,
            cause: background.cause.or(saved.reason.as_deref().map(earlier_formats::cause_of)),
            reason: saved.reason.map(Into::into),
            unique: saved.unique.map(Into::into),
            priority: saved.priority,
            group: saved.group.map(Into::into),
            expires_in: saved.expires.map(left_until),
            ..QueueJob::new(saved.id, 0, saved.state, pushed_at)
        };
        if is_delayed {
            job.due_in = left_until(saved.time);
        }

        if let Some(SavedRole { role, batch, .. }) = role {
            let is_released =
                batch.is_some_and(|batch| batch.ended_at.is_some() && batch.is_followed);
            job.topic = role.topic().map(Into::into);
            match role {
                Role::Member(batch) => job.batch = Some(batch),
                Role::FollowUp(batch) if is_delayed && !is_released => {
                    job.after_batch = Some(batch);
                }
                _ => {}
            }
        }

        // A backup does not count loans, so without a background only the length of a delay tells a retry from a snooze.
        let is_retrying = background.is_retrying.unwrap_or_else(|| {
            let delay = Duration::from_millis(saved.time.saturating_sub(self.taken_at));
            let policy = self.settings.retry_policy(&saved.retries);
            job.reason.is_some()
                && earlier_formats::is_retrying(&policy, saved.attempts, None, delay)
        });
        FiledJob {
            is_retrying,
            background,
            failed_for: Duration::from_millis(self.now.saturating_sub(saved.time)),
            retries: saved.retries,
            job,
        }
    }
}
