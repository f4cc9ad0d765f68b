//! What an operator does with replicated queues, from any node: inspect, pause, retry and discard.

use std::time::Duration;

use dchan::{Headers, JobId, JobState, QueueError, ReplicatedQueue};
use futures::{StreamExt, stream};
use tokio::time::sleep;

use super::open;
use crate::{
    history::{Answer, Change, Effect, Event, MessageId},
    plan::{Feature, Focus},
    program::{
        Channel, describe,
        message::{Message, New},
    },
    random::{chance, pick},
};

/// The number of recent jobs among which one is inspected or changed.
const RECENT_JOBS: usize = 30;
/// The number of jobs that a deposed leader probably does not know.
const NEWEST_JOBS: usize = 8;
/// The number of jobs whose state is asked for at the end.
const LAST_QUESTIONS: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

struct Admin<'a> {
    channel: &'a Channel,
    queue: &'a ReplicatedQueue<New>,
}

pub(super) fn start(channel: &Channel) {
    let is_pauser =
        channel.own().has_pauses && channel.process.id.machine == channel.plan().machines.len() - 1;
    if is_pauser {
        let own = channel.clone();
        channel.repeat("a pause of a replicated queue".into(), 6000, move || pause(own.clone()));
    }
    if chance(0.6) {
        let own = channel.clone();
        channel.repeat("an inspection of a queue".into(), 2000, move || inspect(own.clone()));
    }
    if channel.plan().focus == Some(Focus::Replicated) && chance(0.5) {
        let own = channel.clone();
        channel.repeat("a look at the newest jobs".into(), 1000, move || follow(own.clone()));
    }
}

