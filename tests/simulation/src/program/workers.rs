//! Workers, which finish, fail, refuse and hand back the jobs of senders and queues.

use std::future::pending;

use dchan::{Job, Worker};
use tokio::time::{Instant, timeout_at};

use super::{
    Channel,
    message::{Message, New, Old},
};
use crate::{
    history::{Attempt, End, EndId, Ending, Event, Kind, Outcome},
    plan::{BACKOFF, Feature, Focus},
    random::{chance, pick},
};

/// A steady worker on a prompt channel has so many slots that it always has a free one.
const AMPLE_SLOTS: usize = 1000;

/// The limit of `recv_many`.
const MANY: usize = 3;

/// The longest time for which a long job runs before it hands itself back.
const LONG_JOB_MILLIS: u64 = 20_000;

/// The reasons of failed attempts. Those that the library has for other causes must not change what a failure costs.
const REASONS: [&str; 3] = ["failed", "the worker stopped", "its worker has snoozed it"];

/// An open worker.
struct Session<T: Message> {
    style: Style,
    worker: Worker<T>,
}

/// How a worker treats its jobs.
#[derive(Clone)]
struct Style {
    channel: Channel,
    id: EndId,
    /// The longest time that a job takes, in milliseconds.
    longest_job: u64,
    failure_rate: f64,
}

pub(super) fn start(channel: &Channel) {
    if !channel.own().has_workers {
        return;
    }
    let name = channel.name();
    for _ in 0..if channel.own().has_changing_workers {
        pick(&[0, 1, 1, 2])
    } else {
        0
    } {
        let own = channel.clone();
        channel.repeat(format!("a worker of {name}"), 5000, move || session(own.clone()));
    }
    channel
        .process
        .spawn_work(format!("opening a worker of {name}"), open_steady(channel.clone()));
}

async fn session(channel: Channel) -> Option<()> {
    let (app, slots) = (channel.app.clone(), pick(&[1, 1, 3, 40]));
    match channel.is_old() {
        true => {
            app.while_active(Session::<Old>::open(channel, slots, false))
                .await??
                .run()
                .await
        }
        false => {
            app.while_active(Session::<New>::open(channel, slots, false))
                .await??
                .run()
                .await
        }
    }
}

async fn open_steady(channel: Channel) {
    let is_prompt = channel.own().is_prompt;
    channel.steady_start(is_prompt).await;
    let slots = if is_prompt { AMPLE_SLOTS } else { pick(&[1, 4]) };
    if let Some(mut session) = Session::<New>::open(channel.clone(), slots, true).await {
        channel
            .process
            .spawn(async move { while session.begin_next().await.is_some() {} });
    }
}

impl<T: Message> Session<T> {
    async fn open(channel: Channel, slots: usize, is_steady: bool) -> Option<Self> {
        channel.record(Event::ConsumerOpening(channel.name()));
        let opened = channel.node.worker::<T>(channel.name()).at_once(slots).await;
        let worker = channel.expect("opening a worker", opened)?;
        let id =
            channel.opened(channel.name(), End::Worker { slots, is_old: T::IS_OLD, is_steady });
        let may_fail = !is_steady && channel.plan().has(Feature::FailingJobs);
        let failure_rate = if may_fail { pick(&[0.1, 0.4, 1.0]) } else { 0.0 };
        // A kill should find jobs in progress.
        let is_slow = channel.plan().focus == Some(Focus::Failover) && chance(0.7);
        let longest_job = if is_slow { 4000 } else { pick(&[0, 50, 600, 4000]) };
        Some(Self { style: Style { channel, id, longest_job, failure_rate }, worker })
    }

    async fn run(mut self) -> Option<()> {
        self.work_for_a_while().await?;
        let channel = &self.style.channel;
        let may_idle =
            channel.plan().focus == Some(Focus::Replicated) && channel.own().has_replicated;
        if may_idle && chance(0.4) {
            // The leader may change while its jobs wait in the inbox.
            channel.record(Event::Idle(self.style.id, true));
            channel.pause(7000).await;
            channel.record(Event::Idle(self.style.id, false));
            self.work_for_a_while().await?;
        }
        self.style.channel.record(Event::Closing(self.style.id));
        if chance(0.5) {
            self.worker.close();
            while self.begin_next().await.is_some() {}
        }
        Some(())
    }

