//! Applies the actions of `dchan top` and the web page to queues, jobs, groups and schedules.

use super::{ActError, Action, Overview};

#[cfg(feature = "queue")]
mod queues {
    use dchan_core::{JobId, Namespace};
    use dchan_jobs::{
        JobStatus, PushOutcome, QueueChange, QueueError,
        internal::{Client, ClientError},
    };
    use dchan_local_queue::{
        QueueAt,
        internal::{change_everywhere, nodes_with_queues},
    };
    use futures::future::join_all;

    use super::*;
    use crate::overview::Act;

    /// Makes a change on all nodes that have the queue. Returns what was done.
    pub(in crate::overview) async fn act(
        overview: &Overview,
        action: &Action,
    ) -> Result<String, ActError> {
        let no_queue = || ActError::NotFound(format!("there is no queue {}", action.channel));
        let queue = Namespace::new(&action.channel).map_err(|_| no_queue())?;
        let node = &overview.node;
        let client = overview.client();
        if let Some(name) = &action.schedule {
            return change_schedule(client, &queue, name, action.act).await;
        }
        if let Some(group) = &action.group {
            return change_group(client, &queue, group, action).await;
        }
        if action.act == Act::Cancel {
            return cancel(client, &queue, action).await;
        }
        if action.act == Act::RunNow {
            return run_now(client, &queue, action).await;
        }
        let change = change(action)?;
        let may_have = async |at| {
            let queues = QueueAt::new(node, at).try_status().await;
            queues.map_or(true, |queues| queues.iter().any(|status| status.name == queue))
        };
        let is_in_use = client.is_in_use().await;
        let is_replicated =
            is_in_use == Ok(true) && client.status(&queue).await.map_err(no_answer)?.is_some();
        if !is_replicated
            && !join_all(nodes_with_queues(node).into_iter().map(may_have))
                .await
                .contains(&true)
        {
            return Err(is_in_use.map_or_else(no_answer, |_| no_queue()));
        }
        let changes = change_everywhere(node, client, &queue, &change).await;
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

    async fn change_schedule(
        client: &Client,
        queue: &Namespace,
        name: &str,
        act: Act,
    ) -> Result<String, ActError> {
        check_replicated(client, queue).await?;
        let set_paused = async |is_paused| {
            client.set_schedule_paused(queue, name, is_paused).await.map_err(no_answer)
        };
        let done = match act {
            Act::PauseSchedule => set_paused(true).await?.then_some("Schedule paused."),
            Act::ResumeSchedule => set_paused(false).await?.then_some("Schedule resumed."),
            Act::RunSchedule => match client.run_schedule(queue, name).await.map_err(no_answer)? {
                Some(PushOutcome::Added(_)) => Some("Job added."),
                Some(PushOutcome::Known { .. }) => Some("No job added: the last one is not over."),
                None => None,
            },
            _ => return Err(ActError::NotFound("the action is not for a schedule".into())),
        };
        done.map(String::from)
            .ok_or_else(|| ActError::NotFound("no such schedule".into()))
    }

    async fn change_group(
        client: &Client,
        queue: &Namespace,
        group: &str,
        action: &Action,
    ) -> Result<String, ActError> {
        if action.id.is_some() || action.reason.is_some() {
            return Err(ActError::NotFound("expected jobs or a group, not both".into()));
        }
        check_replicated(client, queue).await?;
        let (changed, done) = match action.act {
            Act::Cancel => (client.cancel_group(queue, group).await, "cancelled"),
            Act::Retry => (client.retry_group(queue, group).await, "requeued"),
            _ => return Err(ActError::NotFound("a group can only be retried or cancelled".into())),
        };
        Ok(format!("{} {done}.", count_jobs(changed.map_err(no_answer)?)))
    }

    async fn check_replicated(client: &Client, queue: &Namespace) -> Result<(), ActError> {
        if client.is_in_use().await.map_err(no_answer)?
            && client.status(queue).await.map_err(no_answer)?.is_some()
        {
            return Ok(());
        }
        Err(ActError::NotFound(format!("there is no replicated queue {}", queue.as_str())))
    }

    async fn cancel(
        client: &Client,
        queue: &Namespace,
        action: &Action,
    ) -> Result<String, ActError> {
        let job = single_job(action)?;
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

    async fn run_now(
        client: &Client,
        queue: &Namespace,
        action: &Action,
    ) -> Result<String, ActError> {
        if client.run_now(queue, single_job(action)?).await.map_err(no_answer)? {
            Ok("The job is ready.".into())
        } else {
            Err(ActError::NotFound("no such delayed job: it may have begun already".into()))
        }
    }

    fn single_job(action: &Action) -> Result<JobId, ActError> {
        let job = action.id.as_ref().and_then(|id| id.parse().ok());
        job.ok_or_else(|| ActError::NotFound("the action names no job".into()))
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
            _ => return Err(ActError::NotFound("the action names no job or schedule".into())),
        })
    }

    fn no_answer(error: ClientError) -> ActError {
        ActError::NoAnswer(error.to_string())
    }

    fn count_jobs(count: usize) -> String {
        if count == 1 {
            "1 job".into()
        } else {
            format!("{count} jobs")
        }
    }

    fn said(action: &Action, changed: usize) -> Result<String, ActError> {
        let jobs = count_jobs(changed);
        Ok(match action.act {
            Act::Pause => "Queue paused. Running jobs will finish.".into(),
            Act::Resume => "Queue resumed.".into(),
            _ if changed == 0 => {
                return Err(ActError::NotFound(
                    "no such job: it may be running or already done".into(),
                ));
            }
            Act::Retry => format!("{jobs} requeued."),
            _ => format!("{jobs} discarded."),
        })
    }
}

#[cfg(feature = "queue")]
pub(super) use queues::act;

/// Without queues there is nothing to change.
#[cfg(not(feature = "queue"))]
#[expect(clippy::unused_async, reason = "with queues, it waits for nodes")]
pub(super) async fn act(_overview: &Overview, action: &Action) -> Result<String, ActError> {
    Err(ActError::NotFound(format!("there is no queue {}", action.channel)))
}
