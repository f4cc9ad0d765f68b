//! The two ends of the requests with which an export reads the local queues of a node.

use dchan_core::{Headers, JobId, Namespace, StoredMessage};
use dchan_jobs::{
    JobState, QueueError, QueueJob,
    internal::{ExportSource, JobPage, content},
};
use futures::future::BoxFuture;

use crate::{
    QueueAt,
    queues::Queues,
    service::{Answer, Request},
};

/// The maximum number of jobs in one page of a node's own queue.
const PAGE_LEN: usize = 250;

/// Reads only the node's own queues, even if the handle includes those that the node leads.
#[doc(hidden)]
impl ExportSource for QueueAt {
    fn page<'a>(
        &'a self,
        queue: &'a Namespace,
        after: Option<u64>,
    ) -> BoxFuture<'a, Result<JobPage, QueueError>> {
        Box::pin(async move {
            match self.ask_bulk(|| Request::AllJobs { queue: queue.clone(), after }).await? {
                Answer::AllJobs(page) => Ok(page),
                _ => Err(QueueError::Unsupported),
            }
        })
    }

    fn content<'a>(
        &'a self,
        queue: &'a Namespace,
        job: JobId,
    ) -> BoxFuture<'a, Result<Option<(Headers, StoredMessage)>, QueueError>> {
        Box::pin(async move {
            match self.ask_bulk(|| Request::ReadWhole { queue: queue.clone(), job }).await? {
                Answer::Whole(Some(whole)) => match content::decode(&whole) {
                    Some(content) => Ok(Some(content)),
                    None => Err(QueueError::Unreadable("its headers are malformed".into())),
                },
                Answer::Whole(None) => Ok(None),
                _ => Err(QueueError::Unsupported),
            }
        })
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
