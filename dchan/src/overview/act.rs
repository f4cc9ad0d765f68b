//! Applies the actions of `dchan top` and the web page to queues, jobs, groups and schedules.
//!
//! A *replicated* queue is stored by the founders together, and changed through their leader by `Client`. A *local*
//! queue lies on the disk of one node, and is changed there. One name can stand for a replicated queue and for local
//! queues on several nodes.

use super::{ActError, Action, Overview};

#[cfg(feature = "queue")]
mod queues {
    use dchan_core::{JobId, Namespace, Node, NodeId};
    use dchan_jobs::{
        JobStatus, PushOutcome, QueueChange, QueueError,
        internal::{Change, Client, ClientError, Condition, ReasonChange, Scan, Selection},
    };
    use dchan_local_queue::{
        QueueAt,
        internal::{change_everywhere, change_reason_at, nodes_with_queues},
    };
    use futures::future::join_all;

    use super::*;
    use crate::overview::{Act, reasons::Share};

    /// Makes a change on all nodes that have the queue. Returns the confirmation for the user.
    pub(in crate::overview) async fn act(
        overview: &Overview,
        action: &Action,
    ) -> Result<String, ActError> {
        let no_queue = || ActError::NotFound(format!("there is no queue {}", action.channel));
        let queue = Namespace::new(&action.channel).map_err(|_| no_queue())?;
        let node = &overview.node;
        let client = overview.client();

        if matches!(action.act, Act::RetryShown | Act::DiscardShown) || action.cursor.is_some() {
            return change_shown(overview, &queue, action).await;
        }

        // These actions exist only for replicated queues.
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

        // The other actions apply to local queues, too. The queue must exist, because a pause would create it.
        let change = queue_change(action)?;
        // This tells whether the cluster has ever had any replicated queue. Unlike `status`, it needs no leader.
        let is_in_use = client.is_in_use().await;
        let is_replicated =
            is_in_use == Ok(true) && client.status(&queue).await.map_err(no_answer)?.is_some();
        if !is_replicated {
            let nodes = nodes_with_queues(node).into_iter();
            let answers = join_all(nodes.map(|at| may_have_queue(node, at, &queue))).await;
            if !answers.contains(&true) {
                return Err(match is_in_use {
                    Ok(_) => no_queue(),
                    // A replicated queue with this name may exist.
                    Err(error) => no_answer(error),
                });
            }
        }

        let changes = change_everywhere(node, client, &queue, &change).await;
        let mut changed = 0;
        let mut note = "";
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

        Ok(confirmation(action, changed)? + note)
    }

    /// Makes a change that is limited to what the user has seen. It refuses any field that it would have to ignore.
    async fn change_shown(
        overview: &Overview,
        queue: &Namespace,
        action: &Action,
    ) -> Result<String, ActError> {
        let has_other_target = action.id.is_some()
            || action.group.is_some()
            || action.newest.is_some()
            || action.schedule.is_some();

        match (&action.reason, &action.cursor) {
            (Some(reason), Some(cursor)) if !has_other_target => {
                change_reason(overview, queue, action.act, reason, cursor).await
            }
            _ => Err(ActError::NotFound("expected only `reason` with `cursor`".into())),
        }
    }

    /// Has each queue that has contributed to a row change its share.
    async fn change_reason(
        overview: &Overview,
        queue: &Namespace,
        act: Act,
        reason: &str,
        cursor: &str,
    ) -> Result<String, ActError> {
        let done = match act {
            Act::RetryShown => "requeued",
            Act::DiscardShown => "discarded",
            _ => {
                return Err(ActError::NotFound(
                    "a cursor needs `retry-shown` or `discard-shown`".into(),
                ));
            }
        };

        // All shares are checked first, so that a refusal changes nothing.
        let mut changes = Vec::new();
        for line in cursor.split('\n') {
            let Some(share) = Share::parse(line) else {
                return Err(ActError::NotFound("the cursor is invalid".into()));
            };
            let Some(until) = share.until else {
                return Err(ActError::NoAnswer(format!(
                    "dchan 0.6 cannot limit a change to the jobs that were shown: upgrade {}",
                    share.node
                )));
            };

            let discards = act == Act::DiscardShown;
            let change = ReasonChange { discards, reason: reason.into(), until, most: share.count };
            changes.push(change_share(overview, queue, share, change));
        }

        let mut changed = 0;
        let mut errors = Vec::new();
        for result in join_all(changes).await {
            match result {
                Ok(jobs) => changed += jobs,
                Err(error) => errors.push(error),
            }
        }

        let summary = format!("{} {done}", count_jobs(changed));
        match (changed, &errors[..]) {
            (0, []) => {
                Err(ActError::NotFound("these jobs are retried or discarded already".into()))
            }
            (_, []) => Ok(format!("{summary}.")),
            (0, _) => Err(ActError::NoAnswer(errors.join("; "))),
            _ => Err(ActError::NoAnswer(format!("{summary}, but {}", errors.join("; ")))),
        }
    }

