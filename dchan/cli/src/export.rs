//! `dchan jobs --export`: writes the jobs of a queue to stdout.

mod files;

use std::{
    io::{self, IsTerminal},
    ops::ControlFlow,
    path::Path,
};

use anyhow::anyhow;
use dchan::{JobId, JobState, Namespace};
use dchan_core::internal::escape_json;
use dchan_jobs::internal::{Client, Condition, ExportedJob, ExportedOrError, Scan, Selection};
use futures::future::join;
use tokio::{sync::mpsc, task::spawn_blocking};
use tracing::{error, warn};

use self::files::Files;
use crate::{
    errors::queue_failure,
    escape::Escaped,
    exit::{Exit, Failure},
    job_line,
    jobs::{count_jobs, report_near_miss},
    log::TARGET,
    output::{warn_if_stdout_is_public, write_to_stdout},
    progress::Progress,
    stderr,
    stop::Stop,
};

/// Jobs are collected until they have this many bytes, or are this many.
const BUFFER_SIZE: usize = 1 << 20;
const BUFFER_JOBS: usize = 4096;

/// Writes jobs as JSON lines, and counts them.
pub(crate) struct Exporter<'a> {
    /// Only jobs in this state are written.
    state: Option<JobState>,
    stop: &'a Stop,
    buffer: Vec<ExportedJob>,
    /// The size of the values in `buffer`.
    buffered_bytes: usize,
    written: usize,
    /// The number of jobs that could not be read.
    skipped: usize,
    /// The number of written jobs that belong to a batch.
    members: usize,
    /// The number of jobs that were left out, because they wait for the end of a batch.
    follow_ups: usize,
}

impl<'a> Exporter<'a> {
    pub(crate) fn new(stop: &'a Stop) -> Self {
        warn_if_stdout_is_public();
        Self {
            state: None,
            stop,
            buffer: Vec::new(),
            buffered_bytes: 0,
            written: 0,
            skipped: 0,
            members: 0,
            follow_ups: 0,
        }
    }

    /// Writes all jobs of a queue, or those that are exported in this state.
    pub(crate) async fn export_queue(
        mut self,
        client: &Client,
        queue: &Namespace,
        state: Option<JobState>,
    ) -> Result<(), Failure> {
        self.state = state;
        let selection = selection_for(client, queue, state).await;
        let unread = self.write_selected(client, selection).await?;
        self.finish(unread).await
    }

    /// Writes the jobs of a selection. If there are none, names a job that nearly matches.
    pub(crate) async fn export_selected(
        mut self,
        client: &Client,
        selection: Selection,
    ) -> Result<(), Failure> {
        let unread = self.write_selected(client, selection.clone()).await?;

        let has_met_no_job = self.written + self.skipped + self.follow_ups == 0;
        if unread.is_none() && has_met_no_job {
            report_near_miss(client, &selection, self.stop).await;
        }
        self.finish(unread).await
    }

    /// Writes each page while the leader reads the next. Returns the failure for a queue that could be read only in part,
    /// and fails if stdout does.
    async fn write_selected(
        &mut self,
        client: &Client,
        selection: Selection,
    ) -> Result<Option<Failure>, Failure> {
        let mut scan = Scan::new(client, selection);
        let progress = if io::stdout().is_terminal() {
            Progress::hidden()
        } else {
            Progress::of_scan(&scan)
        };

        let mut page = Vec::new();
        while !scan.is_over() {
            let (next, written) = join(scan.export_next(), self.write_page(page)).await;
            written?;
            page = match next {
                Ok(page) => page,
                Err(error) => return Ok(Some(queue_failure(error.into()))),
            };
            progress.follow(&scan);
        }

        self.write_page(page).await?;
        Ok(None)
    }

    /// Writes the selected jobs of a queue from the files at `path`.
    pub(crate) async fn export_files(
        mut self,
        path: &Path,
        selection: Selection,
    ) -> Result<Exit, Failure> {
        // Reading the files blocks, so a thread does it and passes the jobs on one by one.
        let (sender, mut jobs) = mpsc::channel(1);
        let path = path.to_owned();
        let reading = spawn_blocking(move || {
            let files = Files::open(path)?;
            let mut has_match = false;
            let damage = files.read(&selection, |id, job| {
                has_match = true;
                match sender.blocking_send((id, job)) {
                    Ok(()) => ControlFlow::Continue(()),
                    // The export was stopped, or stdout has failed. That is reported instead.
                    Err(_) => ControlFlow::Break(()),
                }
            })?;

            if !has_match && damage.is_none() {
                files.report_near_miss(&selection)?;
            }
            Ok::<_, Failure>(damage)
        });

        while let Some((id, job)) = jobs.recv().await {
            match job {
                Ok(job) => self.write(job).await?,
                Err(error) => self.skip(id, &error.to_string()),
            }
        }

        let damage = reading.await.map_err(|error| Failure::new(Exit::Broken, error))??;
        self.finish(damage).await?;
        Ok(Exit::Done)
    }

