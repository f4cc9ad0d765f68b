//! Reads the contents of listed jobs as text, with one request for many of them (rule `queue-lists`).

use std::collections::VecDeque;

use dchan_core::{JobId, Namespace};
use dchan_report::internal::Text;

use super::{Client, ClientError, decode_content};
use crate::{
    entry::JobNumber,
    info::listed::{Extent, JobView},
    protocol::{Answer, Content, MAX_CONTENTS, Query},
};

/// The contents of some jobs, in their order. It holds one answer of the leader or one large job at a time.
pub struct JobTexts<'a> {
    client: &'a Client,
    queue: &'a Namespace,
    extent: Extent,
    /// The contents that have arrived, and are not taken yet.
    read: VecDeque<Content>,
    /// The jobs that follow those.
    unread: VecDeque<(JobNumber, JobId)>,
}

impl<'a> JobTexts<'a> {
    /// Prepares to read these jobs of a queue.
    pub fn new(client: &'a Client, queue: &'a Namespace, jobs: &[JobView], extent: Extent) -> Self {
        let unread = jobs.iter().map(|view| (view.job.number, view.job.id)).collect();
        Self { client, queue, extent, read: VecDeque::new(), unread }
    }

    /// Returns the content of the next job: a text as it is, and any other value as JSON. Returns `None` if that job is
    /// over, or cannot be shown as text.
    ///
    /// Each call stands for one job, even if it fails. Do not call it again after its future was dropped.
    pub async fn read_next(&mut self) -> Result<Option<String>, ClientError> {
        let content = match self.read.pop_front() {
            Some(content) => content,
            None => self.read_ahead().await?,
        };

        match content {
            Content::Missing => Ok(None),
            Content::Excerpt(text) => Ok(Some(text)),
            Content::Whole(stored) => {
                let (_headers, message) = decode_content(&stored)?;
                let text = message.read::<Text>().ok();
                Ok(text.map(|text| String::from_utf8_lossy(&text).into_owned()))
            }
        }
    }

    /// Returns the content of the first unread job, and keeps the others that come with it.
    async fn read_ahead(&mut self) -> Result<Content, ClientError> {
        let jobs: Vec<_> = self.unread.iter().take(MAX_CONTENTS).map(|(job, _)| *job).collect();
        let asked = jobs.len();
        let Some((number, id)) = self.unread.pop_front() else {
            return Ok(Content::Missing);
        };

        let query = Query::Contents { queue: self.queue.clone(), jobs, extent: self.extent };
        self.read = match self.client.query(query).await? {
            Answer::Contents(contents) if contents.len() <= asked => contents.into(),
            _ => return Err(ClientError::unexpected()),
        };

        // An answer is empty if its first job has parts.
        let Some(first) = self.read.pop_front() else {
            return self.read_large(number, id).await;
        };
        self.unread.drain(..self.read.len());
        Ok(first)
    }

    async fn read_large(&self, number: JobNumber, id: JobId) -> Result<Content, ClientError> {
        let content = match self.extent {
            Extent::Excerpt => self.client.excerpt(self.queue, id).await?.map(Content::Excerpt),
            Extent::Whole => match self.client.read_content(self.queue, id).await? {
                // A later job may have the id by now.
                Some((found, stored)) if found == number => Some(Content::Whole(stored)),
                _ => None,
            },
        };
        Ok(content.unwrap_or(Content::Missing))
    }
}
