//! What `dchan jobs --from` reads: a backup, a founder's replica of the queues, and the local queues of earlier releases.

use std::{
    io,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use anyhow::anyhow;
use dchan::{BackupError, JobId, Namespace};
use dchan_core::internal::quoted;
use dchan_jobs::internal::{
    ExportedJob, LocalDir, LocalQueue, NearMiss, Selection, StoppedQueues, check_backup,
    export_backup,
};
use tracing::warn;

use crate::{
    escape::Quoted,
    exit::{Exit, Failure},
    jobs::log_near_miss,
    log::TARGET,
};

/// The methods that are not async block.
pub(super) struct Files {
    path: PathBuf,
    /// `None` for a backup, which is read anew each time instead of being kept in memory.
    directory: Option<Directory>,
}

/// What a directory holds. At least one of these is there.
struct Directory {
    replica: Option<StoppedQueues>,
    local_queues: Vec<LocalDir>,
}

impl Files {
    pub(super) fn open(path: PathBuf) -> Result<Self, Failure> {
        if path.exists() && !path.is_dir() {
            return Ok(Self { path, directory: None });
        }

        let directory = Directory::open(&path).map_err(|error| unreadable(&path, error))?;
        Ok(Self { path, directory: Some(directory) })
    }

    pub(super) async fn names(&self) -> Result<Vec<Namespace>, Failure> {
        if let Some(directory) = &self.directory {
            return Ok(directory.names());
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
        let Some(directory) = &self.directory else {
            return match export_backup(&self.path, selection, take) {
                Ok(names) => self.check_queue(&selection.queue, &names).map(|()| None),
                Err(error) => Ok(Some(self.unreadable_backup(error))),
            };
        };
        self.check_queue(&selection.queue, &directory.names())?;

        let mut damage = self.damage_of_replica();
        if let Some(replica) = &directory.replica {
            for (id, job) in replica.jobs(selection) {
                if take(id, job).is_break() {
                    return Ok(damage);
                }
            }
        }

        for dir in directory.local_queues.iter().filter(|dir| dir.name == selection.queue) {
            let queue =
                LocalQueue::open(dir.clone()).map_err(|error| unreadable(&dir.path, error))?;
            if let Some(cause) = queue.damage() {
                let path = dir.path.display();
                let error = anyhow!(
                    "{path} is damaged, so jobs may be missing, and others may be finished: {cause}"
                );
                damage.get_or_insert(Failure::new(Exit::Broken, error));
            }

            if queue.is_paused() {
                warn!(target: TARGET, dir = %quoted(dir.path.display()), "this local queue is paused, but an import is not: pause the queue before it");
            }

            for (at, (id, job)) in queue.jobs(selection).enumerate() {
                if dir.has_copies && at == 0 {
                    warn!(target: TARGET, dir = %quoted(dir.path.display()), "the export has copies of another node's jobs, which that node may have finished");
                }
                if take(id, job).is_break() {
                    return Ok(damage);
                }
            }
        }
        Ok(damage)
    }

    /// Names a job that nearly matches a selection without any job, if there is one.
    pub(super) fn report_near_miss(&self, selection: &Selection) -> Result<(), Failure> {
        for (varied, difference) in NearMiss::variations(selection) {
            let mut found = None;
            let damage = self.read(&varied, |id, job| match job {
                Ok(job) => {
                    found = Some(NearMiss {
                        id,
                        state: job.state,
                        group: job.group.clone(),
                        difference,
                    });
                    ControlFlow::Break(())
                }
                // What cannot be read is no help.
                Err(_) => ControlFlow::Continue(()),
            })?;

            if let Some(damage) = damage {
                return Err(damage);
            }
            if let Some(near_miss) = found {
                log_near_miss(&near_miss, selection);
                break;
            }
        }
        Ok(())
    }

    /// Returns the failure for a replica that could be read only in part.
    pub(super) fn damage_of_replica(&self) -> Option<Failure> {
        let damage = self.directory.as_ref()?.replica.as_ref()?.damage()?;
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
            "{} has no queue {}: it has {others}",
            self.path.display(),
            Quoted(queue.as_str())
        );
        Err(Failure::new(Exit::Incomplete, error))
    }
}

impl Directory {
    fn open(path: &Path) -> io::Result<Self> {
        let local_queues = LocalDir::find(path)?;

        // Without local queues, the error of a missing replica says what was expected.
        let mut replica = None;
        if local_queues.is_empty() || StoppedQueues::exist_in(path) {
            replica = Some(StoppedQueues::open(path)?);
        }
        Ok(Self { replica, local_queues })
    }

    fn names(&self) -> Vec<Namespace> {
        let mut names = self.replica.as_ref().map(StoppedQueues::names).unwrap_or_default();
        names.extend(self.local_queues.iter().map(|dir| dir.name.clone()));
        names.sort_unstable();
        names.dedup();
        names
    }
}

fn unreadable(dir: &Path, error: io::Error) -> Failure {
    let context = format!("cannot read the queues in {}", dir.display());
    Failure::new(Exit::Broken, anyhow!(error).context(context))
}