    /// Writes the remaining lines, and a summary to stderr. Fails if jobs were skipped, or with `unread`, which says why a
    /// part of the queue could not be read.
    async fn finish(mut self, unread: Option<Failure>) -> Result<(), Failure> {
        self.flush().await?;

        if self.members > 0 {
            warn!(target: TARGET, "the export has {} from batches, but not the batches: `dchan backup` keeps those", count_jobs(self.members));
        }
        if self.follow_ups > 0 {
            warn!(target: TARGET, "the export leaves out {} waiting for the end of a batch: `dchan backup` keeps such follow-ups", count_jobs(self.follow_ups));
        }

        let note = if unread.is_none() && self.skipped == 0 {
            ""
        } else {
            ", but the export is incomplete"
        };
        stderr::print(&format!("{} exported{note}\n", count_jobs(self.written)));

        if let Some(failure) = unread {
            return Err(failure);
        }
        if self.skipped > 0 {
            let error = anyhow!("{} could not be read", count_jobs(self.skipped));
            return Err(Failure::new(Exit::Broken, error));
        }
        Ok(())
    }

    async fn write_page(&mut self, page: Vec<ExportedOrError>) -> Result<(), Failure> {
        for job in page {
            match job {
                Ok(job) if self.is_wanted(job.state) => self.write(job).await?,
                Ok(_) => {}
                Err((id, error)) => self.skip(id, &error.to_string()),
            }
        }
        self.flush().await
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

        self.buffered_bytes += job.message.value.len();
        self.buffer.push(job);
        self.written += 1;

        if self.buffered_bytes >= BUFFER_SIZE || self.buffer.len() >= BUFFER_JOBS {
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
        let jobs = std::mem::take(&mut self.buffer);
        self.buffered_bytes = 0;

        // Another thread makes the lines, so that this one can receive the next page.
        let lines = spawn_blocking(move || to_lines(jobs))
            .await
            .map_err(|error| Failure::new(Exit::Broken, error))?;
        let lines = lines.map_err(|error| Failure::new(Exit::Broken, error))?;
        write_to_stdout(lines, self.stop).await
    }
}

fn to_lines(jobs: Vec<ExportedJob>) -> anyhow::Result<String> {
    let mut lines = Vec::with_capacity(BUFFER_SIZE);
    for job in jobs {
        job_line::write(job, &mut lines)?;
    }
    Ok(escape_json(String::from_utf8(lines)?))
}

/// Returns a selection that has at least the jobs that are exported in this state.
async fn selection_for(client: &Client, queue: &Namespace, state: Option<JobState>) -> Selection {
    let all = Selection::new(queue.clone());
    let state = match state {
        Some(JobState::Delayed) => JobState::Delayed,
        Some(JobState::Failed) if !may_run_last_attempt(client, &all).await => JobState::Failed,
        // A new leader refuses to select waiting or running jobs while it seeks the workers of some.
        _ => return all,
    };
    all.and(Condition::State(state))
}

/// Returns `false` if no job is running its last attempt. An export shows such a job as failed, unlike a selection.
async fn may_run_last_attempt(client: &Client, all: &Selection) -> bool {
    let mut scan = Scan::new(client, all.clone().and(Condition::State(JobState::Running)));
    while !scan.is_over() {
        // The export itself meets an error that lasts, and reports it.
        let Ok(page) = scan.export_next().await else {
            return true;
        };
        if page.iter().flatten().any(|job| job.state == JobState::Failed) {
            return true;
        }
    }
    false
}

/// Prints the names of the queues in the files at `path`, one on each line.
pub(crate) async fn list_files(path: &Path, stop: &Stop) -> Result<Exit, Failure> {
    let path = path.to_owned();
    let opening = spawn_blocking(move || Files::open(path));
    let files = opening.await.map_err(|error| Failure::new(Exit::Broken, error))??;

    let mut lines = String::new();
    for name in files.names().await? {
        lines += &format!("{}\n", Escaped(name.as_str()));
    }
    write_to_stdout(lines, stop).await?;

    match files.damage_of_replica() {
        Some(damage) => Err(damage),
        None => Ok(Exit::Done),
    }
}
