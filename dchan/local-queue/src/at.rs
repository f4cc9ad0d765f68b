//! Inspecting and changing the queues of any node, by request/reply.

use std::{fmt, sync::Arc, time::Duration};

use dchan_core::{
    CallError, JobId, Namespace, Node, NodeId, StoredMessage,
    internal::{Erased, QueueHost},
};
use dchan_jobs::{
    JobState, QueueChange, QueueError, QueueJob, QueueStatus,
    internal::{Client, QUEUES_TAG, ReasonChange, Replicated, excerpt, members},
};
use futures::future::join_all;
use tracing::warn;

use crate::{
    keepers::FOR_ALL,
    merged::merge,
    queues::Queues,
    service::{Answer, OPERATIONS, Request, Timeouts, ask, ask_only},
    targets,
};

/// The timeouts of queries. After a start, a node only answers once it has opened all its queues.
const QUERY_TIMEOUTS: Timeouts =
    Timeouts { silence: Duration::from_secs(5), total: Duration::from_secs(60) };
/// The timeouts of requests whose duration depends on the number or size of the jobs.
const BULK_TIMEOUTS: Timeouts = Timeouts { total: Duration::from_secs(3600), ..QUERY_TIMEOUTS };

/// A handle to inspect and change the queues on one node, which can be this node. Returned by
/// `Node::queues_at`.
///
/// The [replicated queues](dchan_jobs::ReplicatedQueue) count as queues of the node that leads them, so
/// a sum over all nodes has each job once. If that node has an own queue with the same name, the
/// status has an entry for each, and the other methods cover both. While the replicated queues have
/// no leader, requests to the nodes that keep them wait for an election, and fail with
/// [`QueueError::NoQuorum`] after 10 s.
pub struct QueueAt {
    node: Node,
    at: NodeId,
    scope: Scope,
}

/// The queues that a [`QueueAt`] covers.
enum Scope {
    Own,
    /// The node's own queues, and the replicated ones while it leads them.
    OwnAndLed(Arc<Replicated>),
    Replicated(Arc<Replicated>),
}

/// Returns the nodes that may have queues on their disk.
pub fn nodes_with_queues(node: &Node) -> Vec<NodeId> {
    let view = node.view().borrow().clone();
    let may_have = view.nodes.iter().filter(|(_, entry)| entry.tags.contains_key(QUEUES_TAG));
    may_have.map(|(id, _)| *id).collect()
}

/// The results of a change of all queues with one name.
pub struct Changes {
    /// The cluster has a replicated queue with the name, which has confirmed the change.
    pub is_replicated: bool,
    /// The number of affected jobs for each node. Those of the replicated queue count for its leader.
    pub nodes: Vec<(NodeId, Result<usize, QueueError>)>,
}

