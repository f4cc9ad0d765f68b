//! `dchan jobs --export`: writes the jobs of a queue to stdout.

use std::pin::pin;

use dchan::{
    JobState, Namespace, QueueAt, QueueError,
    internal::{Export, ExportedJob},
};
use futures::StreamExt;
use tracing::error;

use crate::{
    escape::Escaped, exit::Failure, job_line, log::TARGET, output::write_to_stdout, stop::Stop,
};

/// Lines are collected until they have this many bytes.
const BUFFER_SIZE: usize = 1 << 20;

/// Writes jobs as JSON lines, and counts them.
pub(crate) struct Exporter<'a> {
    /// Only jobs in this state are written.
    state: Option<JobState>,
    stop: &'a Stop,
    buffer: String,
    pub(crate) written: usize,
    /// The number of jobs that their nodes could not read.
    pub(crate) unreadable: usize,
}

impl<'a> Exporter<'a> {
    pub(crate) fn new(state: Option<JobState>, stop: &'a Stop) -> Self {
        Self { state, stop, buffer: String::new(), written: 0, unreadable: 0 }
    }

    /// Writes the jobs of one queue. The inner error is that of the queue, and the outer one that of stdout.
    pub(crate) async fn export(
        &mut self,
        at: &QueueAt,
        queue: &Namespace,
    ) -> Result<Result<(), QueueError>, Failure> {
        let mut export = Export::new(at, queue);
        loop {
            let mut page = match export.next_page().await {
                Ok(page) if !page.is_empty() => page,
                end => return Ok(end.map(drop)),
            };
            page.retain(|job| self.state.is_none_or(|state| job.state == state));
            let mut jobs = pin!(export.read(page));
            while let Some((id, job)) = jobs.next().await {
                match job {
                    Ok(Some(job)) => self.write(job).await?,
                    Ok(None) => {}
                    // One damaged job must not keep all later ones from their backup.
                    Err(QueueError::Refused(why) | QueueError::Unreadable(why)) => {
                        error!(target: TARGET, "job {id} is not exported: {}", Escaped(&why));
                        self.unreadable += 1;
                    }
                    Err(error) => return Ok(Err(error)),
                }
            }
        }
    }

    pub(crate) async fn write(&mut self, job: ExportedJob) -> Result<(), Failure> {
        self.buffer += &job_line::write(job);
        self.buffer.push('\n');
        self.written += 1;
        if self.buffer.len() >= BUFFER_SIZE { self.flush().await } else { Ok(()) }
    }

    /// Writes the lines that are still in the buffer.
    pub(crate) async fn flush(&mut self) -> Result<(), Failure> {
        write_to_stdout(std::mem::take(&mut self.buffer), self.stop).await
    }
}
