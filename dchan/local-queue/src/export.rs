//! Reads all jobs of a queue with their states, for a backup or for another cluster.

use dchan_core::{JobId, Namespace};
use dchan_jobs::{
    JobPage, JobState, QueueError, QueueJob, content, exported::ExportedJob, retry::Retries,
};
use futures::{StreamExt, stream};

use crate::{
    QueueAt,
    queues::Queues,
    service::{Answer, Request},
};

/// The maximum number of jobs in one page of a node's own queue.
const PAGE_LEN: usize = 250;
/// The number of jobs that are read at once.
const MAX_READS: usize = 8;

/// An export of one queue, in push order. It includes each job that is in the queue from its beginning to its end, and
/// none that is pushed later.
#[derive(Debug)]
pub struct Export<'a> {
    at: &'a QueueAt,
    queue: &'a Namespace,
    /// The number of the last job that was listed.
    after: Option<u64>,
    /// The number of the first job that was pushed after the export began.
    end: Option<u64>,
    /// The retry options in the last page.
    retries: Vec<(u64, Retries)>,
}

impl<'a> Export<'a> {
    /// Begins an export. `at` must stand for a node's own queues or for the replicated ones, not for both.
    pub fn new(at: &'a QueueAt, queue: &'a Namespace) -> Self {
        Self { at, queue, after: None, end: None, retries: Vec::new() }
    }

    /// Lists the next jobs. Returns an empty list at the end.
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn next_page(&mut self) -> Result<Vec<QueueJob>, QueueError> {
        let request = || Request::AllJobs { queue: self.queue.clone(), after: self.after };
        let Answer::AllJobs(JobPage { mut jobs, end, retries }) = self.at.ask_bulk(request).await?
        else {
            return Err(QueueError::Unsupported);
        };
        self.retries = retries;
        let end = *self.end.get_or_insert(end);
        jobs.retain(|job| job.number < end && Some(job.number) > self.after);
        self.after = jobs.last().map(|job| job.number).or(self.after);
        Ok(jobs)
    }

    /// Reads the jobs of the last page, in order. A job yields `None` if it has ended meanwhile.
    pub fn read(
        &self,
        page: Vec<QueueJob>,
    ) -> impl futures::Stream<Item = (JobId, Result<Option<ExportedJob>, QueueError>)> {
        let read = move |job: QueueJob| async move { (job.id, self.read_one(job).await) };
        stream::iter(page).map(read).buffered(MAX_READS)
    }

    async fn read_one(&self, job: QueueJob) -> Result<Option<ExportedJob>, QueueError> {
        let request = || Request::ReadWhole { queue: self.queue.clone(), job: job.id };
        let Answer::Whole(whole) = self.at.ask_bulk(request).await? else {
            return Err(QueueError::Unsupported);
        };
        let Some(whole) = whole else {
            return Ok(None);
        };
        let malformed = || QueueError::Unreadable("its headers are malformed".into());
        let (headers, message) = content::decode(&whole).ok_or_else(malformed)?;
        let retries = self.retries.iter().find(|(number, _)| *number == job.number);
        let retries = retries.map(|(_, retries)| retries.clone()).unwrap_or_default();
        Ok(Some(ExportedJob::new(job, retries, headers, message)))
    }
}

impl Queues {
    /// Answers [`Request::AllJobs`].
    pub(crate) fn all_jobs(&self, queue: &Namespace, after: Option<u64>) -> Result<Answer, String> {
        let Some(home) = self.find_intact(queue)? else {
            return Ok(Answer::AllJobs(JobPage::default()));
        };
        let jobs = home.store.list_all(&JobState::ALL, after, PAGE_LEN);
        let jobs = jobs.into_iter().map(QueueJob::from).collect();
        Ok(Answer::AllJobs(JobPage { jobs, end: home.store.next_number(), retries: Vec::new() }))
    }

    /// Answers [`Request::ReadWhole`].
    pub(crate) async fn read_whole(&self, queue: &Namespace, job: JobId) -> Result<Answer, String> {
        let read = self.read_job(queue, move |home| home.read(job)).await?;
        Ok(Answer::Whole(read.map(|(headers, message)| content::encode(&headers, &message))))
    }
}