/// Changes the replicated queue with this name, and then the own queues of all nodes that may have
/// one, concurrently.
///
/// A founder that is down is reported as an error, because most founders keep queues. That does not
/// apply to a change of a single job, nor to a replicated queue.
pub fn change_everywhere<'a>(
    node: &'a Node,
    client: &'a Client,
    queue: &'a Namespace,
    change: &'a QueueChange,
) -> Erased<'a, Changes> {
    Erased::new(async move {
        let is_in_use = client.is_in_use().await;
        let replicated = match is_in_use {
            Ok(true) => change_replicated(node, client, queue, change).await,
            Ok(false) | Err(_) => None,
        };
        let is_own_only = replicated.is_none();
        let change_at = async |at: QueueAt| {
            // A pause would create the queue on each keeper.
            if !is_own_only {
                let statuses = tokio::select! {
                    biased;
                    statuses = at.try_status() => statuses?,
                    error = client.wait_until_silent(at.at) => return Err(QueueError::NoAnswer(error)),
                };
                if statuses.iter().all(|status| status.name != *queue) {
                    return Ok(0);
                }
            }
            at.try_change(queue, change.clone()).await
        };
        let ask = async |at| (at, change_at(QueueAt::new(node, at)).await);
        // A membership implementation without voting has no founders.
        let mut down = node.founders().await.unwrap_or_default();
        let is_for_one =
            matches!(change, QueueChange::Retry(Some(_)) | QueueChange::Discard(Some(_)));
        down.retain(|founder| !founder.listed && !is_for_one && is_own_only);
        let mut nodes = join_all(nodes_with_queues(node).into_iter().map(ask)).await;
        nodes.extend(down.iter().map(|founder| (founder.id, Err(QueueError::FounderDown))));
        let is_replicated = matches!(replicated, Some((_, Ok(_))));
        // Silent founders usually have errors of their own, which show that the change may be incomplete.
        let doubt = is_in_use.err().filter(|_| nodes.iter().all(|(_, made)| made.is_ok()));
        let doubt = doubt.map(|error| (node.id(), Err(error.into())));
        if let Some((leader, made)) = replicated.or(doubt) {
            match nodes.iter_mut().find(|(at, _)| *at == leader) {
                Some((_, own)) => {
                    *own = made.and_then(|jobs| Ok(jobs.saturating_add(own.clone()?)))
                }
                None => nodes.push((leader, made)),
            }
        }
        Changes { is_replicated, nodes }
    })
}

/// Returns `None` if no replicated queue has this name. Without a leader, the error is attributed to
/// a node that has a copy.
async fn change_replicated(
    node: &Node,
    client: &Client,
    queue: &Namespace,
    change: &QueueChange,
) -> Option<(NodeId, Result<usize, QueueError>)> {
    let leader = match client.replicas().await {
        Ok(copies) => copies.leader,
        Err(error) => {
            let view = node.view().borrow().clone();
            let member = members(&view).next();
            return Some((member.map_or(node.id(), |(id, _)| *id), Err(error.into())));
        }
    };
    let made = client.change(queue, change.clone()).await.transpose()?;
    // If the leader has changed meanwhile, the former one may not answer for its own queue.
    let leader = match made {
        Ok(_) => client.replicas().await.map_or(leader, |replicas| replicas.leader),
        Err(_) => leader,
    };
    Some((leader, made.map_err(QueueError::from)))
}

/// Retries or discards the jobs that the node `at` has counted for a reason in its local queue. Returns their number.
pub async fn change_reason_at(
    node: &Node,
    at: NodeId,
    queue: &Namespace,
    change: ReasonChange,
) -> Result<usize, QueueError> {
    let request = Request::ChangeReason { queue: queue.clone(), change };
    match checked(ask_only(node, at, OPERATIONS, request, BULK_TIMEOUTS).await)? {
        Answer::Changed(jobs) => Ok(jobs),
        _ => Err(QueueError::Unsupported),
    }
}

impl QueueAt {
    /// Creates a handle with which `node` sends requests for the own queues of the node `at`.
    pub fn new(node: &Node, at: NodeId) -> Self {
        Self { node: node.that_lets_stop(), at, scope: Scope::Own }
    }

    /// Creates a handle that includes the replicated queues whenever the node `at` leads them.
    pub fn with_led(queues: &Queues, at: NodeId) -> Self {
        let scope = Scope::OwnAndLed(queues.replicated().clone());
        Self { scope, ..Self::new(queues.node(), at) }
    }

    /// Creates a handle for the replicated queues alone, whichever node leads them.
    #[deprecated(since = "0.6.0", note = "use `node.jobs` or `node.queues_at`")]
    pub fn replicated(queues: &Queues) -> Self {
        let node = queues.node();
        let scope = Scope::Replicated(queues.replicated().clone());
        Self { scope, ..Self::new(node, node.id()) }
    }

    /// Returns the status of all queues on the node, including queues that [failed to
    /// open](QueueStatus::is_closed).
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn try_status(&self) -> Result<Vec<QueueStatus>, QueueError> {
        match self.ask(|| Request::Status, QUERY_TIMEOUTS).await? {
            None => Ok(Vec::new()),
            Some(Answer::Status(queues)) => Ok(queues),
            Some(_) => Err(QueueError::Unsupported),
        }
    }

