//! Reads all jobs of a queue with their states, to import them into another queue or cluster.

use dchan_core::{Headers, JobId, Namespace, StoredMessage};
use futures::{Stream, StreamExt, future::BoxFuture, stream};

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
    source: &'a dyn ExportSource,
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
    pub fn new(source: &'a dyn ExportSource, queue: &'a Namespace) -> Self {
        Self { source, queue, after: None, end: None, retries: Vec::new() }
    }

    /// Lists the next jobs. Returns an empty list at the end.
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn next_page(&mut self) -> Result<Vec<QueueJob>, QueueError> {
        let JobPage { mut jobs, end, retries } = self.source.page(self.queue, self.after).await?;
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
        let Some((headers, message)) = self.source.content(self.queue, job.id).await? else {
            return Ok(None);
        };

        let retries = match self.retries.iter().find(|(number, _)| *number == job.number) {
            Some((_, retries)) => retries.clone(),
            None => Retries::default(),
        };
        Ok(Some(ExportedJob::new(job, retries, headers, message)))
    }
}

/// The queues that an [`Export`] reads: the replicated ones, or the local ones of one node.
pub trait ExportSource: Sync {
    /// Lists the next jobs in any state whose numbers follow `after`.
    fn page<'a>(
        &'a self,
        queue: &'a Namespace,
        after: Option<u64>,
    ) -> BoxFuture<'a, Result<JobPage, QueueError>>;

    /// Reads the content of a job. Returns `None` if the queue has no such job.
    fn content<'a>(
        &'a self,
        queue: &'a Namespace,
        job: JobId,
    ) -> BoxFuture<'a, Result<Option<(Headers, StoredMessage)>, QueueError>>;
}

impl ExportSource for Client {
    fn page<'a>(
        &'a self,
        queue: &'a Namespace,
        after: Option<u64>,
    ) -> BoxFuture<'a, Result<JobPage, QueueError>> {
        Box::pin(async move { Ok(self.all_jobs(queue, after).await?) })
    }

    fn content<'a>(
        &'a self,
        queue: &'a Namespace,
        job: JobId,
    ) -> BoxFuture<'a, Result<Option<(Headers, StoredMessage)>, QueueError>> {
        Box::pin(async move { Ok(self.read(queue, job).await?) })
    }
}
