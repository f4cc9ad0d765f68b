//! Batches whose producers run again, and whose members fail, expire, add members, and are retried and cancelled.
//! Most follow-ups need a complete batch.

use std::{error::Error, time::Duration};

use dchan::{
    Job, JobId, JobState, JobStatus, OpenQueueError, PushError, QueueChange, QueueError,
    ReplicatedQueue,
};
use futures::future::join_all;
use tokio::time::{sleep, timeout_at};

use super::{
    App,
    replicated::result_of,
    tasks::KEEP_OUTCOMES,
    troubles::{despite_full_disks, make_room},
};
use crate::{
    history::{BatchEvent, Effect, Ending, Event, TaskEnding},
    plan::{
        BACKOFF, Feature,
        batches::{FOLLOW_UPS, MEMBERS, may_be_incomplete},
    },
    random::{chance, pick},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The label of the member that another one adds.
const CHILD: &str = "child";

/// The number of its batch.
type Member = u64;
/// The numbers of its batch and of its push.
type FollowUp = (u64, u64);

/// One batch. Its id and the ids of its members follow from its number, so that any process can produce it.
struct Batch {
    app: App,
    number: u64,
}

pub(super) fn start(app: &App) {
    if !app.plan().has_batches {
        return;
    }

    let own = app.clone();
    app.process.spawn(async move {
        let app = own.clone();
        let worker = own.node.worker(MEMBERS).at_once(pick(&[1, 3]));
        let ended = worker.run(|job: Job<Member>| Batch { app, number: *job }.work(job)).await;
        own.expect("running members", ended);
    });
    let own = app.clone();
    app.process.spawn(async move {
        let app = own.clone();
        let ended = own.node.worker(FOLLOW_UPS).run(|job| follow_up(app, job)).await;
        own.expect("running follow-ups", ended);
    });

    let own = app.clone();
    app.repeat("the producer of a batch".into(), 10_000, move || produce(own.clone()));
    let own = app.clone();
    app.repeat("a change of a member".into(), 3000, move || interfere(own.clone()));
}

pub(super) fn conclude(app: &App) {
    if !app.plan().has_batches || app.process.id.machine != 0 {
        return;
    }

    let own = app.clone();
    app.process.spawn_work("the last batches".into(), async move {
        finish_all(&own).await;
    });
}

/// Runs each producer once more, waits until all members are over, and records how they have ended. It then forces the
/// follow-ups that have not run.
async fn finish_all(app: &App) -> Option<()> {
    let numbers = Vec::from_iter(app.world.batches.lock().keys().copied());
    let batches = numbers.into_iter().map(|number| Batch { app: app.clone(), number });
    let batches = Vec::from_iter(batches);
    join_all(batches.iter().map(Batch::produce_last)).await;

    let members = app.expect("opening", despite_full_disks(|| open_members(app)).await)?;
    let follow_ups = app.expect("opening", despite_full_disks(|| open_follow_ups(app)).await)?;
    drain(app, &members).await?;

    // Members no longer fail, so this completes the batches that have lost none.
    let repaired = batches.iter().filter(|_| chance(0.5));
    let repairs: Vec<_> = repaired.map(|batch| batch.retry_all(&members)).collect();
    join_all(repairs).await;
    drain(app, &members).await?;

    // A retry of all failed jobs must force no follow-up.
    let retried = despite_full_disks(|| follow_ups.change(QueueChange::Retry(None))).await;
    app.expect("retrying follow-ups", retried)?;
    drain(app, &follow_ups).await?;

    join_all(batches.iter().map(|batch| batch.record_end(&members))).await;
    force_all(app, &follow_ups).await?;
    drain(app, &follow_ups).await
}

async fn force_all(app: &App, follow_ups: &ReplicatedQueue<FollowUp>) -> Option<()> {
    let failed = follow_ups.jobs(JobState::Failed, None, usize::MAX).await;
    for job in app.expect("listing follow-ups", failed)? {
        let (batch, _) = app.expect("reading a follow-up", follow_ups.read(job.id).await)??;
        app.record(Event::Batch(batch, BatchEvent::Forcing));
        app.expect("forcing a follow-up", despite_full_disks(|| follow_ups.retry(job.id)).await)?;
    }
    Some(())
}

async fn drain<T>(app: &App, queue: &ReplicatedQueue<T>) -> Option<()> {
    loop {
        let counts = app.expect("counting jobs", queue.counts().await)?;
        if counts.waiting + counts.delayed + counts.running == 0 {
            return Some(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn open_members(app: &App) -> Result<ReplicatedQueue<Member>, OpenQueueError> {
    let open = app.node.jobs(MEMBERS).keep_outcomes(KEEP_OUTCOMES);
    open.attempts(2).retry_after(BACKOFF.0..=BACKOFF.1).await
}

/// A follow-up has so many attempts that faults cannot use them up before it begins.
async fn open_follow_ups(app: &App) -> Result<ReplicatedQueue<FollowUp>, OpenQueueError> {
    app.node.jobs(FOLLOW_UPS).attempts(100).retry_after(BACKOFF.0..=BACKOFF.1).await
}

/// Takes over the batch of a producer that has died, or else produces a recent batch again, or a new one.
async fn produce(app: App) -> Option<()> {
    let orphan = find_orphan(&app);
    let number = orphan.or_else(|| draw_recent(&app).filter(|_| chance(0.25)));
    let number = number.unwrap_or_else(|| app.world.history.next_number());
    let batch = Batch { app: app.clone(), number };

    batch.record(BatchEvent::Producing(orphan.is_some()));
    app.world.batches.lock().insert(number, Some(app.process.clone()));
    batch.produce().await.ok()?;
    app.world.batches.lock().insert(number, None);
    Some(())
}

fn find_orphan(app: &App) -> Option<u64> {
    let batches = app.world.batches.lock();
    let orphan = batches.iter().find(|(_, by)| by.as_ref().is_some_and(|it| !it.is_alive()));
    orphan.map(|(number, _)| *number)
}

fn draw_recent(app: &App) -> Option<u64> {
    fastrand::choice(app.world.batches.lock().keys().rev().take(3).copied())
}

/// Retries a member that has failed, or cancels any. The scenario of the other replicated queues checks when a request may
/// fail.
async fn interfere(app: App) -> Option<()> {
    let batch = Batch { number: draw_recent(&app)?, app };
    let member = fastrand::choice(batch.first_members())?;
    let queue = open_members(&batch.app).await.ok()?;

    if chance(0.3) {
        batch.record(BatchEvent::Cancelling(member));
        queue.cancel(member).await.ok()?;
    } else {
        batch.retry_if_failed(&queue, member).await.ok()?;
    }
    batch.count().await.ok()
}

async fn follow_up(app: App, job: Job<FollowUp>) -> Result<(), QueueError> {
    let (number, push) = *job;
    let batch = Batch { app, number };
    batch.record(BatchEvent::FollowedUp(push));
    batch.count().await
}

impl Batch {
    fn id(&self) -> JobId {
        JobId(self.number.into())
    }

    /// Returns the ids of the members that the producer adds. Some batches have none.
    fn first_members(&self) -> Vec<JobId> {
        (0..self.number % 6)
            .map(|position| self.id().child(&position.to_string()))
            .collect()
    }

    /// Returns the ids of the first members, and of those that these may add.
    fn possible_members(&self) -> Vec<JobId> {
        self.first_members()
            .into_iter()
            .flat_map(|first| [first, first.child(CHILD)])
            .collect()
    }

    async fn produce(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let app = &self.app;
        let members = open_members(app).await?;
        let follow_ups = open_follow_ups(app).await?;

        let ids = self.first_members();
        let push = members.push_all(vec![self.number; ids.len()]);
        let mut push = push.ids(self.id()).remember(KEEP_OUTCOMES).batch(self.id());
        let can_expire = app.is_active() && chance(0.25);
        if can_expire {
            push = push.expires_after(BACKOFF.0 + app.plan().up_to(500));
        }

        let began = app.world.history.now();
        self.record(BatchEvent::Offered(ids, can_expire));
        match push.await {
            Ok(ids) => self.record(BatchEvent::Joined(ids)),
            Err(mut error) => {
                let first = Err(error.errors.remove(0));
                self.record(BatchEvent::NotJoined(began, None, result_of(&first)));
                first?;
            }
        }

        // A kill should find batches that are not closed.
        let is_active = app.pause(pick(&[0, 3000])).await;
        if is_active && app.plan().uses(Feature::PoisonJobs, 0.08) {
            app.process.end(Ending::Killed);
        }

        let began = app.world.history.now();
        let push = app.world.history.next_number();
        let mut closing = follow_ups.push((self.number, push)).after_batch(self.id());
        if may_be_incomplete(self.number) {
            closing = closing.even_if_incomplete();
        }

        self.record(BatchEvent::Closing);
        let closed = closing.await;
        self.record(BatchEvent::Closed(push, began, result_of(&closed)));
        closed?;
        Ok(())
    }

    async fn produce_last(&self) {
        while let Err(error) = despite_full_disks(|| self.produce()).await {
            // A recovery can have lost members before the batch was closed. The model demands that cause.
            if matches!(error.downcast_ref(), Some(PushError::<Member>::Refused { .. })) {
                return;
            }
            make_room(&self.app, &error.to_string());
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn work(self, job: Job<Member>) -> Result<(), &'static str> {
        let app = &self.app;
        let number = app.world.history.next_number();
        self.record(BatchEvent::Began(number, job.id()));
        // It is declared last, so it is dropped before the job.
        let mut attempt = Attempt { batch: &self, number, ending: TaskEnding::Stopped };

        let deadline = app.deadline(pick(&[20, 600, 3000]));
        if timeout_at(deadline, Job::stopping(&job)).await.is_ok() {
            attempt.ending = TaskEnding::Snoozed;
            drop(attempt);
            job.hand_back();
            return Ok(());
        }

        // The last retries may come after the end of the batch, which then takes no further member.
        let share = if app.is_active() { 0.25 } else { 0.6 };
        if self.first_members().contains(&job.id()) && chance(share) {
            self.add_member(job.id().child(CHILD), number).await;
        }

        if app.is_active() && chance(0.4) {
            attempt.ending = TaskEnding::Failed;
            drop(attempt);
            if chance(0.5) {
                return Err("failed");
            }
            job.refuse("refused");
        } else {
            attempt.ending = TaskEnding::Done;
        }
        Ok(())
    }

    async fn add_member(&self, id: JobId, attempt: u64) -> Option<()> {
        let queue = open_members(&self.app).await.ok()?;
        let push = queue.push(self.number).id(id).remember(KEEP_OUTCOMES).batch(self.id());

        let began = self.app.world.history.now();
        self.record(BatchEvent::Offered(vec![id], false));
        self.record(match push.after(self.app.plan().up_to(300)).await {
            Ok(outcome) => BatchEvent::Joined(vec![outcome.id()]),
            failed => BatchEvent::NotJoined(began, Some(attempt), result_of(&failed)),
        });
        Some(())
    }

    async fn retry_all(&self, members: &ReplicatedQueue<Member>) -> Option<()> {
        for member in self.possible_members() {
            let retried = despite_full_disks(|| self.retry_if_failed(members, member)).await;
            self.app.expect("retrying a member", retried)?;
        }
        Some(())
    }

    async fn retry_if_failed(
        &self,
        members: &ReplicatedQueue<Member>,
        member: JobId,
    ) -> Result<(), QueueError> {
        if members.state(member).await? != JobStatus::Failed {
            return Ok(());
        }

        let request = self.app.world.history.next_number();
        self.record(BatchEvent::Retrying(request, member));
        let is_applied = members.retry(member).await?;
        let effect = if is_applied { Effect::Applied } else { Effect::None };
        self.record(BatchEvent::Retried(request, effect));
        Ok(())
    }

    async fn count(&self) -> Result<(), QueueError> {
        let began = self.app.world.history.now();
        let counts = self.app.node.batch(self.id()).counts().await?;
        self.record(BatchEvent::Counted(began, counts));
        Ok(())
    }

    async fn record_end(&self, members: &ReplicatedQueue<Member>) -> Option<()> {
        for id in self.possible_members() {
            let status = self.app.expect("asking for a member", members.state(id).await)?;
            self.record(BatchEvent::Over(id, status));
        }
        self.app.expect("counting a batch", self.count().await)
    }

    fn record(&self, event: BatchEvent) {
        self.app.record(Event::Batch(self.number, event));
    }
}

/// Records the end of an attempt when it is dropped.
struct Attempt<'a> {
    batch: &'a Batch,
    number: u64,
    ending: TaskEnding,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.batch.record(BatchEvent::Ended(self.number, self.ending));
    }
}
