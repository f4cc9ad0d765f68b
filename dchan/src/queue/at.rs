//! Looks at the queues of other nodes, and changes them.

use std::time::Duration;

use dchan_core::{CallError, JobId, Namespace, Node, NodeId, StoredMessage};
use futures::future::join_all;
use tracing::warn;

use super::{
    excerpt::excerpt,
    info::{JobState, QueueJob},
    keeper::{FOR_ALL, QUEUES_TAG},
    service::{Answer, OPERATIONS, Patience, QueueChange, QueueStatus, Request, ask, ask_only},
};

/// For questions. A node answers them once it has read all of its queues after a start.
const QUESTION: Patience =
    Patience { silence: Duration::from_secs(5), total: Duration::from_secs(60) };
/// For requests whose duration depends on the number of jobs, or on their size.
const WORK: Patience = Patience { total: Duration::from_secs(3600), ..QUESTION };

/// The queues of another node, or of this one.
#[derive(Debug)]
pub struct QueueAt {
    node: Node,
    at: NodeId,
}

/// Why a node has not told of its queues, or has not changed one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QueueError {
    /// The node has not answered. A change may have been made if the error [says so](CallError::may_have_run).
    #[error("it did not answer: {0}")]
    NoAnswer(CallError),
    /// The node has refused the request. The text says why, and what to do.
    #[error("{0}")]
    Refused(String),
    /// The node is of an earlier release, which does not know the request.
    #[error("it runs an earlier release of dchan, which cannot do that")]
    Unsupported,
    /// The node is a founder that has left the membership view. If it keeps queues, it misses the change.
    #[error("it is a founder that is down: if it keeps queues, repeat this when it is back")]
    FounderDown,
}

/// The nodes that may have queues on their disk.
pub(crate) fn nodes_with_queues(node: &Node) -> Vec<NodeId> {
    let view = node.view().borrow().clone();
    let may_have = view.nodes.iter().filter(|(_, entry)| entry.tags.contains_key(QUEUES_TAG));
    may_have.map(|(id, _)| *id).collect()
}

/// Changes a queue on all nodes that may have it, at the same time. Returns how many jobs that concerns on each.
/// Founders that are down are errors, as most founders keep queues, unless the change is for a single job.
pub(crate) async fn change_everywhere(
    node: &Node,
    queue: &Namespace,
    change: &QueueChange,
) -> Vec<(NodeId, Result<usize, QueueError>)> {
    let ask = async |at| (at, QueueAt::new(node, at).try_change(queue, change.clone()).await);
    // A membership without votes has none.
    let mut down = node.founders().await.unwrap_or_default();
    let is_for_one = matches!(change, QueueChange::Retry(Some(_)) | QueueChange::Discard(Some(_)));
    down.retain(|founder| !founder.listed && !is_for_one);
    let mut all = join_all(nodes_with_queues(node).into_iter().map(ask)).await;
    all.extend(down.iter().map(|founder| (founder.id, Err(QueueError::FounderDown))));
    all
}

impl QueueAt {
    /// Those of the node `at`, which `node` asks.
    pub(crate) fn new(node: &Node, at: NodeId) -> Self {
        Self { node: node.that_lets_stop(), at }
    }

    /// All queues there: those that are open, and those that [did not open](QueueStatus::is_closed).
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn try_status(&self) -> Result<Vec<QueueStatus>, QueueError> {
        match self.ask(|| Request::Status, QUESTION).await? {
            None => Ok(Vec::new()),
            Some(Answer::Status(queues)) => Ok(queues),
            Some(_) => Err(QueueError::Unsupported),
        }
    }

    /// Up to `most` jobs of a queue, and at most 1,000, as [`Queue::jobs`](super::Queue::jobs) returns them.
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn try_jobs(
        &self,
        queue: &Namespace,
        state: JobState,
        after: Option<&QueueJob>,
        most: usize,
    ) -> Result<Vec<QueueJob>, QueueError> {
        let after = after.map(|job| job.number);
        let request = || Request::Jobs { queue: queue.clone(), state, after, most };
        match self.ask(request, QUESTION).await? {
            None => Ok(Vec::new()),
            Some(Answer::Jobs(jobs)) => Ok(jobs),
            Some(_) => Err(QueueError::Unsupported),
        }
    }

