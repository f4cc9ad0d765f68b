//! `dchan jobs --export`: writes the jobs of a queue to stdout.

use std::{path::Path, pin::pin};

use anyhow::anyhow;
use dchan::{
    JobId, JobState, Namespace, QueueError,
    internal::{Export, ExportedJob, StoppedQueues},
};
use futures::StreamExt;
use tokio::{sync::mpsc, task::spawn_blocking};
use tracing::error;

use crate::{
    escape::{Escaped, Quoted},
    exit::{Exit, Failure},
    job_line,
    jobs::count_jobs,
    log::TARGET,
    output::{warn_if_stdout_is_public, write_to_stdout},
    queue_store::QueueStore,
    stderr,
    stop::Stop,
};

/// Lines are collected until they have this many bytes.
const BUFFER_SIZE: usize = 1 << 20;

/// Writes jobs as JSON lines, and counts them.
pub(crate) struct Exporter<'a> {
    /// Only jobs in this state are written.
    state: Option<JobState>,
    stop: &'a Stop,
    buffer: String,
    written: usize,
    /// The number of jobs that could not be read.
    skipped: usize,
}

impl<'a> Exporter<'a> {
    pub(crate) fn new(state: Option<JobState>, stop: &'a Stop) -> Self {
        warn_if_stdout_is_public();
        Self { state, stop, buffer: String::new(), written: 0, skipped: 0 }
    }

    /// Writes the jobs of one queue. The inner error is that of the queue, and the outer one that of stdout.
    pub(crate) async fn export(
        &mut self,
        store: &QueueStore<'_>,
        queue: &Namespace,
    ) -> Result<Result<(), QueueError>, Failure> {
        let mut export = Export::new(store.export_source(), queue);
        loop {
            let mut page = match export.next_page().await {
                Ok(page) if !page.is_empty() => page,
                end => return Ok(end.map(drop)),
            };
            page.retain(|job| self.is_wanted(job.state));
            let mut jobs = pin!(export.read(page));
            while let Some((id, job)) = jobs.next().await {
                match job {
                    Ok(Some(job)) => self.write(job).await?,
                    Ok(None) => {}
                    Err(QueueError::Refused(why) | QueueError::Unreadable(why)) => {
                        self.skip(id, &why)
                    }
                    Err(error) => return Ok(Err(error)),
                }
            }
        }
    }

    /// Writes the jobs of a replicated queue from the files in `dir`.
    pub(crate) async fn export_files(
        mut self,
        dir: &Path,
        queue: &Namespace,
    ) -> Result<Exit, Failure> {
        let (sender, mut jobs) = mpsc::channel(1);
        let (dir, queue) = (dir.to_owned(), queue.clone());
        let reading = spawn_blocking(move || {
            let queues = open(&dir, &queue)?;
            // An error means that stdout has failed, which is reported instead.
            let _closed =
                queues.jobs(&queue).try_for_each(|job| sender.blocking_send(job).map_err(drop));
            Ok::<_, Failure>(queues.damage().map(String::from))
        });
        while let Some((id, job)) = jobs.recv().await {
            match job {
                Ok(job) if self.is_wanted(job.state) => self.write(job).await?,
                Ok(_) => {}
                Err(error) => self.skip(id, &error.to_string()),
            }
        }
        let damage = reading.await.map_err(|error| Failure::new(Exit::Broken, error))??;
        self.finish(damage.is_none()).await?;
        let Some(damage) = damage else {
            return Ok(Exit::Done);
        };
        Err(Failure::new(
            Exit::Broken,
            anyhow!("the copy was read up to its damage, so later changes are missing: {damage}"),
        ))
    }

    /// Writes the remaining lines and a summary. Fails if jobs were skipped.
    pub(crate) async fn finish(mut self, is_complete: bool) -> Result<(), Failure> {
        self.flush().await?;
        let note = if is_complete && self.skipped == 0 {
            ""
        } else {
            ", but the export is incomplete"
        };
        stderr::print(&format!("{} exported{note}\n", count_jobs(self.written)));
        match self.skipped {
            0 => Ok(()),
            jobs => {
                Err(Failure::new(Exit::Broken, anyhow!("{} could not be read", count_jobs(jobs))))
            }
        }
    }

    fn is_wanted(&self, state: JobState) -> bool {
        self.state.is_none_or(|wanted| wanted == state)
    }

    async fn write(&mut self, job: ExportedJob) -> Result<(), Failure> {
        self.buffer += &job_line::write(job);
        self.buffer.push('\n');
        self.written += 1;
        if self.buffer.len() >= BUFFER_SIZE {
            self.flush().await
        } else {
            Ok(())
        }
    }

    /// Leaves a damaged job out, which must not keep all later ones from their export.
    fn skip(&mut self, job: JobId, why: &str) {
        error!(target: TARGET, "job {job} is not exported: {}", Escaped(why));
        self.skipped += 1;
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        write_to_stdout(std::mem::take(&mut self.buffer), self.stop).await
    }
}

/// Reads the copy in `dir`, which must have this queue. Blocks.
fn open(dir: &Path, queue: &Namespace) -> Result<StoppedQueues, Failure> {
    let queues = StoppedQueues::open(dir).map_err(|error| {
        let context = format!("cannot read the replicated queues in {}", dir.display());
        Failure::new(Exit::Broken, anyhow!(error).context(context))
    })?;
    let names = queues.names();
    if names.contains(queue) {
        return Ok(queues);
    }
    let names: Vec<_> = names.iter().map(|name| Quoted(name.as_str()).to_string()).collect();
    let others = if names.is_empty() {
        "none".into()
    } else {
        names.join(", ")
    };
    let error = anyhow!(
        "{} has no replicated queue {}: it has {others}",
        dir.display(),
        Quoted(queue.as_str())
    );
    Err(Failure::new(Exit::NotAllTaken, error))
}
