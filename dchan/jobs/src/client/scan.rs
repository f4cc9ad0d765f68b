//! Goes through the jobs of a selection page by page, to count, list, export or change them (rule `select-changes`).
//!
//! The leader keeps nothing between two pages. So a scan goes on after a failover, and ends when its client does.

use std::sync::Arc;

use bytes::Bytes;
use dchan_core::{
    JobId,
    internal::{Erased, environment},
};

use super::{Client, ClientError, decode_content, window::new_session};
use crate::{
    entry::{BundleId, Outcome},
    info::{
        exported::ExportedJob,
        listed::JobView,
        selection::{
            Bookmark, Change, Condition, Details, Match, PageChange, PageRequest, Purpose,
            Selection, Start, WaitingFollowUp,
        },
        text_search::TextSearch,
    },
    protocol::{Action, Answer, Command, Query, Request},
};

/// How many follow-ups a scan notes.
pub const MAX_FOLLOW_UPS: usize = 100;

/// A job of an export, or why it cannot be read.
pub type ExportedOrError = Result<ExportedJob, (JobId, ClientError)>;

/// One pass over a selection, in push order. It leaves out the jobs that are pushed after its first page.
///
/// Call one of the methods that take the next page until the scan [is over](Self::is_over). Each takes a moment, and may
/// find nothing. A scan must not be used after an error, or after such a future was dropped.
pub struct Scan<'a> {
    client: &'a Client,
    selection: Selection,
    search: Arc<TextSearch>,
    /// `None` before the first page.
    start: Option<Start>,
    /// The number of the next job to look at.
    next: u64,
    /// It continues another scan, which may have changed jobs.
    is_resumed: bool,
    /// The number of matches at which the scan ends.
    most: usize,
    /// The last bundle of the scan's own session, in which its changes hold up no other command of the node.
    bundle: BundleId,
    progress: ScanProgress,
}

/// How far a [`Scan`] has come.
#[derive(Clone, Debug, Default)]
pub struct ScanProgress {
    /// The number of jobs that were looked at.
    pub scanned: usize,
    /// About how many that will be in the end, at most.
    pub total: usize,
    pub matched: usize,
    /// The number of jobs whose change the leader has confirmed.
    pub changed: usize,
    /// The first [`MAX_FOLLOW_UPS`] that were waiting for any of the matches.
    pub follow_ups: Vec<WaitingFollowUp>,
}

impl<'a> Scan<'a> {
    pub fn new(client: &'a Client, selection: Selection) -> Self {
        Self {
            client,
            search: Arc::new(TextSearch::new(&selection)),
            selection,
            start: None,
            next: 0,
            is_resumed: false,
            most: usize::MAX,
            bundle: new_session(),
            progress: ScanProgress::default(),
        }
    }

    /// Goes on where an earlier scan has stopped.
    pub fn resume_at(self, bookmark: Bookmark) -> Self {
        Self {
            start: Some(bookmark.start),
            next: bookmark.next,
            is_resumed: bookmark.next > 0,
            ..self
        }
    }

    /// Begins behind the job with this number.
    pub fn after(self, job: u64) -> Self {
        Self { next: job.saturating_add(1), ..self }
    }

    /// Ends after so many matches.
    pub fn at_most(self, most: usize) -> Self {
        Self { most, ..self }
    }

    pub fn is_over(&self) -> bool {
        self.progress.matched >= self.most || self.has_seen_all()
    }

    /// Returns whether no job is left to look at.
    pub fn has_seen_all(&self) -> bool {
        self.bookmark().is_some_and(|bookmark| bookmark.is_at_end())
    }

    /// Returns `None` before the first page.
    pub fn bookmark(&self) -> Option<Bookmark> {
        Some(Bookmark { start: self.start?, next: self.next })
    }

    pub fn progress(&self) -> &ScanProgress {
        &self.progress
    }

