//! Adding a job to a queue.

use std::{fmt, future::IntoFuture, pin::Pin, time::Duration};

use dchan_core::{
    Headers, JobId, StoredMessage,
    internal::{begin_pushing, environment},
};
use dchan_jobs::{PushError, PushOutcome};
use serde::{Deserialize, Serialize};

use crate::{home::Unstored, queue::Backend, store::StoreError};

/// A builder for one push, returned by [`Queue::push`](super::Queue::push). Await it to add the
/// job.
#[must_use = "a job is added when this is awaited"]
pub struct Push<T> {
    backend: Backend,
    job: T,
    /// `None` selects a random id.
    id: Option<JobId>,
    headers: Headers,
    delay: Duration,
    unique: Option<Box<str>>,
}

/// The serializable counterpart of [`PushError`], without the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "`PushError` explains the variants")]
pub enum Refusal {
    #[error("the job has {size} bytes: expected at most {limit}")]
    TooLarge { size: u64, limit: u64 },
    #[error("{0}")]
    Disk(String),
    #[error("{0}")]
    NoKeeper(String),
    /// Release 0.3 does not know this variant.
    #[error("{0}")]
    Unconfirmed(String),
}

impl Refusal {
    /// Returns the error kind that is recorded in spans.
    fn kind(&self) -> &'static str {
        match self {
            Self::TooLarge { .. } => "TooLarge",
            Self::Disk(_) => "Disk",
            Self::NoKeeper(_) | Self::Unconfirmed(_) => "NoKeeper",
        }
    }
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Self {
        let source = std::error::Error::source(&error);
        Self::Disk(source.map_or_else(|| error.to_string(), |source| format!("{error}: {source}")))
    }
}

impl<T> fmt::Debug for Push<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Push").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<T> Push<T> {
    pub(crate) fn new(backend: Backend, job: T) -> Self {
        Self {
            backend,
            job,
            id: None,
            headers: Headers::default(),
            delay: Duration::ZERO,
            unique: None,
        }
    }

    /// Delays the job: no worker gets it before `delay` has passed.
    ///
    /// The delay keeps running while the process is down. After a restart, the remaining time is at
    /// most `delay`, even if the wall clock has jumped.
    #[doc(alias = "delay")]
    #[doc(alias = "schedule")]
    pub fn after(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Deduplicates the job: it is only added if no other job in the queue has this key. Otherwise
    /// the push returns the id of the existing job.
    ///
    /// A key is free again once its job is done or [discarded](super::Queue::discard). A failed job
    /// keeps its key. Keys apply per node, so duplicates are possible when keepers join or leave.
    #[doc(alias = "deduplicate")]
    pub fn unique(mut self, key: impl Into<String>) -> Self {
        self.unique = Some(key.into().into());
        self
    }

    /// Sets the id of the job, which serves as an idempotency key, for example in a transactional
    /// outbox. The default is a random id.
    ///
    /// The push adds nothing while this queue has a job with the same id. A keeper also
    /// deduplicates the id for 10 s after it has stored the job for a node without a disk, even if
    /// the job is done by then. Each queue has its own ids. Use
    /// [`with_outcome`](Self::with_outcome) to find out whether the job was added.
    pub fn id(mut self, id: JobId) -> Self {
        self.id = Some(id);
        self
    }

    /// Sets the headers of the job. Workers read them with
    /// [`Job::headers`](dchan_core::Job::headers).
    pub fn headers(mut self, headers: Headers) -> Self {
        self.headers = headers;
        self
    }
}

impl<T: Serialize + Send + 'static> Push<T> {
    /// Adds the job, like awaiting the `Push` directly, and reports whether it was added or
    /// deduplicated.
    ///
    /// ```no_run
    /// # async fn example(reports: dchan::Queue<String>) -> Result<(), dchan::PushError<String>> {
    /// use dchan::{JobState, PushOutcome};
    ///
    /// let outcome = reports.push("sales".into()).unique("nightly").with_outcome().await?;
    /// if let PushOutcome::Known { id, state: Some(JobState::Failed) } = outcome {
    ///     println!("the last report, {id}, has failed and still has the key");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// A keeper that runs release 0.3 reports a job as added even if it already knew the id.
    ///
    /// # Errors
    ///
    /// See [`PushError`]. After [`PushError::Unconfirmed`], the job may be in the queue.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the job may or may not have been added.
    pub async fn with_outcome(self) -> Result<PushOutcome, PushError<T>> {
        let Self { backend, job, id, mut headers, delay, unique } = self;
        let (is_random, id) = (id.is_none(), id.unwrap_or_else(|| JobId(environment::unique_id())));
        headers.check().map_err(PushError::Headers)?;
        let message = match StoredMessage::new(&job) {
            Ok(message) => message,
            Err(error) => return Err(PushError::Encode { job, reason: error.to_string() }),
        };
        let span = begin_pushing(backend.name(), id, &mut headers);
        let unstored = Unstored { id, headers, message, delay, unique };
        let pushed = backend.push(unstored).await;
        span.end(pushed.as_ref().err().map(Refusal::kind));
        // A job with this random id can only come from this push, even if a late retry finds it as
        // known.
        let own = |outcome: PushOutcome| match is_random && outcome.id() == id {
            true => PushOutcome::Added(id),
            false => outcome,
        };
        pushed.map(own).map_err(|refusal| match refusal {
            Refusal::TooLarge { size, limit } => PushError::TooLarge { job, size, limit },
            Refusal::Disk(reason) => PushError::Disk { job, reason },
            Refusal::NoKeeper(reason) => PushError::NoKeeper { job, reason },
            Refusal::Unconfirmed(reason) => PushError::Unconfirmed { job, reason },
        })
    }
}

impl<T: Serialize + Send + 'static> IntoFuture for Push<T> {
    type Output = Result<JobId, PushError<T>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.with_outcome().await.map(PushOutcome::id).map_err(|error| match error {
                PushError::Unconfirmed { job, reason } => PushError::NoKeeper { job, reason },
                error => error,
            })
        })
    }
}
