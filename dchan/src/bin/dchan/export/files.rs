//! What `dchan jobs --from` reads: a backup, or a founder's replica of the replicated queues.

use std::{io, ops::ControlFlow, path::PathBuf};

use anyhow::anyhow;
use dchan::{BackupError, JobId, Namespace};
use dchan_jobs::internal::{
    ExportedJob, NearMiss, Selection, StoppedQueues, check_backup, export_backup,
};

use crate::{
    escape::Quoted,
    exit::{Exit, Failure},
    jobs::log_near_miss,
};

/// The methods that are not async block.
pub(super) struct Files {
    path: PathBuf,
    /// `None` for a backup, which is read anew each time instead of being kept in memory.
    replica: Option<StoppedQueues>,
}

impl Files {
    pub(super) fn open(path: PathBuf) -> Result<Self, Failure> {
        if path.exists() && !path.is_dir() {
            return Ok(Self { path, replica: None });
        }

        match StoppedQueues::open(&path) {
            Ok(replica) => Ok(Self { path, replica: Some(replica) }),
            Err(error) => {
                let context = format!("cannot read the replicated queues in {}", path.display());
                Err(Failure::new(Exit::Broken, anyhow!(error).context(context)))
            }
        }
    }

    pub(super) async fn names(&self) -> Result<Vec<Namespace>, Failure> {
        if let Some(replica) = &self.replica {
            return Ok(replica.names());
        }

        let checked = check_backup(self.path.clone(), Vec::new()).await;
        let (_, names) = checked.map_err(|error| self.unreadable_backup(error))?;
        Ok(names)
    }

    /// Passes the selected jobs to `take`, until that breaks off. Returns the failure for files that could be read only in
    /// part, which comes after their jobs.
    pub(super) fn read(
        &self,
        selection: &Selection,
        mut take: impl FnMut(JobId, io::Result<ExportedJob>) -> ControlFlow<()>,
    ) -> Result<Option<Failure>, Failure> {
        let Some(replica) = &self.replica else {
            return match export_backup(&self.path, selection, take) {
                Ok(names) => self.check_queue(&selection.queue, &names).map(|()| None),
                Err(error) => Ok(Some(self.unreadable_backup(error))),
            };
        };

        self.check_queue(&selection.queue, &replica.names())?;
        for (id, job) in replica.jobs(selection) {
            if take(id, job).is_break() {
                break;
            }
        }
        Ok(self.damage_of_replica())
    }

    /// Names a job that nearly matches a selection without any job, if there is one.
    pub(super) fn report_near_miss(&self, selection: &Selection) -> Result<(), Failure> {
        for (varied, difference) in NearMiss::variations(selection) {
            let mut found = None;
            let damage = self.read(&varied, |id, job| match job {
                Ok(job) => {
                    found = Some(NearMiss { id, state: job.state, difference });
                    ControlFlow::Break(())
                }
                // What cannot be read is no help.
                Err(_) => ControlFlow::Continue(()),
            })?;

            if let Some(damage) = damage {
                return Err(damage);
            }
            if let Some(near_miss) = found {
                log_near_miss(&near_miss);
                break;
            }
        }
        Ok(())
    }

    /// Returns the failure for a replica that could be read only in part.
    pub(super) fn damage_of_replica(&self) -> Option<Failure> {
        let damage = self.replica.as_ref()?.damage()?;
        let error =
            anyhow!("the copy was read up to its damage, so later changes are missing: {damage}");
        Some(Failure::new(Exit::Broken, error))
    }

    fn unreadable_backup(&self, error: BackupError) -> Failure {
        let context = format!("cannot read all of {}", self.path.display());
        Failure::new(Exit::Broken, anyhow!(error).context(context))
    }

    /// Checks that a queue is among the `names` of those in the files.
    fn check_queue(&self, queue: &Namespace, names: &[Namespace]) -> Result<(), Failure> {
        if names.contains(queue) {
            return Ok(());
        }

        let names: Vec<_> = names.iter().map(|name| Quoted(name.as_str()).to_string()).collect();
        let others = if names.is_empty() {
            "none".into()
        } else {
            names.join(", ")
        };
        let error = anyhow!(
            "{} has no replicated queue {}: it has {others}",
            self.path.display(),
            Quoted(queue.as_str())
        );
        Err(Failure::new(Exit::Incomplete, error))
    }
}