    /// Adds the next matches to the [progress](Self::progress).
    pub async fn count_next(&mut self) -> Result<(), ClientError> {
        self.next_page(Purpose::Count, usize::MAX).await.map(drop)
    }

    /// Returns the next matches. The excerpt of each shows where it has the text that is searched for.
    pub async fn list_next(&mut self) -> Result<Vec<JobView>, ClientError> {
        let matches = self.next_page(Purpose::List, usize::MAX).await?;
        Ok(matches.into_iter().filter_map(|job| Some(job.details?.view)).collect())
    }

    /// Returns the next matches with their contents. At most one of them is large.
    pub async fn export_next(&mut self) -> Result<Vec<ExportedOrError>, ClientError> {
        let mut jobs = Vec::new();
        for mut job in self.next_page(Purpose::Export, usize::MAX).await? {
            let details = job.details.take().ok_or_else(ClientError::unexpected)?;
            let Details { view, retries, background, content } = *details;
            let read = match content {
                Some(content) => Ok(Some(content)),
                None => self.read(&job).await,
            };
            let decoded = match read {
                Ok(Some(content)) => decode_content(&content),
                // The job has ended since it was listed.
                Ok(None) => continue,
                Err(error @ ClientError::TooLarge { .. }) => Err(error),
                Err(error) => return Err(error),
            };

            jobs.push(match decoded {
                Ok((headers, message)) => {
                    Ok(ExportedJob::new(view.job, retries, background, headers, message))
                }
                Err(error) => Err((job.id, error)),
            });
        }
        Ok(jobs)
    }

    /// Fails with [`ClientError::MixedDelays`] if the selection has retrying and scheduled jobs, and does not say which of
    /// them are to [run now](Change::RunNow). After an outage, an operator means the retries, and not next month's jobs.
    ///
    /// Call it before the first page. It begins the scan, so that no job which is delayed later can make it a mix.
    pub async fn check_run_now(&mut self) -> Result<(), ClientError> {
        if self.selection.names_kind_of_delay() {
            return Ok(());
        }

        if self.has_any(Condition::Retrying).await? && self.has_any(Condition::Scheduled).await? {
            return Err(ClientError::MixedDelays);
        }
        Ok(())
    }

    /// Returns whether any match fulfils a further condition. The scan begins, but stays where it is.
    async fn has_any(&mut self, condition: Condition) -> Result<bool, ClientError> {
        let mut probe = Self::new(self.client, self.selection.clone().and(condition)).at_most(1);
        probe.start = self.start;
        while !probe.is_over() {
            probe.count_next().await?;
        }

        self.start = probe.start;
        Ok(probe.progress.matched > 0)
    }

    /// Changes the next matches that [allow](Condition::Allows) it. Only after `Unconfirmed` may more jobs have changed than
    /// the [progress](Self::progress) says.
    pub async fn change_next(&mut self, change: Change) -> Result<(), ClientError> {
        let allows = Condition::Allows(change);
        if !self.selection.conditions.contains(&allows) {
            self.selection.conditions.push(allows);
        }

        if change == Change::RunNow && self.next == 0 {
            self.check_run_now().await?;
        }

        let session = &self.client.session;
        let matches = self.next_page(Purpose::Count, session.bundle_len()).await?;

        // An empty page is sent only to tell the leader that the change is complete.
        let is_last = self.is_over();
        let completes_change = is_last && (self.progress.changed > 0 || self.is_resumed);
        if matches.is_empty() && !completes_change {
            return Ok(());
        }

        let page = PageChange {
            selection: self.selection.clone(),
            start: self.start.ok_or_else(ClientError::unexpected)?,
            change,
            jobs: matches.iter().map(|job| job.number).collect(),
            is_last,
        };
        let command =
            Command::new(self.selection.queue.clone(), Action::ChangeSelected(Box::new(page)));

        match session.send_apart(&mut self.bundle, vec![command]).await?.pop().transpose()? {
            Some(Outcome::Changed { jobs, .. }) => self.progress.changed += jobs as usize,
            _ => return Err(ClientError::unexpected()),
        }
        Ok(())
    }

