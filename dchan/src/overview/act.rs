//! Applies the actions of `dchan top` and the web page to queues, jobs, groups and schedules.

use super::{ActError, Action, Overview};

#[cfg(feature = "queue")]
mod queues {
    use dchan_core::{JobId, Namespace};
    use dchan_jobs::{
        JobStatus, PushOutcome, QueueChange,
        internal::{Change, Client, ClientError, Condition, Scan, Selection},
    };

    use super::*;
    use crate::overview::{Act, reasons::Cursor};

    /// Has the leader of the queues make a change. Returns the confirmation for the user.
    pub(in crate::overview) async fn act(
        overview: &Overview,
        action: &Action,
    ) -> Result<String, ActError> {
        let queue = Namespace::new(&action.channel).map_err(|_| no_queue(action))?;
        let client = overview.client();

        // A cluster that has never had a queue has no leader to ask.
        let is_in_use = client.is_in_use().await.map_err(no_answer)?;
        if !is_in_use || client.status(&queue).await.map_err(no_answer)?.is_none() {
            return Err(no_queue(action));
        }

        if matches!(action.act, Act::RetryShown | Act::DiscardShown) || action.cursor.is_some() {
            return change_shown(client, &queue, action).await;
        }
        if let Some(name) = &action.schedule {
            return change_schedule(client, &queue, name, action.act).await;
        }
        if let Some(group) = &action.group {
            return change_group(client, &queue, group, action).await;
        }

        match action.act {
            Act::Cancel => cancel(client, &queue, action).await,
            Act::RunNow => run_now(client, &queue, action).await,
            _ => change_queue(client, &queue, action).await,
        }
    }

    /// Makes a change that is limited to what the user has seen. It refuses any field that it would have to ignore.
    async fn change_shown(
        client: &Client,
        queue: &Namespace,
        action: &Action,
    ) -> Result<String, ActError> {
        let has_other_target = action.id.is_some()
            || action.group.is_some()
            || action.newest.is_some()
            || action.schedule.is_some();

        match (&action.reason, &action.cursor) {
            (Some(reason), Some(cursor)) if !has_other_target => {
                change_reason(client, queue, action.act, reason, cursor).await
            }
            _ => Err(ActError::NotFound("expected only `reason` with `cursor`".into())),
        }
    }

    /// Retries or discards the jobs that a row has counted.
    async fn change_reason(
        client: &Client,
        queue: &Namespace,
        act: Act,
        reason: &str,
        cursor: &str,
    ) -> Result<String, ActError> {
        let (change, done) = match act {
            Act::RetryShown => (Change::Retry, "requeued"),
            Act::DiscardShown => (Change::Discard, "discarded"),
            _ => {
                return Err(ActError::NotFound(
                    "a cursor needs `retry-shown` or `discard-shown`".into(),
                ));
            }
        };
        let Some(Cursor { count, until }) = Cursor::parse(cursor) else {
            return Err(ActError::NotFound("the cursor is invalid".into()));
        };

        let counted = Condition::Counted { reason: reason.into(), until };
        let selection = Selection::new(queue.clone()).and(counted);
        let mut scan = Scan::new(client, selection).at_most(count);
        let changed = scan.change_all(change).await.map_err(no_answer)?;
        if changed == 0 {
            return Err(ActError::NotFound(none_left(change).into()));
        }
        Ok(format!("{} {done}.", count_jobs(changed)))
    }

    fn none_left(change: Change) -> &'static str {
        if change == Change::Retry {
            "these jobs are retried or discarded already, or are follow-ups of incomplete batches"
        } else {
            "these jobs are retried or discarded already"
        }
    }

    async fn change_schedule(
        client: &Client,
        queue: &Namespace,
        name: &str,
        act: Act,
    ) -> Result<String, ActError> {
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

        let (changed, done) = match action.act {
            Act::Cancel => (client.cancel_group(queue, group).await, "cancelled"),
            Act::Retry => (client.retry_group(queue, group).await, "requeued"),
            _ => return Err(ActError::NotFound("a group can only be retried or cancelled".into())),
        };
        let changed = changed.map_err(no_answer)?;
        Ok(format!("{} {done}.", count_jobs(changed)))
    }

    async fn cancel(
        client: &Client,
        queue: &Namespace,
        action: &Action,
    ) -> Result<String, ActError> {
        let job = single_job(action)?;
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

    async fn change_queue(
        client: &Client,
        queue: &Namespace,
        action: &Action,
    ) -> Result<String, ActError> {
        match client.change(queue, queue_change(action)?).await.map_err(no_answer)? {
            Some(changed) => confirmation(action, changed),
            None => Err(no_queue(action)),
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
#[expect(clippy::unused_async, reason = "with queues, it waits for their leader")]
pub(super) async fn act(_overview: &Overview, action: &Action) -> Result<String, ActError> {
    Err(no_queue(action))
}

fn no_queue(action: &Action) -> ActError {
    ActError::NotFound(format!("there is no queue {}", action.channel))
}
