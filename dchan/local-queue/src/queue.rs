use std::{fmt, marker::PhantomData, sync::Arc};

use dchan_core::{JobCounts, JobId, Namespace, Node, internal::Erased};
use dchan_jobs::{JobState, PushOutcome, QueueJob};
use serde::{Serialize, de::DeserializeOwned};
use tracing::warn;

use crate::{
    home::{Home, Pause, Unstored},
    keepers::Keepers,
    push::{Push, Refusal},
    queues::Queues,
    targets,
};

/// A local queue, which stores each job on one disk until a worker has finished it.
///
/// [`push`](Self::push) returns once the job is fsynced, even if no worker is running. From then
/// on, the job survives a crash of this process. The [workers](dchan_core::Node::worker) of the
/// channel with the same name get the jobs as they have free slots, with at-least-once delivery.
/// Plain receivers get no jobs.
///
/// This queue is not [replicated](dchan_jobs::ReplicatedQueue): each node with a data directory has its own queue of a given name. A
/// node without one pushes to a *keeper*, a node that stores queues for
/// others.
///
/// Cloning a `Queue` is cheap. Dropping it does not close the queue: the node keeps delivering the
/// jobs until it shuts down.
///
/// [`retry`](Self::retry), [`discard`](Self::discard), [`pause`](Self::pause), [`resume`](Self::resume) and
/// [`read`](Self::read) block their thread while the disk works. In async code, use
/// [`try_change`](crate::QueueAt::try_change) and [`try_read`](crate::QueueAt::try_read) of
/// `node.queues_at(node.id())`, or move a clone of the queue into `spawn_blocking`. No other method blocks.
///
/// ```no_run
/// # #[derive(serde::Serialize, serde::Deserialize)] struct Mail { to: String }
/// # async fn example(node: dchan::Node) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// let mails = node.local_queue::<Mail>("mails").await?;
/// mails.push(Mail { to: "ann@example.org".into() }).await?; // Ok: it is on disk
/// let reminder = Mail { to: "bob@example.org".into() };
/// mails.push(reminder).after(Duration::from_secs(3600)).unique("invoice 17").await?;
/// # Ok(()) }
/// ```
pub struct Queue<T> {
    backend: Backend,
    /// Keeps the node running.
    node: Node,
    queues: Arc<Queues>,
    message: PhantomData<fn(T)>,
}

/// Where the jobs of a queue are stored.
#[derive(Clone)]
pub(crate) enum Backend {
    /// On the disk of this node.
    Here(Arc<Home>),
    /// On the disks of keepers.
    Elsewhere(Arc<Keepers>),
}

impl Backend {
    /// Returns the name of the queue.
    pub(crate) fn name(&self) -> &Namespace {
        match self {
            Self::Here(home) => &home.name,
            Self::Elsewhere(keepers) => &keepers.name,
        }
    }

    pub(crate) fn push(&self, job: Unstored) -> Erased<'_, Result<PushOutcome, Refusal>> {
        match self {
            Self::Here(home) => Erased::new(home.push(job)),
            Self::Elsewhere(keepers) => Erased::new(keepers.push(job)),
        }
    }
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self {
            backend: self.backend.clone(),
            node: self.node.clone(),
            queues: self.queues.clone(),
            message: PhantomData,
        }
    }
}

impl<T> fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").field("name", self.name()).finish_non_exhaustive()
    }
}

impl<T> Queue<T> {
    pub(crate) fn new(backend: Backend, node: Node, queues: Arc<Queues>) -> Self {
        Self { backend, node, queues, message: PhantomData }
    }

    /// Returns the name of the queue, which is also the name of the channel whose workers get its
    /// jobs.
    pub fn name(&self) -> &Namespace {
        self.backend.name()
    }
}

impl<T: Serialize + Send + 'static> Queue<T> {
    /// Adds a job to the queue.
    ///
    /// Set options on the returned [`Push`], and await it. It resolves to the job's
    /// [id](dchan_core::Job::id) once the job is fsynced. Concurrent pushes share one fsync (group
    /// commit).
    ///
    /// # Errors
    ///
    /// See [`PushError`](dchan_jobs::PushError), which gives the job back.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the job may or may not have been added.
    #[doc(alias = "enqueue")]
    #[doc(alias = "publish")]
    pub fn push(&self, job: T) -> Push<T> {
        Push::new(self.backend.clone(), job)
    }
}