    /// The content of a job. `None` if the queue has no such job.
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn try_read(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<Option<StoredMessage>, QueueError> {
        match self.ask(|| Request::Read { queue: queue.clone(), job }, WORK).await? {
            None | Some(Answer::Read(None)) => Ok(None),
            Some(Answer::Read(Some((schema, value)))) => Ok(Some(StoredMessage { schema, value })),
            Some(_) => Err(QueueError::Unsupported),
        }
    }

    /// The first 80 characters of a job: a text as it is, and any other value as JSON. The rest is neither read nor sent.
    /// `None` if the queue has no such job.
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn excerpt(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<Option<String>, QueueError> {
        match self.ask_current(Request::Excerpt { queue: queue.clone(), job }, QUESTION).await {
            Ok(Answer::Excerpt(text)) => Ok(text),
            Ok(_) | Err(QueueError::Unsupported) => {
                Ok(self.try_read(queue, job).await?.as_ref().map(excerpt))
            }
            Err(error) => Err(error),
        }
    }

    /// Changes a queue. Returns how many jobs that concerns.
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn try_change(
        &self,
        queue: &Namespace,
        change: QueueChange,
    ) -> Result<usize, QueueError> {
        let request = || Request::Change { queue: queue.clone(), change: change.clone() };
        match self.ask(request, WORK).await? {
            None => Ok(0),
            Some(Answer::Changed(jobs)) => Ok(jobs),
            Some(_) => Err(QueueError::Unsupported),
        }
    }

    /// Deletes a queue with its jobs and settings, and returns the number of these jobs. A later push makes it again.
    ///
    /// # Errors
    ///
    /// [`QueueError::Refused`] while workers have jobs of the queue, if the program of that node has opened it, and if it is
    /// damaged.
    pub async fn delete(&self, queue: &Namespace) -> Result<usize, QueueError> {
        match self.ask_current(Request::Delete { queue: queue.clone() }, WORK).await {
            Ok(Answer::Changed(jobs)) => Ok(jobs),
            Ok(_) | Err(QueueError::Unsupported) => {
                let has_it = self.try_status().await?.iter().any(|status| status.name == *queue);
                if has_it { Err(QueueError::Unsupported) } else { Ok(0) }
            }
            Err(error) => Err(error),
        }
    }

    /// All queues that are open there. Empty after an error, too, which is logged: prefer [`try_status`](Self::try_status).
    pub async fn status(&self) -> Vec<QueueStatus> {
        let mut queues = self.or_default(self.try_status().await);
        queues.retain(|queue| !queue.is_closed);
        queues
    }

    /// As [`try_jobs`](Self::try_jobs), but empty after an error, which is logged.
    pub async fn jobs(
        &self,
        queue: &Namespace,
        state: JobState,
        after: Option<&QueueJob>,
        most: usize,
    ) -> Vec<QueueJob> {
        self.or_default(self.try_jobs(queue, state, after, most).await)
    }

    /// As [`try_read`](Self::try_read), but `None` after an error, which is logged.
    pub async fn read(&self, queue: &Namespace, job: JobId) -> Option<StoredMessage> {
        self.or_default(self.try_read(queue, job).await)
    }

    /// As [`try_change`](Self::try_change), with less exact errors.
    ///
    /// # Errors
    ///
    /// See [`CallError`]. [`CallError::WrongRequest`] stands for a refusal, whose reason is logged.
    pub async fn change(&self, queue: &Namespace, change: QueueChange) -> Result<usize, CallError> {
        self.try_change(queue, change).await.map_err(|error| match error {
            QueueError::NoAnswer(error) => error,
            error => {
                warn!(peer = %self.at, %queue, %error, "a node has not changed its queue");
                CallError::WrongRequest
            }
        })
    }

    /// Sends a request that all releases know. `None`: the node has no queue, and so offers no service.
    async fn ask(
        &self,
        request: impl Fn() -> Request,
        patience: Patience,
    ) -> Result<Option<Answer>, QueueError> {
        match ask(&self.node, self.at, OPERATIONS, request, patience).await {
            Err(CallError::NoServer { .. }) if self.may_lack_service() => Ok(None),
            answer => checked(answer).map(Some),
        }
    }

    /// Sends a request that nodes of release 0.3 do not know.
    async fn ask_current(
        &self,
        request: Request,
        patience: Patience,
    ) -> Result<Answer, QueueError> {
        match ask_only(&self.node, self.at, OPERATIONS, request, patience).await {
            Err(CallError::NoServer { .. }) => Err(QueueError::Unsupported),
            answer => checked(answer),
        }
    }

    /// Whether the node is in the view and is no keeper. A keeper lacks the service only while it starts or stops.
    fn may_lack_service(&self) -> bool {
        let view = self.node.view().borrow().clone();
        view.nodes.get(&self.at).is_some_and(|entry| !entry.has_tag(QUEUES_TAG, FOR_ALL))
    }

    fn or_default<T: Default>(&self, answer: Result<T, QueueError>) -> T {
        answer.unwrap_or_else(|error| {
            warn!(peer = %self.at, %error, "a node has not told of its queues, so the result is empty");
            T::default()
        })
    }
}

/// Turns refusals into errors.
fn checked(answer: Result<Answer, CallError>) -> Result<Answer, QueueError> {
    match answer {
        Ok(Answer::Refused(reason)) => Err(QueueError::Refused(reason)),
        Ok(answer) => Ok(answer),
        Err(CallError::WrongRequest) => Err(QueueError::Unsupported),
        Err(error) => Err(QueueError::NoAnswer(error)),
    }
}
