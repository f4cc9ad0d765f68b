//! `dchan jobs --export`: writes the jobs of a queue to stdout.

use std::{path::Path, pin::pin};

use anyhow::anyhow;
use dchan::{
    JobId, JobState, Namespace, QueueError,
    internal::{Export, ExportedJob, StoppedQueues},
};
use futures::StreamExt;
use tokio::{sync::mpsc, task::spawn_blocking};
use tracing::{error, warn};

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
    /// The number of written jobs that belong to a batch.
    members: usize,
    /// The number of jobs that were left out, because they wait for the end of a batch.
    follow_ups: usize,
}

impl<'a> Exporter<'a> {
    pub(crate) fn new(state: Option<JobState>, stop: &'a Stop) -> Self {
        warn_if_stdout_is_public();
        Self {
            state,
            stop,
            buffer: String::new(),
            written: 0,
            skipped: 0,
            members: 0,
            follow_ups: 0,
        }
    }

    /// Writes the jobs of one queue. The outer error is a failure of stdout, which ends the command. The inner error is
    /// the queue's, after which other queues can still be exported.
    pub(crate) async fn export(
        &mut self,
        store: &QueueStore<'_>,
        queue: &Namespace,
    ) -> Result<Result<(), QueueError>, Failure> {
        let mut export = Export::new(store.export_source(), queue);
        loop {
            let mut page = match export.next_page().await {
                Ok(page) if page.is_empty() => return Ok(Ok(())),
                Ok(page) => page,
                Err(error) => return Ok(Err(error)),
            };
            page.retain(|job| self.is_wanted(job.state));

            let mut jobs = pin!(export.read(page));
            while let Some((id, job)) = jobs.next().await {
                match job {
                    Ok(Some(job)) => self.write(job).await?,
                    // The job has ended since it was listed.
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
        // Reading the files blocks, so a thread does it and passes the jobs on one by one.
        let (sender, mut jobs) = mpsc::channel(1);
        let dir = dir.to_owned();
        let queue = queue.clone();
        let reading = spawn_blocking(move || {
            let queues = open(&dir, &queue)?;
            for job in queues.jobs(&queue) {
                let sent = sender.blocking_send(job);
                if sent.is_err() {
                    // The export was stopped, or stdout has failed. That is reported instead.
                    break;
                }
            }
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
        let error =
            anyhow!("the copy was read up to its damage, so later changes are missing: {damage}");
        Err(Failure::new(Exit::Broken, error))
    }

    /// Writes the remaining lines, and a summary to stderr. `is_complete` says whether all queues could be read. Fails
    /// if jobs were skipped.
    pub(crate) async fn finish(mut self, is_complete: bool) -> Result<(), Failure> {
        self.flush().await?;

        if self.members > 0 {
            warn!(target: TARGET, "the export has {} from batches, but not the batches: `dchan backup` keeps those", count_jobs(self.members));
        }
        if self.follow_ups > 0 {
            warn!(target: TARGET, "the export leaves out {} waiting for the end of a batch: `dchan backup` keeps such follow-ups", count_jobs(self.follow_ups));
        }

        let note = if is_complete && self.skipped == 0 {
            ""
        } else {
            ", but the export is incomplete"
        };
        stderr::print(&format!("{} exported{note}\n", count_jobs(self.written)));

        if self.skipped > 0 {
            let error = anyhow!("{} could not be read", count_jobs(self.skipped));
            return Err(Failure::new(Exit::Broken, error));
        }
        Ok(())
    }

    fn is_wanted(&self, state: JobState) -> bool {
        self.state.is_none_or(|wanted| wanted == state)
    }

    async fn write(&mut self, job: ExportedJob) -> Result<(), Failure> {
        // Without its batch, an imported follow-up would begin at once.
        if job.after_batch.is_some() {
            self.follow_ups += 1;
            return Ok(());
        }
        if job.batch.is_some() {
            self.members += 1;
        }

        self.buffer += &job_line::write(job);
        self.buffer.push('\n');
        self.written += 1;

        if self.buffer.len() >= BUFFER_SIZE {
            self.flush().await?;
        }
        Ok(())
    }

    /// Logs and counts a damaged job. The export goes on, so that one such job does not hold up all later ones.
    fn skip(&mut self, job: JobId, why: &str) {
        error!(target: TARGET, "job {job} is not exported: {}", Escaped(why));
        self.skipped += 1;
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        write_to_stdout(std::mem::take(&mut self.buffer), self.stop).await
    }
}

/// Reads a founder's copy of the replicated queues from `dir`, and checks that it has this queue. Blocks.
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
    Err(Failure::new(Exit::Incomplete, error))
}