    async fn change_share(
        overview: &Overview,
        queue: &Namespace,
        share: Share<'_>,
        change: ReasonChange,
    ) -> Result<usize, String> {
        if share.is_replicated {
            let ReasonChange { discards, reason, until, most } = change;
            let selection = Selection::new(queue.clone()).and(Condition::Counted { reason, until });
            let change = if discards { Change::Discard } else { Change::Retry };

            let mut scan = Scan::new(overview.client(), selection).at_most(most);
            return scan.change_all(change).await.map_err(|error| error.to_string());
        }

        let view = overview.node.view().borrow().clone();
        let found = view.nodes.iter().find(|(_, entry)| entry.addr.as_str() == share.node);
        let Some((&at, _)) = found else {
            return Err(format!("node {} has left the cluster", share.node));
        };

        let changed = change_reason_at(&overview.node, at, queue, change).await;
        changed.map_err(|error| format!("node {}: {error}", share.node))
    }

    /// Returns whether the node `at` has the queue, or fails to tell.
    async fn may_have_queue(node: &Node, at: NodeId, queue: &Namespace) -> bool {
        let queues = QueueAt::new(node, at).try_status().await;
        match queues {
            Ok(queues) => queues.iter().any(|status| status.name == *queue),
            Err(_) => true,
        }
    }

    async fn change_schedule(
        client: &Client,
        queue: &Namespace,
        name: &str,
        act: Act,
    ) -> Result<String, ActError> {
        check_replicated(client, queue).await?;

        let confirmation = match act {
            Act::PauseSchedule => {
                let exists =
                    client.set_schedule_paused(queue, name, true).await.map_err(no_answer)?;
                exists.then_some("Schedule paused.")
            }
            Act::ResumeSchedule => {
                let exists =
                    client.set_schedule_paused(queue, name, false).await.map_err(no_answer)?;
                exists.then_some("Schedule resumed.")
            }
            Act::RunSchedule => match client.run_schedule(queue, name).await.map_err(no_answer)? {
                Some(PushOutcome::Added(_)) => Some("Job added."),
                Some(PushOutcome::Known { .. }) => Some("No job added: the last one is not over."),
                None => None,
            },
            _ => return Err(ActError::NotFound("the action is not for a schedule".into())),
        };

        match confirmation {
            Some(text) => Ok(text.into()),
            None => Err(ActError::NotFound("no such schedule".into())),
        }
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
        let changed = changed.map_err(no_answer)?;
        Ok(format!("{} {done}.", count_jobs(changed)))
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
        let job = single_job(action)?;
        let was_delayed = client.run_now(queue, job).await.map_err(no_answer)?;
        if was_delayed {
            Ok("The job is ready.".into())
        } else {
            Err(ActError::NotFound(
                "no such delayed job: it may have begun already, or wait for a batch".into(),
            ))
        }
    }

    fn single_job(action: &Action) -> Result<JobId, ActError> {
        let job = action.id.as_ref().and_then(|id| id.parse().ok());
        job.ok_or_else(|| ActError::NotFound("the action names no job".into()))
    }

    fn optional_job_id(text: Option<&str>) -> Result<Option<JobId>, ActError> {
        let id = text.map(str::parse::<JobId>).transpose();
        id.map_err(|_| ActError::NotFound("the job id is invalid".into()))
    }

    /// Translates an action for the queues. A retry or a discard names either one job, or a reason together with
    /// `newest`, the last failed job that the user has seen. Jobs that have failed after that one are not affected.
    fn queue_change(action: &Action) -> Result<QueueChange, ActError> {
        let id = optional_job_id(action.id.as_deref())?;
        let newest = optional_job_id(action.newest.as_deref())?;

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

    /// Describes a change that has affected `changed` jobs. A retry or discard that has affected none is an error.
    fn confirmation(action: &Action, changed: usize) -> Result<String, ActError> {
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