/// Waits until only failed jobs are left. The first machine then records these, and the states of some jobs.
pub(super) async fn conclude(channel: &Channel) -> Option<()> {
    let queue = &open(channel).await?;
    let admin = Admin { channel, queue };
    loop {
        if channel.own().has_pauses {
            admin.change(Change::Resume).await;
        }
        let counts = channel.expect("counting jobs", queue.counts().await)?;
        if counts.waiting + counts.delayed + counts.running == 0 {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    let failed = queue.jobs(JobState::Failed, None, usize::MAX).await;
    let failed = channel.expect("listing jobs", failed)?;
    // Each machine knows that its own last job is over, so each lists the failed jobs. One reads the older ones.
    let is_first = channel.process.id.machine == 0;
    let skipped = if is_first { 0 } else { failed.len().saturating_sub(8) };
    let record = async |job: JobId| {
        admin.read(job).await.inspect(|id| channel.record(Event::LeftFailed(*id)));
    };
    let failed: Vec<_> = failed[skipped..].iter().map(|job| record(job.id)).collect();
    stream::iter(failed).buffer_unordered(16).count().await;
    if is_first {
        let jobs = fastrand::choose_multiple(admin.pushed(usize::MAX), LAST_QUESTIONS);
        let questions: Vec<_> = jobs.into_iter().map(|job| admin.ask_state(job)).collect();
        stream::iter(questions).buffer_unordered(16).count().await;
    }
    Some(())
}

async fn pause(channel: Channel) -> Option<()> {
    let admin = Admin { channel: &channel, queue: &open(&channel).await? };
    admin.change(Change::Pause).await;
    channel.pause(pick(&[2000, 12_000])).await;
    admin.ask(admin.queue.is_paused(), Answer::IsPaused).await;
    admin.change(Change::Resume).await;
    Some(())
}

async fn inspect(channel: Channel) -> Option<()> {
    let admin = Admin { channel: &channel, queue: &open(&channel).await? };
    while channel.pause(700).await {
        let Some(job) = admin.draw_job().await else {
            continue;
        };
        match fastrand::u8(..9) {
            0 => _ = admin.ask(admin.queue.counts(), Answer::Counts).await,
            1 => _ = admin.read(job).await,
            2 => _ = admin.ask(admin.queue.is_paused(), Answer::IsPaused).await,
            3..5 if channel.plan().has(Feature::QueueChanges) => {
                admin.change(pick(&[Change::Retry(job), Change::Discard(job)])).await;
            }
            5 => admin.look_up().await,
            _ => admin.ask_state(job).await,
        }
    }
    Some(())
}

/// Asks for the jobs that any node has just pushed. It changes nothing, so it goes on asking a leader that cannot commit.
async fn follow(channel: Channel) -> Option<()> {
    let admin = Admin { channel: &channel, queue: &open(&channel).await? };
    while channel.pause(1500).await {
        if let Some(job) = fastrand::choice(admin.pushed(NEWEST_JOBS)) {
            admin.ask_state(job).await;
        }
    }
    Some(())
}

impl Admin<'_> {
    /// Returns a recent job, or one that the queue lists.
    async fn draw_job(&self) -> Option<JobId> {
        if chance(0.6) {
            return fastrand::choice(self.pushed(RECENT_JOBS));
        }
        let state = pick(&[JobState::Waiting, JobState::Delayed, JobState::Failed]);
        let since = self.channel.world.history.now();
        let listed = match self.queue.jobs(state, None, RECENT_JOBS).await {
            Ok(listed) => listed,
            // The founders answer, but a frozen worker keeps a new leader from knowing the waiting jobs.
            Err(QueueError::NoQuorum(why)) if why.contains("are waiting") => return None,
            Err(error) => {
                self.on_error(since, &error);
                return None;
            }
        };

        let ids: Vec<_> = listed.iter().map(|job| job.id).collect();
        if state == JobState::Waiting {
            self.record(since, Answer::Waiting(ids.clone()));
        }
        fastrand::choice(ids)
    }

    /// Returns the ids of the newest pushes of all processes.
    fn pushed(&self, most: usize) -> Vec<JobId> {
        let all = self.channel.world.replicated_jobs.lock();
        let own = all.iter().rev().filter(|(queue, _)| *queue == self.channel.name());
        own.map(|(_, id)| *id).take(most).collect()
    }

    /// Looks for the queue in the list of all queues.
    async fn look_up(&self) {
        let since = self.channel.world.history.now();
        let Some(all) = self.or_record(self.channel.node.queues()).await else {
            return;
        };

        match all.iter().find(|status| status.name.as_str() == self.channel.name()) {
            Some(status) => {
                self.record(since, Answer::Counts(status.jobs));
                self.record(since, Answer::IsPaused(status.is_paused));
            }
            None => self.record(since, Answer::Unlisted),
        }
    }

    async fn ask_state(&self, job: JobId) {
        self.ask(self.queue.state(job), |status| Answer::Status(job, status)).await;
    }

    async fn read(&self, job: JobId) -> Option<MessageId> {
        let since = self.channel.world.history.now();
        let content = self.or_record(self.queue.read(job)).await??.content(&Headers::default());
        self.record(since, Answer::Read(job, content));
        Some(content.id)
    }

    async fn ask<T>(
        &self,
        question: impl Future<Output = Result<T, QueueError>>,
        answer: impl FnOnce(T) -> Answer,
    ) {
        let since = self.channel.world.history.now();
        if let Some(result) = self.or_record(question).await {
            self.record(since, answer(result));
        }
    }

    /// Returns the result of a request, or records its error.
    async fn or_record<T>(
        &self,
        request: impl Future<Output = Result<T, QueueError>>,
    ) -> Option<T> {
        let since = self.channel.world.history.now();
        request.await.inspect_err(|error| self.on_error(since, error)).ok()
    }

    fn on_error(&self, since: Duration, error: &QueueError) {
        self.record(since, Answer::Failed(describe(error)));
    }

    fn record(&self, since: Duration, answer: Answer) {
        self.channel.record(Event::Asked(self.channel.name(), since, answer));
    }

    async fn change(&self, change: Change) {
        let (channel, history) = (self.channel, &self.channel.world.history);
        let (number, since) = (history.next_number(), history.now());
        channel.record(Event::Changing(number, channel.name(), change));
        let result = match change {
            Change::Retry(job) => self.queue.retry(job).await,
            Change::Discard(job) => self.queue.discard(job).await,
            Change::Pause => self.queue.pause().await.map(|()| true),
            Change::Resume => self.queue.resume().await.map(|()| true),
        };
        let effect = match result.inspect_err(|error| self.on_error(since, error)) {
            Ok(true) => Effect::Applied,
            Err(QueueError::Unconfirmed(_)) => Effect::Unknown,
            Ok(false) | Err(_) => Effect::None,
        };
        channel.record(Event::Changed(number, change, effect));
    }
}
