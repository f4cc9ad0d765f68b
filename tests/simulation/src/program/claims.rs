//! Short stories about what a job still claims once it is over: its id, its key, its room and its place in a batch.
//!
//! Each story has a queue of its own and takes one step after the other, so each answer is known in advance. It ends at its
//! first error. The scenario of the other replicated queues checks when a request may fail.

use std::{convert::Infallible, error::Error, time::Duration};

use dchan::{
    Job, JobEnd, JobId, JobStatus, PushError, PushOutcome, ReplicatedPush, ReplicatedQueue,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{
    App,
    troubles::{despite_full_disks, make_room},
};
use crate::{
    history::{Claim, Event, Reply},
    plan::{BACKOFF, Feature},
    random::chance,
};

const KEY: &str = "key";
/// A job with this delay is never due.
const NEVER: Duration = Duration::from_hours(30 * 24);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What the worker does with a job.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Order {
    Succeed,
    Refuse,
}

struct Story {
    app: App,
    began: Duration,
    /// The id for a job or a batch.
    id: JobId,
    queue: ReplicatedQueue<Order>,
}

pub(super) fn start(app: &App) {
    let plan = app.plan();
    let has_queues = plan.channels.iter().any(|channel| channel.has_replicated);
    if has_queues && (plan.has(Feature::JobIds) || plan.has(Feature::UniqueJobs)) {
        let own = app.clone();
        app.repeat("a story of a job".into(), 12_000, move || session(own.clone()));
    }
}

/// Deletes the queues of the stories that faults have ended, so that the overview misses no worker.
pub(super) fn conclude(app: &App) {
    if app.process.id.machine != 0 {
        return;
    }

    for number in app.world.stories.lock().clone() {
        let own = app.clone();
        app.process.spawn_work(format!("the end of the story {number}"), async move {
            // A job counts as running until the leader has given up on its worker.
            while let Err(error) = despite_full_disks(|| clear_away(&own, number)).await {
                make_room(&own, &error.to_string());
                sleep(POLL_INTERVAL).await;
            }
        });
    }
}

async fn session(app: App) -> Option<()> {
    let number = app.world.history.next_number();
    app.world.stories.lock().insert(number);

    let worker = app.node.worker(&queue_name(number));
    let working = worker.run(|job: Job<Order>| async move {
        if matches!(*job, Order::Refuse) {
            job.refuse("refused");
        }
        Ok::<_, Infallible>(())
    });
    tokio::select! {
        biased;
        told = app.while_active(Story::tell(app.clone(), number)) => told??,
        ended = working => return app.expect("running a story", ended),
    }
    clear_away(&app, number).await.ok()
}

async fn clear_away(app: &App, number: u64) -> Result<(), Box<dyn Error + Send + Sync>> {
    app.node.jobs::<Order>(&queue_name(number)).await?.delete().await?;
    app.node.batch(id_of(number)).forget().await?;
    app.world.stories.lock().remove(&number);
    Ok(())
}

fn queue_name(number: u64) -> String {
    format!("story{number}")
}

fn id_of(number: u64) -> JobId {
    JobId(number.into())
}

impl Story {
    async fn tell(app: App, number: u64) -> Option<()> {
        let began = app.world.history.now();
        let plot = fastrand::u8(..6);

        let mut open = app.node.jobs(&queue_name(number)).retry_after(BACKOFF.0..=BACKOFF.1);
        if plot == 0 {
            open = open.at_most(1);
        }
        let story = Self { queue: open.await.ok()?, app, began, id: id_of(number) };

        match plot {
            0 => story.fill_bound_with_failure().await,
            1 | 2 => story.push_key_of_failure().await,
            3 => story.replace_member().await,
            _ => story.push_id_again().await,
        }
    }

    async fn push_id_again(&self) -> Option<()> {
        let push = || self.queue.push(Order::Succeed).id(self.id);
        push().after(NEVER).await.ok()?;
        let is_removed = if chance(0.5) {
            self.queue.cancel(self.id).await.ok()? == JobStatus::Cancelled
        } else {
            self.queue.discard(self.id).await.ok()?
        };
        is_removed.then_some(())?;

        if chance(0.3) {
            self.claim(Claim::IdOfRemovedJob, push().remember(Duration::ZERO)).await?;
            self.wait_until_done(self.id).await?;
            self.claim(Claim::IdOfForgottenJob, push().after(NEVER)).await?;
        } else {
            self.claim(Claim::IdOfRemovedJob, push()).await?;
            self.wait_until_done(self.id).await?;
            self.claim(Claim::IdOfDoneJob(self.id), push()).await?;
        }
        Some(())
    }

    async fn push_key_of_failure(&self) -> Option<()> {
        let failed = self.queue.push(Order::Refuse).unique(KEY).await.ok()?.id();
        self.wait_until_failed(failed).await?;
        let push = || self.queue.push(Order::Succeed).unique(KEY).after(NEVER);

        let claim = if chance(0.5) {
            Claim::KeyOfNewerJob(self.claim(Claim::KeyOfFailedJob, push()).await?)
        } else {
            Claim::KeyOfRetriedJob(failed)
        };

        // The retried job must not fail again before the next push.
        self.queue.pause().await.ok()?;
        self.queue.retry(failed).await.ok()?.then_some(())?;
        self.linger().await;
        self.claim(claim, push()).await.map(drop)
    }

    async fn fill_bound_with_failure(&self) -> Option<()> {
        let failed = self.queue.push(Order::Refuse).await.ok()?.id();
        self.wait_until_failed(failed).await?;

        let push = self.queue.push(Order::Succeed).after(NEVER);
        self.claim(Claim::RoomOfFailedJob, push).await.map(drop)
    }

    async fn replace_member(&self) -> Option<()> {
        let member = || self.queue.push(Order::Succeed).unique(KEY).batch(self.id);
        member().after(NEVER).await.ok()?;
        let follow_up = self.queue.push(Order::Succeed).after_batch(self.id).await.ok()?.id();
        self.linger().await;
        member().replace().await.ok()?;

        let reply = match self.queue.outcome(follow_up).await.ok()? {
            JobEnd::Done => Reply::Done,
            _ => Reply::NotDone,
        };
        self.app
            .record(Event::Claimed(self.began, Claim::FollowUpOfReplacedMember, reply));
        Some(())
    }

    /// Records the answer to a push, and returns the id of the job that it has added or met.
    async fn claim(&self, claim: Claim, push: ReplicatedPush<Order>) -> Option<JobId> {
        let (reply, id) = match push.await {
            Ok(PushOutcome::Added(id)) => (Reply::Added, Some(id)),
            Ok(PushOutcome::Known { id, .. }) => (Reply::Known(id), Some(id)),
            Err(PushError::Full { .. }) => (Reply::AtBound, None),
            Err(_) => return None,
        };
        self.app.record(Event::Claimed(self.began, claim, reply));
        id
    }

    async fn wait_until_done(&self, job: JobId) -> Option<()> {
        let end = self.queue.outcome(job).await.ok()?;
        self.linger().await;
        (end == JobEnd::Done).then_some(())
    }

    async fn wait_until_failed(&self, job: JobId) -> Option<()> {
        let end = self.queue.outcome(job).await.ok()?;
        self.linger().await;
        matches!(end, JobEnd::Failed(_)).then_some(())
    }

    /// Leaves time for a checkpoint, a restart or a failover between two steps.
    async fn linger(&self) {
        if chance(0.5) {
            self.app.pause(4000).await;
        }
    }
}