impl<T> Queue<T> {
    /// Returns the number of jobs in each state in this node's queue.
    ///
    /// This method and the other methods that inspect or change jobs only work on this node's disk.
    /// On a node without a data directory, they do nothing and log a warning. Use
    /// `Node::change_queue`,
    /// `Node::queues_at` or `dchan jobs` there.
    pub fn counts(&self) -> JobCounts {
        self.home("counts").map(|home| home.counts()).unwrap_or_default()
    }

    /// Lists up to `most` jobs of this node's queue that are in `state`, in push order.
    ///
    /// To get the next page, pass the last job of the previous page as `after`. Use
    /// [`read`](Self::read) to get the content of a job.
    ///
    /// ```no_run
    /// # fn example(mails: dchan::Queue<String>) {
    /// use dchan::JobState;
    ///
    /// for job in mails.jobs(JobState::Failed, None, 100) {
    ///     println!("{} has failed: {}", job.id, job.reason.as_deref().unwrap_or_default());
    ///     mails.retry(job.id);
    /// }
    /// # }
    /// ```
    pub fn jobs(&self, state: JobState, after: Option<&QueueJob>, most: usize) -> Vec<QueueJob> {
        self.home("jobs")
            .map(|home| home.jobs(state, after.map(|job| job.number), most))
            .unwrap_or_default()
    }

    /// Makes a failed or delayed job ready immediately, and resets its attempt count.
    ///
    /// Returns `false` if this node's queue has no failed or delayed job with this id, or if the job is
    /// moving.
    pub fn retry(&self, job: JobId) -> bool {
        self.home("retry").is_some_and(|home| home.retry(job))
    }

    /// Removes a job that is not running.
    ///
    /// Returns `false` if this node's queue has no job with this id, if a worker has the job, or if the
    /// job is moving.
    #[doc(alias = "cancel")]
    pub fn discard(&self, job: JobId) -> bool {
        self.home("discard").is_some_and(|home| home.discard(job))
    }

    /// Stops delivering the jobs of this node's queue to workers until [`resume`](Self::resume) is
    /// called.
    ///
    /// The pause survives a restart. Jobs can still be pushed to a paused queue.
    ///
    /// Blocks its thread until the pause is fsynced. `Node::change_queue` is async, and pauses the
    /// queue on all nodes.
    pub fn pause(&self) {
        self.home("pause").inspect(|home| home.set_paused(Some(Pause::Here)));
    }

    /// Resumes the delivery of jobs after a [`pause`](Self::pause), and blocks like that.
    pub fn resume(&self) {
        self.home("resume").inspect(|home| home.set_paused(None));
    }

    /// Returns whether this node's queue is [paused](Self::pause).
    pub fn is_paused(&self) -> bool {
        self.home("is_paused").is_some_and(|home| home.is_paused())
    }

    /// Returns the queue on this node's disk. If the node has no disk, logs a warning that names
    /// `method`.
    fn home(&self, method: &'static str) -> Option<&Arc<Home>> {
        match &self.backend {
            Backend::Here(home) => Some(home),
            Backend::Elsewhere(keepers) => {
                keepers.warn_of(method);
                None
            }
        }
    }
}

impl<T: DeserializeOwned> Queue<T> {
    /// Reads the content of an unfinished job from this node's queue.
    ///
    /// Returns `None` if there is no job with this id. Also returns `None`, and logs a warning, if
    /// the job cannot be read or cannot be decoded as `T`.
    pub fn read(&self, job: JobId) -> Option<T> {
        let home = self.home("read")?;
        let decode = |(_, message)| self.node.read_stored(&home.name, &message);
        let read = match home.read(job) {
            Ok(found) => found.map(decode).transpose().map_err(|misfit| misfit.to_string()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = &read
            && let Some(held) = home.log.pass("read")
        {
            warn!(target: targets::QUEUE, queue = %home.name, %job, error, suppressed = held.lines(), "cannot read a job");
        }
        read.ok()?
    }
}
