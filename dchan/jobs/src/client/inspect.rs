//! What operators ask of the replicated queues: whether there are any, how far their replicas are, listings and imports.
//!
//! A replica is one node's log and state of all queues. A node that has one is a *member* of their Raft
//! group. A founder is *listed* while it is in the view.

use std::time::{Duration, UNIX_EPOCH};

use dchan_core::{
    CallError, JobId, MembershipError, Namespace, NodeId,
    internal::{Erased, NodeService},
};
use dchan_raft::internal::{ReplicaState, Status};
use futures::future::join_all;

use super::{Client, ClientError};
use crate::{
    JobState, PushOutcome,
    entry::{NewJob, Outcome, Past, PushOptions, Role, millis},
    info::{
        exported::ExportedJob,
        listed::{FoundJob, JobList, Listing},
        truncated,
    },
    options::retry::Retries,
    protocol::{Answer, Copies, MAX_REASON_LEN, Query},
    push::Push,
    view::tags::has_members,
};

/// How long a node may take to tell what it knows of the group.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the founders get for a second answer, if too few of them have given a first one.
const LATE_STATUS_TIMEOUT: Duration = Duration::from_secs(4);

impl Client {
    /// Returns whether the cluster has replicated queues, or has had any. It needs no leader.
    ///
    /// Fails if no node is known to have them, and most founders are down, silent or unable to read their files.
    pub fn is_in_use(&self) -> Erased<'_, Result<bool, ClientError>> {
        Erased::new(async move {
            // Founders that are only slow get a second, longer chance.
            match self.ask_if_in_use(STATUS_TIMEOUT).await {
                Err(_) => self.ask_if_in_use(LATE_STATUS_TIMEOUT).await,
                known => known,
            }
        })
    }

    async fn ask_if_in_use(&self, within: Duration) -> Result<bool, ClientError> {
        if has_members(&self.node) {
            return Ok(true);
        }

        // The view shows the members only a moment after their birth or their start, so the founders are asked, too.
        // A membership without votes has no founders.
        let founders = self.node.founders().await.unwrap_or_default();
        let (listed, down): (Vec<_>, Vec<_>) = founders.iter().partition(|founder| founder.listed);
        let asked = listed.iter().map(|founder| {
            self.node
                .ask_live_node(founder.id, NodeService::QueueStatus, (), within, within)
        });

        // For each founder that cannot tell, the reason why.
        let mut unknown: Vec<_> =
            down.iter().map(|founder| format!("{}: it is down", founder.addr)).collect();
        let answers = join_all(asked).await;
        for (founder, answer) in listed.iter().zip(answers) {
            let reason = match answer {
                // The founder knows that the cluster has the group, even if it has no replica itself.
                Ok(Status { is_known: true, .. }) => return Ok(true),
                Ok(Status { fault, .. }) => fault,
                // A founder without this service has no replica.
                Err(CallError::NoServer { .. }) => None,
                Err(error) => Some(error.to_string()),
            };
            if let Some(reason) = reason {
                unknown.push(format!("{}: {reason}", founder.addr));
            }
        }

        // At least half of the founders know no queues, and any majority that had them would include one of these.
        if unknown.len() <= founders.len() / 2 {
            return Ok(false);
        }

        let reasons = unknown.join("; ");
        Err(ClientError::NoQuorum(format!(
            "it is unknown whether the cluster has replicated queues ({reasons})"
        )))
    }

    /// Returns why this node's replica could not stand in for another one yet. Returns `None` if it could, or if the node
    /// needs none.
    pub fn why_replica_lags(&self) -> Erased<'_, Result<Option<String>, ClientError>> {
        Erased::new(async move {
            let me = self.node.id();
            let founders = match self.node.founders().await {
                Ok(founders) => founders,
                Err(MembershipError::NoFounders) => return Ok(None),
                Err(error) => return Err(ClientError::NoQuorum(error.to_string())),
            };

            // A founder that has lost its disk has a new id, and is about to get the vote of its address.
            let is_founder = founders
                .iter()
                .any(|founder| founder.id == me || founder.addr == *self.node.addr());
            if !is_founder || !self.is_in_use().await? {
                return Ok(None);
            }

            let replicas = self.replicas().await?.all;
            let own = replicas.into_iter().find(|replica| replica.node == me && replica.is_founder);
            Ok(match own.map(|replica| (replica.state, replica.votes)) {
                Some((ReplicaState::InStep, true)) => None,
                Some((ReplicaState::Missing(reason), _)) => {
                    Some(format!("its replica is missing: {reason}"))
                }
                _ => Some("its replica is catching up".into()),
            })
        })
    }

    /// Asks a node what it knows of the group. Only nodes that can keep a replica have this service.
    pub(crate) fn status_of(&self, at: NodeId) -> Erased<'_, Result<Status, CallError>> {
        Erased::new(async move {
            self.node.ask_node(at, NodeService::QueueStatus, (), STATUS_TIMEOUT).await
        })
    }

    /// Returns why a node could not keep a replica of the queues as they are now.
    pub(crate) async fn why_unfit(&self, node: NodeId) -> Result<Option<String>, ClientError> {
        match self.query(Query::WhyUnfit(node)).await? {
            Answer::WhyUnfit(reason) => Ok(reason),
            _ => Err(ClientError::unexpected()),
        }
    }

    pub async fn replicas(&self) -> Result<Copies, ClientError> {
        match self.query(Query::Copies).await? {
            Answer::Copies(replicas) => Ok(replicas),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Returns the start of a job as text, or `None` if the queue has no such job.
    pub(super) async fn excerpt(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<Option<String>, ClientError> {
        match self.query(Query::Excerpt { queue: queue.clone(), job }).await? {
            Answer::Excerpt(text) => Ok(text),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Returns one page of jobs, or `None` if there is no such replicated queue.
    pub async fn browse(&self, listing: Listing) -> Result<Option<JobList>, ClientError> {
        if !self.is_in_use().await? {
            return Ok(None);
        }
        match self.query(Query::Browse(listing)).await? {
            Answer::Browsed(list) => Ok(list),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Looks for an id in one replicated queue, or in all.
    pub async fn find(
        &self,
        queue: Option<Namespace>,
        job: JobId,
    ) -> Result<Vec<FoundJob>, ClientError> {
        if !self.is_in_use().await? {
            return Ok(Vec::new());
        }
        match self.query(Query::Find { queue, job }).await? {
            Answer::Found(jobs) => Ok(jobs),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Adds a job with its past, and keeps its id taken for the time `remember` after its end.
    pub async fn import(
        &self,
        queue: &Namespace,
        job: ExportedJob,
        remember: Duration,
    ) -> Result<PushOutcome, ClientError> {
        let mut push = Push::for_import(&job)?;
        push.job.remember = millis(remember);

        let ExportedJob { id, headers, message, .. } = job;
        match self.push_with(queue, push, &headers, message, false).await? {
            Outcome::Added => Ok(PushOutcome::Added(id)),
            Outcome::Known { id, state } => Ok(PushOutcome::Known { id, state }),
            _ => Err(ClientError::unexpected()),
        }
    }
}

impl Push {
    /// Returns the push that adds a job with its past and its options.
    pub(crate) fn for_import(job: &ExportedJob) -> Result<Self, ClientError> {
        let pushed_at = job.pushed_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();

        // An attempt that was running has no outcome here, so it does not count.
        let attempts = job.attempts.saturating_sub(u32::from(job.state == JobState::Running));
        let past = Past {
            pushed_at: pushed_at.try_into().unwrap_or(u32::MAX),
            attempts: attempts.try_into().unwrap_or(u8::MAX),
            reason: job.reason.as_deref().map(|reason| truncated(reason, MAX_REASON_LEN).into()),
            is_failed: job.state == JobState::Failed,
        };

        let mut push = Self::from(NewJob {
            delay: millis(job.due_in),
            unique: job.unique.as_deref().map(Into::into),
            past: Some(past),
            ..NewJob::new(job.id)
        });
        push.options = PushOptions {
            priority: job.priority,
            group: job.group.as_deref().map(Into::into),
            expires_in: job.expires_in.map(millis),
            replaces: false,
        };

        // A job counts up to 255 attempts by itself, and its retry options have the rest.
        let overflow = attempts.saturating_sub(u8::MAX.into());
        push.retries = Retries { overflow, ..job.retries };
        push.supplement.background = job.background;

        let topic = job.topic.as_deref().map(Namespace::new).transpose();
        let topic = topic
            .map_err(|error| ClientError::Refused(format!("the topic is invalid: {error}")))?;
        push.role = topic.map(Role::Event);
        Ok(push)
    }
}
