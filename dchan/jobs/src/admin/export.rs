//! Reads all jobs of a queue with their states, to import them into another queue or cluster.

use dchan_core::{JobId, Namespace};
use futures::{Stream, StreamExt, stream};

use crate::{
    QueueError, QueueJob,
    client::Client,
    info::{JobPage, exported::ExportedJob},
    options::retry::Retries,
};

/// The number of jobs that are read at once.
const MAX_READS: usize = 8;

/// An export of one queue, in push order. It includes each job that is in the queue from its beginning to its end, and
/// none that is pushed later.
pub struct Export<'a> {
    client: &'a Client,
    queue: &'a Namespace,
    /// The number of the last job that was listed.
    after: Option<u64>,
    /// The number of the first job that was pushed after the export began.
    end: Option<u64>,
    /// The retry options of the jobs in the last page, by their numbers.
    retries: Vec<(u64, Retries)>,
}

impl<'a> Export<'a> {
    /// Begins an export.
    pub fn new(client: &'a Client, queue: &'a Namespace) -> Self {
        Self { client, queue, after: None, end: None, retries: Vec::new() }
    }

    /// Lists the next jobs. Returns an empty list at the end.
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn next_page(&mut self) -> Result<Vec<QueueJob>, QueueError> {
        let JobPage { mut jobs, end, retries } =
            self.client.all_jobs(self.queue, self.after).await?;
        self.retries = retries;

        // The first page fixes the end, so that an export finishes while jobs are being pushed.
        let end = *self.end.get_or_insert(end);
        jobs.retain(|job| job.number < end && Some(job.number) > self.after);
        self.after = jobs.last().map(|job| job.number).or(self.after);
        Ok(jobs)
    }

    /// Reads the jobs of the last page, in order. A job yields `None` if it has ended meanwhile.
    pub fn read(
        &self,
        page: Vec<QueueJob>,
    ) -> impl Stream<Item = (JobId, Result<Option<ExportedJob>, QueueError>)> {
        stream::iter(page)
            .map(move |job| async move { (job.id, self.read_one(job).await) })
            .buffered(MAX_READS)
    }

    async fn read_one(&self, job: QueueJob) -> Result<Option<ExportedJob>, QueueError> {
        let Some((headers, message)) = self.client.read(self.queue, job.id).await? else {
            return Ok(None);
        };

        let retries = match self.retries.iter().find(|(number, _)| *number == job.number) {
            Some((_, retries)) => retries.clone(),
            None => Retries::default(),
        };
        Ok(Some(ExportedJob::new(job, retries, headers, message)))
    }
}
