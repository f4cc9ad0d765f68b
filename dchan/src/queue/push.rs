//! Adding a job to a queue.

use std::{fmt, future::IntoFuture, pin::Pin, time::Duration};

use dchan_core::{Headers, HeadersError, JobId, StoredMessage, begin_pushing};
use serde::{Deserialize, Serialize};

use super::{JobState, Place, home::Unstored, store::StoreError};

/// Adds a job to a queue when it is awaited: see [`Queue::push`](super::Queue::push).
#[must_use = "a job is added when this is awaited"]
pub struct Push<T> {
    place: Place,
    job: T,
    /// `None`: a random one.
    id: Option<JobId>,
    headers: Headers,
    delay: Duration,
    unique: Option<Box<str>>,
}

/// Whether a push has added its job: see [`Push::with_outcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushOutcome {
    /// The job with this id is new in the queue.
    Added(JobId),
    /// Nothing was added, as the queue knows another job with the same [id](Push::id) or [key](Push::unique).
    Known {
        /// The id of that job.
        id: JobId,
        /// Its state. `None` if it has ended a moment ago, or if the node that keeps it is of release 0.3.
        state: Option<JobState>,
    },
}

impl PushOutcome {
    /// The id of the job that was added, or of the known one.
    pub fn id(self) -> JobId {
        match self {
            Self::Added(id) | Self::Known { id, .. } => id,
        }
    }
}

/// Why a job was not added to a queue. Contains the job.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum PushError<T> {
    /// The job cannot be encoded. One with a [`Sender`](dchan_core::Sender) in it cannot wait on a disk.
    #[error("the job cannot be encoded: {reason}")]
    Encode {
        /// The job.
        job: T,
        /// Why.
        reason: String,
    },
    /// A header is not valid.
    #[error(transparent)]
    Headers(HeadersError),
    /// The job is larger than `limits.message`.
    #[error(
        "the job has {size} bytes: expected at most {limit}. Store the content elsewhere, or raise `limits.message`"
    )]
    TooLarge {
        /// The job.
        job: T,
        /// Its size in bytes.
        size: u64,
        /// The limit.
        limit: u64,
    },
    /// The disk did not take the job. The text says why, and what to do.
    #[error("{reason}")]
    Disk {
        /// The job.
        job: T,
        /// Why.
        reason: String,
    },
    /// No node that [keeps queues](crate::Builder::keep_queues) has taken the job, or a copy of it, in time. The job may have
    /// been added nevertheless, unless this comes from [`Push::with_outcome`]: push it again [with the same id](Push::id).
    #[error("{reason}")]
    NoKeeper {
        /// The job.
        job: T,
        /// What was tried.
        reason: String,
    },
    /// The job may have been added or not, as the node that got it has not answered. Only [`Push::with_outcome`] tells this
    /// from [`NoKeeper`](Self::NoKeeper).
    #[error("{reason}")]
    Unconfirmed {
        /// The job.
        job: T,
        /// What was tried.
        reason: String,
    },
}

/// As [`PushError`], without the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the job has {size} bytes: expected at most {limit}")]
    TooLarge { size: u64, limit: u64 },
    #[error("{0}")]
    Disk(String),
    #[error("{0}")]
    NoKeeper(String),
    /// Nodes of release 0.3 do not know it.
    #[error("{0}")]
    Unconfirmed(String),
}

impl Refusal {
    /// The name of the variant, for spans.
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

impl<T> fmt::Debug for PushError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PushError({:?})", self.to_string())
    }
}

impl<T> fmt::Debug for Push<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Push").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<T> Push<T> {
    pub(super) fn new(place: Place, job: T) -> Self {
        Self {
            place,
            job,
            id: None,
            headers: Headers::default(),
            delay: Duration::ZERO,
            unique: None,
        }
    }

    /// Lets no worker have the job before `delay` is over. The time runs while this process does not; after a restart nobody
    /// waits for longer than `delay`, whatever the clock of the machine says.
    #[doc(alias = "delay")]
    #[doc(alias = "schedule")]
    pub fn after(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Adds the job only if no other one with this key is in the queue. Otherwise the result is the id of that one. A key is
    /// free again once its job is done or [discarded](super::Queue::discard): a job that has failed keeps it.
    #[doc(alias = "deduplicate")]
    pub fn unique(mut self, key: impl Into<String>) -> Self {
        self.unique = Some(key.into().into());
        self
    }

    /// Sets the id of the job, which is random otherwise: an idempotency key, as for a transactional outbox. No job is added
    /// while this queue has one with the id, nor within 10 s after another node has stored one for this node. Other queues
    /// have ids of their own. [`with_outcome`](Self::with_outcome) tells whether the job was added.
    pub fn id(mut self, id: JobId) -> Self {
        self.id = Some(id);
        self
    }

    /// Sets the headers of the job, which workers [see](dchan_core::Job::headers).
    pub fn headers(mut self, headers: Headers) -> Self {
        self.headers = headers;
        self
    }
}

impl<T: Serialize + Send + 'static> Push<T> {
    /// Adds the job as awaiting this does, and tells whether it was added or known.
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
    /// A keeper of release 0.3 reports a job as added if it knows its id.
    ///
    /// # Errors
    ///
    /// See [`PushError`]. After [`PushError::Unconfirmed`] the job may be in the queue.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the job may have been added or not.
    pub async fn with_outcome(self) -> Result<PushOutcome, PushError<T>> {
        let Self { place, job, id, mut headers, delay, unique } = self;
        let (is_random, id) = (id.is_none(), id.unwrap_or_else(|| JobId(fastrand::u128(..))));
        headers.check().map_err(PushError::Headers)?;
        let message = match StoredMessage::new(&job) {
            Ok(message) => message,
            Err(error) => return Err(PushError::Encode { job, reason: error.to_string() }),
        };
        let span = begin_pushing(place.name(), id, &mut headers);
        let unstored = Unstored { id, headers, message, delay, unique };
        let pushed = match place {
            Place::Here(home) => home.push(unstored).await,
            Place::Elsewhere(keepers) => keepers.push(unstored).await,
        };
        span.end(pushed.as_ref().err().map(Refusal::kind));
        // Only this push can have added a job with a random id, however late its repeat was.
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