    /// Changes all remaining matches, and returns their number. An error says how many were changed before it.
    pub fn change_all(&mut self, change: Change) -> Erased<'_, Result<usize, ClientError>> {
        Erased::new(async move {
            while !self.is_over() {
                let changed = self.change_next(change).await;
                changed.map_err(|error| error.after_changing(self.progress.changed))?;
            }
            Ok(self.progress.changed)
        })
    }

    fn request(&self, purpose: Purpose, most: usize) -> Request {
        let selection = self.selection.clone();
        let page = PageRequest { selection, start: self.start, first: self.next, most, purpose };
        Request::Query(Query::Select(Box::new(page)))
    }

    async fn next_page(
        &mut self,
        purpose: Purpose,
        most: usize,
    ) -> Result<Vec<Match>, ClientError> {
        self.selection.check().map_err(ClientError::Refused)?;

        // A cluster that has never had a queue has no leader to ask.
        if !self.client.is_in_use().await? {
            return Err(ClientError::Refused(self.selection.no_queue()));
        }

        let most = most.min(self.most.saturating_sub(self.progress.matched));
        let Answer::Selected(page) = self.client.ask(self.request(purpose, most)).await? else {
            return Err(ClientError::unexpected());
        };

        let mut matches = Vec::with_capacity(page.matches.len());
        for mut job in page.matches {
            if job.is_unread && !self.examine(&mut job, purpose).await? {
                continue;
            }
            if let Some(follow_up) = job.follow_up.take() {
                self.progress.note(*follow_up);
            }
            matches.push(job);
        }

        self.start = Some(page.bookmark.start);
        self.next = page.bookmark.next;
        self.progress.matched += matches.len();
        self.progress.scanned = self.progress.scanned.saturating_add(page.scanned);
        if self.progress.total == 0 {
            self.progress.total = page.total;
        }
        Ok(matches)
    }

    /// Searches a job that is too large for the leader's memory, and gives it its excerpt. Returns whether it matches.
    async fn examine(&self, job: &mut Match, purpose: Purpose) -> Result<bool, ClientError> {
        let mut details = job.details.take().ok_or_else(ClientError::unexpected)?;

        if !self.search.is_empty() {
            // The semaphore is never closed.
            let _turn = self.client.large_searches.acquire().await;
            let content = match self.read(job).await {
                Ok(Some(content)) => content,
                Ok(None) => return Ok(false),
                Err(error @ ClientError::TooLarge { .. }) => {
                    let reason =
                        format!("the job {} exceeds this node's `limits.message`: {error}", job.id);
                    return Err(ClientError::Refused(reason));
                }
                Err(error) => return Err(error),
            };
            if purpose == Purpose::Export {
                details.content = Some(content.clone());
            }

            let search = self.search.clone();
            let key = details.view.job.unique.clone();
            let searching =
                environment::spawn_reading(move || search.find_in_stored(&content, key.as_deref()));
            details.view.excerpt =
                searching.await.map_err(|error| ClientError::NoQuorum(error.to_string()))?;
            if details.view.excerpt.is_none() {
                return Ok(false);
            }
        } else if purpose == Purpose::List {
            details.view.excerpt = self.client.excerpt(&self.selection.queue, job.id).await?;
        }

        job.details = Some(details);
        Ok(true)
    }

    /// Reads the content of a job, unless that is over. A later job may have its id by then.
    async fn read(&self, job: &Match) -> Result<Option<Bytes>, ClientError> {
        match self.client.read_content(&self.selection.queue, job.id).await? {
            Some((number, content)) if number == job.number => Ok(Some(content)),
            _ => Ok(None),
        }
    }
}

impl ScanProgress {
    fn note(&mut self, follow_up: WaitingFollowUp) {
        if self.follow_ups.len() < MAX_FOLLOW_UPS && !self.follow_ups.contains(&follow_up) {
            self.follow_ups.push(follow_up);
        }
    }
}