    /// Lists up to `most` jobs of a queue, like [`Queue::jobs`](super::Queue::jobs). One call
    /// returns at most 1,000 jobs.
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
        match self.ask(request, QUERY_TIMEOUTS).await? {
            None => Ok(Vec::new()),
            Some(Answer::Jobs(jobs)) => Ok(jobs),
            Some(_) => Err(QueueError::Unsupported),
        }
    }

    /// Reads the content of a job. Returns `None` if the queue has no such job.
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn try_read(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<Option<StoredMessage>, QueueError> {
        match self.ask(|| Request::Read { queue: queue.clone(), job }, BULK_TIMEOUTS).await? {
            None | Some(Answer::Read(None)) => Ok(None),
            Some(Answer::Read(Some((schema, value)))) => Ok(Some(StoredMessage { schema, value })),
            Some(_) => Err(QueueError::Unsupported),
        }
    }

    /// Returns the first 80 characters of a job, or `None` if the queue has no such job.
    ///
    /// Text is returned unchanged, and any other value as JSON. The node reads only the start of
    /// the job, and sends only the excerpt.
    ///
    /// # Errors
    ///
    /// See [`QueueError`].
    pub async fn excerpt(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<Option<String>, QueueError> {
        match self
            .ask_current(|| Request::Excerpt { queue: queue.clone(), job }, QUERY_TIMEOUTS)
            .await
        {
            Ok(Answer::Excerpt(text)) => Ok(text),
            Ok(_) | Err(QueueError::Unsupported) => {
                Ok(self.try_read(queue, job).await?.as_ref().map(excerpt))
            }
            Err(error) => Err(error),
        }
    }

    /// Applies a change to a queue, and returns the number of affected jobs.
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
        match self.ask(request, BULK_TIMEOUTS).await? {
            None => Ok(0),
            Some(Answer::Changed(jobs)) => Ok(jobs),
            Some(_) => Err(QueueError::Unsupported),
        }
    }

    /// Deletes a queue with its jobs and settings, and returns the number of deleted jobs. A later
    /// push creates the queue again.
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::Refused`] if workers have jobs of the queue, if the node's own program
    /// has opened the queue, or if the queue is damaged.
    pub async fn delete(&self, queue: &Namespace) -> Result<usize, QueueError> {
        match self
            .ask_current(|| Request::Delete { queue: queue.clone() }, BULK_TIMEOUTS)
            .await
        {
            Ok(Answer::Changed(jobs)) => Ok(jobs),
            Ok(_) | Err(QueueError::Unsupported) => {
                let has_it = self.try_status().await?.iter().any(|status| status.name == *queue);
                if has_it { Err(QueueError::Unsupported) } else { Ok(0) }
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the status of all open queues on the node.
    ///
    /// On an error, this logs a warning and returns an empty list. Prefer
    /// [`try_status`](Self::try_status).
    pub async fn status(&self) -> Vec<QueueStatus> {
        let mut queues = self.or_default(self.try_status().await);
        queues.retain(|queue| !queue.is_closed);
        queues
    }

    /// Like [`try_jobs`](Self::try_jobs), but logs an error and returns an empty list instead.
    pub async fn jobs(
        &self,
        queue: &Namespace,
        state: JobState,
        after: Option<&QueueJob>,
        most: usize,
    ) -> Vec<QueueJob> {
        self.or_default(self.try_jobs(queue, state, after, most).await)
    }

    /// Like [`try_read`](Self::try_read), but logs an error and returns `None` instead.
    pub async fn read(&self, queue: &Namespace, job: JobId) -> Option<StoredMessage> {
        self.or_default(self.try_read(queue, job).await)
    }

    /// Like [`try_change`](Self::try_change), but with less precise errors.
    ///
    /// # Errors
    ///
    /// See [`CallError`]. A refusal is returned as [`CallError::WrongRequest`], and its reason is
    /// logged.
    pub async fn change(&self, queue: &Namespace, change: QueueChange) -> Result<usize, CallError> {
        self.try_change(queue, change).await.map_err(|error| match error {
            QueueError::NoAnswer(error) => error,
            QueueError::Unconfirmed(_) => CallError::ServerLost,
            error => {
                if let Some(held) = QueueHost(&self.node).may_log("queue not changed") {
                    warn!(target: targets::AT, peer = %self.at, %queue, %error, suppressed = held.lines(), "a node has not changed its queue");
                }
                CallError::WrongRequest
            }
        })
    }

    /// Sends a request that all releases support. Returns `None` if the node has no queues, and
    /// therefore does not offer the service.
    async fn ask(
        &self,
        request: impl Fn() -> Request,
        timeouts: Timeouts,
    ) -> Result<Option<Answer>, QueueError> {
        if let Scope::Replicated(replicated) = &self.scope {
            return merge(replicated.client(), request(), None).await.map(Some);
        }

        let own = match ask(&self.node, self.at, OPERATIONS, &request, timeouts).await {
            Err(CallError::NoServer { .. }) if self.may_lack_service() => None,
            answer => Some(checked(answer)?),
        };
        match self.client_if_leader().await? {
            Some(client) => merge(client, request(), own).await.map(Some),
            None => Ok(own),
        }
    }

    /// Sends a request of an export.
    pub(crate) async fn ask_bulk(
        &self,
        request: impl Fn() -> Request,
    ) -> Result<Answer, QueueError> {
        self.ask_current(request, BULK_TIMEOUTS).await
    }

    /// Sends a request that release 0.3 does not support.
    async fn ask_current(
        &self,
        request: impl Fn() -> Request,
        timeouts: Timeouts,
    ) -> Result<Answer, QueueError> {
        if let Scope::Replicated(replicated) = &self.scope {
            return merge(replicated.client(), request(), None).await;
        }

        let own = match ask_only(&self.node, self.at, OPERATIONS, request(), timeouts).await {
            Err(CallError::NoServer { .. }) => None,
            answer => Some(checked(answer)?),
        };
        match self.client_if_leader().await? {
            Some(client) => merge(client, request(), own).await,
            None => own.ok_or(QueueError::Unsupported),
        }
    }

    /// Returns the client of the replicated queues if they count as queues of the node.
    async fn client_if_leader(&self) -> Result<Option<&Client>, QueueError> {
        let Scope::OwnAndLed(replicated) = &self.scope else {
            return Ok(None);
        };
        Ok(replicated.client().is_leader(self.at).await?.then(|| replicated.client()))
    }

    /// Returns whether the node is in the view and is not a keeper. A keeper only lacks the service
    /// while it starts or stops.
    fn may_lack_service(&self) -> bool {
        let view = self.node.view().borrow().clone();
        view.nodes
            .get(&self.at)
            .is_some_and(|entry| !entry.has_tag(QUEUES_TAG, FOR_ALL))
    }

    fn or_default<T: Default>(&self, answer: Result<T, QueueError>) -> T {
        answer.unwrap_or_else(|error| {
            if let Some(held) = QueueHost(&self.node).may_log("queues not told") {
                warn!(target: targets::AT, peer = %self.at, %error, suppressed = held.lines(), "a node has not told of its queues, so the result is empty");
            }
            T::default()
        })
    }
}

impl fmt::Debug for QueueAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueueAt")
            .field("node", &self.node)
            .field("at", &self.at)
            .finish_non_exhaustive()
    }
}

/// Converts a refusal or a failed call to a [`QueueError`].
fn checked(answer: Result<Answer, CallError>) -> Result<Answer, QueueError> {
    match answer {
        Ok(Answer::Refused(reason)) => Err(QueueError::Refused(reason)),
        Ok(answer) => Ok(answer),
        Err(CallError::WrongRequest) => Err(QueueError::Unsupported),
        Err(error) => Err(QueueError::NoAnswer(error)),
    }
}
