//! Applies the queue actions of `dchan top` and the web page: pause, resume, retry, discard and cancel.

use dchan_core::Node;

use super::{ActError, Action};

#[cfg(feature = "queue")]
mod queues {
    use dchan_core::{JobId, Namespace};
    use dchan_jobs::{
        JobStatus, QueueChange, QueueError,
        client::{Client, ClientError},
    };
    use dchan_local_queue::at::{QueueAt, change_everywhere, nodes_with_queues};
    use futures::future::join_all;

    use super::*;
    use crate::overview::Act;

    /// Makes a change on all nodes that have the queue. Returns what was done.
    pub(in crate::overview) async fn act(node: &Node, action: &Action) -> Result<String, ActError> {
        let no_queue = || ActError::NotFound(format!("there is no queue {}", action.channel));
        let queue = Namespace::new(&action.channel).map_err(|_| no_queue())?;
        if action.act == Act::Cancel {
            return cancel(node, &queue, action).await;
        }
        let change = change(action)?;
        let may_have = async |at| {
            let queues = QueueAt::new(node, at).try_status().await;
            queues.map_or(true, |queues| queues.iter().any(|status| status.name == queue))
        };
        let client = Client::new(node);
        let is_in_use = client.is_in_use().await;
        let is_replicated = is_in_use == Ok(true)
            && client
                .status(&queue)
                .await
                .map_err(|error| ActError::NoAnswer(error.to_string()))?
                .is_some();
        if !is_replicated
            && !join_all(nodes_with_queues(node).into_iter().map(may_have)).await.contains(&true)
        {
            return Err(is_in_use
                .map_or_else(|error| ActError::NoAnswer(error.to_string()), |_| no_queue()));
        }
        let changes = change_everywhere(node, &client, &queue, &change).await;
        let (mut changed, mut note) = (0, "");
        for (at, made) in changes.nodes {
            match made {
                Ok(jobs) => changed += jobs,
                // A replicated queue must be usable while a node is down.
                Err(QueueError::NoAnswer(_)) if changes.is_replicated => {
                    note = " A node did not answer, so any own queue of that node is unchanged.";
                }
                Err(error) => return Err(ActError::NoAnswer(format!("node {at}: {error}"))),
            }
        }
        Ok(said(action, changed)? + note)
    }

    async fn cancel(node: &Node, queue: &Namespace, action: &Action) -> Result<String, ActError> {
        let job = action.id.as_ref().and_then(|id| id.parse().ok());
        let job = job.ok_or_else(|| ActError::NotFound("the action names no job".into()))?;
        let (client, no_answer) =
            (Client::new(node), |error: ClientError| ActError::NoAnswer(error.to_string()));
        if !client.is_in_use().await.map_err(no_answer)? {
            return Err(ActError::NotFound(
                "only jobs of replicated queues can be cancelled".into(),
            ));
        }
        match client.cancel(queue, job).await.map_err(no_answer)? {
            JobStatus::Running => Ok("The worker is told to stop the job.".into()),
            JobStatus::Cancelled => Ok("Job cancelled.".into()),
            _ => Err(ActError::NotFound("no such job: it may be done already".into())),
        }
    }

    fn change(action: &Action) -> Result<QueueChange, ActError> {
        let job = |id: &Option<String>| id.as_ref().map(|id| id.parse::<JobId>()).transpose();
        let no_job = |_| ActError::NotFound("the job id is invalid".into());
        let (id, newest) = (job(&action.id).map_err(no_job)?, job(&action.newest).map_err(no_job)?);
        Ok(match (action.act, id, &action.reason, newest) {
            (Act::Pause, ..) => QueueChange::Pause,
            (Act::Resume, ..) => QueueChange::Resume,
            (Act::Retry, Some(id), ..) => QueueChange::Retry(Some(id)),
            (Act::Discard, Some(id), ..) => QueueChange::Discard(Some(id)),
            (Act::Retry, _, Some(reason), Some(newest)) => {
                QueueChange::RetryReason(reason.clone(), newest)
            }
            (Act::Discard, _, Some(reason), Some(newest)) => {
                QueueChange::DiscardReason(reason.clone(), newest)
            }
            _ => return Err(ActError::NotFound("the action names no job".into())),
        })
    }

    fn said(action: &Action, changed: usize) -> Result<String, ActError> {
        let jobs = if changed == 1 { "1 job".into() } else { format!("{changed} jobs") };
        Ok(match action.act {
            Act::Pause => "Queue paused. Running jobs will finish.".into(),
            Act::Resume => "Queue resumed.".into(),
            _ if changed == 0 => {
                return Err(ActError::NotFound(
                    "no such job: it may be running or already done".into(),
                ));
            }
            Act::Retry => format!("{jobs} requeued."),
            Act::Discard | Act::Cancel => format!("{jobs} discarded."),
        })
    }
}

#[cfg(feature = "queue")]
pub(super) use queues::act;

/// Without queues there is nothing to change.
#[cfg(not(feature = "queue"))]
#[expect(clippy::unused_async, reason = "with queues, it waits for nodes")]
pub(super) async fn act(_node: &Node, action: &Action) -> Result<String, ActError> {
    Err(ActError::NotFound(format!("there is no queue {}", action.channel)))
}