    async fn work_for_a_while(&mut self) -> Option<()> {
        let deadline = self.style.channel.deadline(pick(&[100, 3000, 10_000]));
        while let Ok(begun) = timeout_at(deadline, self.begin_next()).await {
            begun?;
        }
        Some(())
    }

    /// Starts a task for each of the next jobs. Returns `None` at the end. Cancel-safe.
    async fn begin_next(&mut self) -> Option<()> {
        let channel = &self.style.channel;
        if chance(0.7) {
            let job = channel.expect("recv", self.worker.recv().await)??;
            self.begin(job);
            return Some(());
        }

        let mut jobs = Vec::new();
        let count = channel.expect("recv_many", self.worker.recv_many(&mut jobs, MANY).await)?;
        assert!(count == jobs.len() && count <= MANY, "`recv_many` returns {count}");
        if count == 0 {
            return None;
        }

        channel.record(Event::TookMany(count));
        for job in jobs {
            self.begin(job);
        }
        Some(())
    }

    fn begin(&self, job: Job<T>) {
        let channel = &self.style.channel;
        let content = job.content(job.headers());
        let attempt = Attempt { from: job.from(), number: job.attempt(), job: Some(job.id()) };
        channel.record(Event::Began(self.style.id, content, attempt));
        if content.kind == Kind::Poison && channel.is_active() {
            channel.process.end(Ending::Killed);
        }
        let what = format!("the job {:?}", content.id);
        channel.process.spawn_work(what, self.style.clone().process(job));
    }
}

impl Style {
    /// Works like a long job, which stops early if its node begins to shut down.
    async fn outlast_leaders(&self, stopping: impl Future<Output = ()>) {
        let deadline = self.channel.deadline(LONG_JOB_MILLIS);
        let since = self.channel.world.history.now();
        let is_told = timeout_at(deadline, stopping).await.is_ok();
        self.channel.record(Event::AwaitedStop { worker: self.id, since, is_told });

        // If only its worker has closed, the job goes on, so that new leaders also find jobs at closing workers.
        while Instant::now() < deadline && self.channel.process.node.lock().is_some() {
            tokio::time::sleep(BACKOFF.0).await;
        }
    }

    async fn process<T: Message>(self, job: Job<T>) {
        let (channel, id) = (&self.channel, job.content(job.headers()).id);
        if self.longest_job > 0 {
            channel.pause(self.longest_job).await;
        }

        // In a series of planned handovers, each shutdown must end in good time.
        let is_shutting_down = channel.process.node.lock().is_none();
        if is_shutting_down && !channel.plan().are_failovers_planned && chance(0.05) {
            channel.record(Event::Outlasting(self.id, id));
            return pending().await;
        }

        let settle = |outcome| channel.record(Event::Settled(self.id, id, outcome));
        if channel.plan().has_failovers && channel.is_active() && chance(0.05) {
            self.outlast_leaders(Job::stopping(&job)).await;
            settle(Outcome::HandedBack);
            return job.hand_back();
        }
        if !channel.is_active() || !chance(self.failure_rate) {
            settle(Outcome::Done);
            let done = job.done();
            if chance(0.3) && done.await {
                channel.record(Event::DoneCounted(id));
            }
            return;
        }
        match fastrand::u8(..8) {
            0 => {
                settle(Outcome::Refused);
                job.refuse("refused");
            }
            1 => {
                // Without a pause, the job could circle within one process while time stands still.
                tokio::time::sleep(BACKOFF.0 / 10).await;
                settle(Outcome::HandedBack);
                job.hand_back();
            }
            2 => {
                let delay = channel.plan().up_to(1500);
                settle(Outcome::Failed(delay));
                job.retry_in(delay);
            }
            3 => {
                settle(Outcome::Failed(BACKOFF.0));
                drop(job);
            }
            _ => {
                settle(Outcome::Failed(BACKOFF.0));
                job.fail(pick(&REASONS));
            }
        }
    }
}
