//! Work that waits on disk until a worker has done it.
//!
//! A [`Queue`] is what its users see. Its [`home`] has the [`store`] with the jobs and gives them to workers. A node without a
//! disk pushes to the queue of a [`keeper`], which the [`service`] of each node does for it.

mod answer;
mod at;
mod claims;
mod copies;
mod excerpt;
mod faults;
mod feeder;
mod history;
mod home;
mod info;
mod keeper;
mod kept_copies;
mod open;
mod push;
mod queues;
mod recent;
mod reconcile;
#[cfg(test)]
mod recorded_tests;
mod seen;
mod service;
mod setbacks;
mod store;
mod takeover;
#[cfg(test)]
mod tests;

use std::{fmt, marker::PhantomData, sync::Arc};

use dchan_core::{JobCounts, JobId, Namespace, Node};
use serde::{Serialize, de::DeserializeOwned};
use tracing::warn;

pub use self::{
    at::{QueueAt, QueueError},
    info::{JobState, QueueJob},
    open::{OpenQueue, OpenQueueError},
    push::{Push, PushError, PushOutcome},
    service::{QueueChange, QueueStatus},
    store::salvage,
};
pub(crate) use self::{
    at::{change_everywhere, nodes_with_queues},
    keeper::{FOR_ALL, OWN, QUEUES_TAG},
    queues::Queues,
};
use self::{
    home::{Home, Pause},
    keeper::Keepers,
};

/// A queue of jobs, which wait on disk until a worker has done them.
///
/// [`push`](Self::push) returns once the job is on disk, whether there is a worker or not. From then on it survives the end
/// of this process. The [workers](dchan_core::Node::worker) of the channel with the same name get the jobs, at least once
/// each, as they have room; plain receivers get none. Cloning is cheap, and dropping a queue changes nothing: its node goes
/// on with the jobs until it is shut down.
///
/// ```no_run
/// # #[derive(serde::Serialize, serde::Deserialize)] struct Mail { to: String }
/// # async fn example(node: dchan::Node) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// let mails = node.queue::<Mail>("mails").await?;
/// mails.push(Mail { to: "ann@example.org".into() }).await?; // Ok: it is on disk
/// let reminder = Mail { to: "bob@example.org".into() };
/// mails.push(reminder).after(Duration::from_secs(3600)).unique("invoice 17").await?;
/// # Ok(()) }
/// ```
pub struct Queue<T> {
    place: Place,
    /// Keeps the node running.
    node: Node,
    queues: Arc<Queues>,
    message: PhantomData<fn(T)>,
}

/// Where the jobs of a queue are.
#[derive(Clone)]
enum Place {
    /// On the disk of this node.
    Here(Arc<Home>),
    /// On those of other nodes.
    Elsewhere(Arc<Keepers>),
}

impl Place {
    /// The name of the queue.
    fn name(&self) -> &Namespace {
        match self {
            Self::Here(home) => &home.name,
            Self::Elsewhere(keepers) => &keepers.name,
        }
    }
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self {
            place: self.place.clone(),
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
    fn new(place: Place, node: Node, queues: Arc<Queues>) -> Self {
        Self { place, node, queues, message: PhantomData }
    }

    /// The name of the queue, and of the channel whose workers get its jobs.
    pub fn name(&self) -> &Namespace {
        self.place.name()
    }
}

impl<T: Serialize + Send + 'static> Queue<T> {
    /// Adds a job when the result is awaited. That returns its [id](dchan_core::Job::id) once the job is on disk.
    ///
    /// # Errors
    ///
    /// See [`PushError`], which contains the job.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the job may have been added or not.
    #[doc(alias = "enqueue")]
    #[doc(alias = "publish")]
    pub fn push(&self, job: T) -> Push<T> {
        Push::new(self.place.clone(), job)
    }
}

impl<T> Queue<T> {
    /// How many jobs of this node's queue are in which state.
    ///
    /// This method and those below concern the jobs on the disk of this node. On a node without a disk they find nothing,
    /// change nothing, and log a warning: use [`Node::change_queue`](crate::Node::change_queue),
    /// [`Node::queues_at`](crate::Node::queues_at) or `dchan jobs` there.
    pub fn counts(&self) -> JobCounts {
        self.home("counts").map(|home| home.counts()).unwrap_or_default()
    }

    /// The jobs of this node's queue in that state, in the order in which they were pushed: up to `most`, from the first one
    /// after `after` on. [`read`](Self::read) returns their content.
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

    /// Gives a failed or delayed job its next attempt as soon as a worker has room, with all attempts that it had at first.
    /// Returns `false` if there is no such job.
    pub fn retry(&self, job: JobId) -> bool {
        self.home("retry").is_some_and(|home| home.retry(job))
    }

    /// Removes a job that no worker has. Returns `false` if there is none with this id, or if a worker has it.
    #[doc(alias = "cancel")]
    pub fn discard(&self, job: JobId) -> bool {
        self.home("discard").is_some_and(|home| home.discard(job))
    }

    /// Gives workers no more jobs of this node's queue until [`resume`](Self::resume) is called, also after a restart. Jobs
    /// can be pushed meanwhile.
    pub fn pause(&self) {
        self.home("pause").inspect(|home| home.set_paused(Some(Pause::Here)));
    }

    /// Ends a [`pause`](Self::pause).
    pub fn resume(&self) {
        self.home("resume").inspect(|home| home.set_paused(None));
    }

    /// Whether the queue is [paused](Self::pause).
    pub fn is_paused(&self) -> bool {
        self.home("is_paused").is_some_and(|home| home.is_paused())
    }

    /// The queue on the disk of this node. Warns if there is none for `method` to work on.
    fn home(&self, method: &'static str) -> Option<&Arc<Home>> {
        match &self.place {
            Place::Here(home) => Some(home),
            Place::Elsewhere(keepers) => {
                keepers.warn_of(method);
                None
            }
        }
    }
}

impl<T: DeserializeOwned> Queue<T> {
    /// The content of a job that is not done. `None` if this node has none with this id, or if it cannot be read as `T`, which
    /// is logged.
    pub fn read(&self, job: JobId) -> Option<T> {
        let home = self.home("read")?;
        let decode = |(_, message)| self.node.read_stored(&home.name, &message);
        let read = match home.read(job) {
            Ok(found) => found.map(decode).transpose().map_err(|misfit| misfit.to_string()),
            Err(error) => Err(error.to_string()),
        };
        read.inspect_err(|error| warn!(queue = %home.name, %job, error, "cannot read a job"))
            .ok()?
    }
}
