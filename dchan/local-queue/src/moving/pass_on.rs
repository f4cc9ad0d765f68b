//! A keeper passes the pushes for a replicated name on to the replicated queue.

use std::{pin::pin, sync::Arc, task::Poll, time::Duration};

use dchan_core::{JobId, Namespace};
use dchan_jobs::{
    PushOutcome,
    internal::{Arrival, ClientError, Outcome, PART_LEN, Settings, millis},
};
use futures::{future::join, poll};
use tokio::{task::coop::unconstrained, time::timeout_at};
use tracing::debug;

use super::transfer::{arriving, origin_of};
use crate::{
    home::Home,
    keepers::{PUSH_TIMEOUT, recent::Turn},
    push::Refusal,
    queues::Queues,
    service::Pushed,
    targets,
};

/// For so long after a move has begun, later pushes wait for the jobs on the disk. After that, they overtake them.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);

impl Queues {
    /// Adds a job to the replicated queue. Jobs are added in the order of their turns.
    pub(crate) async fn pass_on(
        self: &Arc<Self>,
        pushed: Pushed,
        turn: Turn,
    ) -> Result<PushOutcome, Refusal> {
        let (queue, age) = (pushed.queue().clone(), pushed.age);
        let settings = Settings::from(&pushed.settings);
        let job = pushed.into_unstored();
        // The queue on the disk may have keys and ids that the replicated queue does not have yet.
        self.started().await;
        if let Some(home) = self.find(&queue) {
            self.move_automatically(&home);
            home.wait_for_backlog().await;
            if let Some(known) = home.store.find(job.id.0, job.unique.as_deref()).await? {
                return Ok(home.known(JobId(known)));
            }
        }
        if let Some(earlier) = self.recent.find(&queue, job.id, age.unwrap_or_default()) {
            return Ok(earlier);
        }
        let is_repeat = age.is_some_and(|age| !age.is_zero());
        let arrival = Arrival::PassedOn {
            origin: origin_of(&queue, &job),
            within: millis(window(age)),
            is_repeat,
        };
        let (id, is_large) = (job.id, job.size() > PART_LEN as u64 / 2);
        let pushing = self.replicated().client().push(
            &queue,
            arriving(&job, arrival),
            &job.headers,
            job.message,
        );
        let mut pushing =
            pin!(unconstrained(join(self.pass_on_settings(&queue, settings), pushing)));
        // The first poll fixes the position of a job, unless it is sent in parts.
        let first = poll!(&mut pushing);
        let _turn = is_large.then_some(turn);
        let ((), outcome) = match first {
            Poll::Ready(result) => result,
            Poll::Pending => pushing.await,
        };
        match outcome? {
            Outcome::Added | Outcome::Moved => Ok(PushOutcome::Added(id)),
            Outcome::Known { id, state } => Ok(PushOutcome::Known { id, state }),
            other => Err(Refusal::Unconfirmed(format!("the leader has answered {other:?}"))),
        }
    }

    /// Gives the replicated queue those of a pusher's settings that it lacks.
    async fn pass_on_settings(&self, queue: &Namespace, settings: Settings) {
        let sent = &self.replicated_names.settings;
        if settings == sent.lock().get(queue).cloned().unwrap_or_default()
            || settings == Settings::default()
        {
            return;
        }
        match self.replicated().client().adopt(queue, settings.clone(), None).await {
            Ok(()) => _ = sent.lock().insert(queue.clone(), settings),
            Err(error) => {
                debug!(target: targets::MOVING_PASS_ON, %queue, %error, "the settings are passed on with the next push")
            }
        }
    }
}

impl Home {
    async fn wait_for_backlog(&self) {
        let mut backlog = self.departure.backlog.subscribe();
        let began = *backlog.borrow();
        if let Some(began) = began {
            let _is_late =
                timeout_at(began + BACKLOG_TIMEOUT, backlog.wait_for(Option::is_none)).await;
        }
    }
}

/// Returns how long ago a job with the id of a push may have arrived, to count as the same job.
fn window(age: Option<Duration>) -> Duration {
    match age {
        Some(Duration::ZERO) => PUSH_TIMEOUT,
        // This keeper may need as long again to find the leader. Release 0.3 does not tell the age of its retries.
        age => age.unwrap_or(PUSH_TIMEOUT).saturating_add(PUSH_TIMEOUT),
    }
}

impl From<ClientError> for Refusal {
    fn from(error: ClientError) -> Self {
        let context = "the queue is replicated, and";
        match error {
            ClientError::TooLarge { size, limit } => Self::TooLarge { size, limit },
            ClientError::Full(reason)
            | ClientError::AtBound(reason)
            | ClientError::Refused(reason) => Self::Disk(reason),
            ClientError::NoQuorum(reason) | ClientError::Unable(reason) => {
                Self::NoKeeper(format!("{context} {reason}"))
            }
            ClientError::Unconfirmed(reason) => {
                Self::Unconfirmed(format!("{context} {reason}; the job may be stored"))
            }
        }
    }
}
