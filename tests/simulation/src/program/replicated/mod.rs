//! Pushes to replicated queues from all nodes, with ids, unique keys and delays.

mod admin;

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use dchan::{JobId, OpenQueueError, PushError, PushOutcome, ReplicatedQueue};
use futures::future::join_all;
use tokio::time::timeout;

use super::{
    Channel, describe,
    message::{Message, New, Old, headers_of},
    troubles::despite_full_disks,
};
use crate::{
    history::{Answer, Content, End, EndId, Event, Offer, PushOptions, PushResult},
    plan::{BACKOFF, FULL_SIZE_SEGMENT, Feature},
    random::{chance, pick},
    world::Machine,
};

/// The size of the jobs of a flood, which fills segments and sometimes the disks.
const FLOOD_JOB_BYTES: usize = 60_000;

pub(super) fn start(channel: &Channel) {
    if !channel.own().has_replicated {
        return;
    }
    for _ in 0..pick(&[0, 1, 1, 2]) {
        let own = channel.clone();
        channel.repeat(format!("a push to {}", channel.name()), 3000, move || {
            let channel = own.clone();
            async move {
                if channel.is_old() {
                    session::<Old>(channel).await
                } else {
                    session::<New>(channel).await
                }
            }
        });
    }
    admin::start(channel);
}

/// Pushes one more job, which the leader must answer now that the faults have ended, and waits until all jobs are over.
pub(super) fn conclude(channel: &Channel) {
    if !channel.own().has_replicated {
        return;
    }
    let channel = channel.clone();
    let what = format!("the last jobs of the replicated queue {}", channel.name());
    channel.process.clone().spawn_work(what, async move {
        let Some(queue) = open_last::<New>(&channel).await else {
            return channel.record(Event::Unexpected("a replicated queue does not open".into()));
        };
        let end = channel.opened(channel.name(), End::Queue);
        if let Some(Err(error @ (PushError::NoQuorum { .. } | PushError::Unconfirmed { .. }))) =
            push(&channel, end, &queue, channel.draw_content()).await
        {
            channel.on_error("the last push", &error);
        }
        admin::conclude(&channel).await;
    });
}

/// Opens the queue with the settings of the plan. A failure is recorded.
async fn open<T: Message>(channel: &Channel) -> Option<ReplicatedQueue<T>> {
    try_open(channel).await.ok()
}

/// Like [`open`], once the faults have ended.
async fn open_last<T: Message>(channel: &Channel) -> Option<ReplicatedQueue<T>> {
    despite_full_disks(|| try_open(channel)).await.ok()
}

async fn try_open<T: Message>(channel: &Channel) -> Result<ReplicatedQueue<T>, OpenQueueError> {
    let open = channel.node.jobs::<T>(channel.name());
    let mut open = open.retry_after(BACKOFF.0..=BACKOFF.1);
    let since = channel.world.history.now();
    let lowers = channel.own().attempts_from.map(|from| since >= from);
    if lowers != Some(false) {
        open = open.attempts(channel.own().max_attempts() as u32);
    }

    let failed = |error: &OpenQueueError| {
        Event::Asked(channel.name(), since, Answer::Failed(describe(error)))
    };
    let queue = open.await.inspect_err(|error| channel.record(failed(error)))?;
    if lowers == Some(true) {
        channel.record(Event::AttemptsLowered(channel.name()));
    }
    Ok(queue)
}

async fn session<T: Message>(channel: Channel) -> Option<()> {
    let queue = open::<T>(&channel).await?;
    let id = channel.opened(channel.name(), End::Queue);
    let is_flood = channel.plan().uses(Feature::Floods, 0.04);
    for _ in 0..fastrand::u8(1..8) {
        let batch = (0..if is_flood { 12 } else { pick(&[1, 1, 2, 8]) }).map(|_| {
            let content = channel.draw_any_content::<T>();
            let len = if is_flood { FLOOD_JOB_BYTES } else { content.len };
            push(&channel, id, &queue, Content { len, ..content })
        });
        join_all(batch.collect::<Vec<_>>()).await;
        if !channel.pause(500).await {
            break;
        }
    }
    Some(())
}

/// Returns `None` if the push is cancelled.
async fn push<T: Message>(
    channel: &Channel,
    end: EndId,
    queue: &ReplicatedQueue<T>,
    content: Content,
) -> Option<Result<PushOutcome, PushError<T>>> {
    let content = channel.fit_to_disks(content);
    let options @ PushOptions { id, unique, delay, remember } = draw_options(channel, content);
    let push = queue.push(T::new(content)).headers(headers_of(content));
    let mut push = push.id(id).after(delay);
    if let Some(time) = remember {
        push = push.remember(time);
    }
    if let Some(key) = unique {
        push = push.unique(key);
    }
    channel.record(Event::Offered(end, content, Offer::Push(options)));
    channel.world.replicated_jobs.lock().push((channel.name(), id));
    let outcome = match channel.is_active() && chance(0.02) {
        true => timeout(channel.plan().up_to(50), push).await.ok()?,
        false => push.await,
    };
    channel.record(Event::Pushed(content.id, result_of(&outcome)));
    Some(outcome)
}

pub(super) fn result_of<T>(outcome: &Result<PushOutcome, PushError<T>>) -> PushResult {
    match outcome {
        Ok(PushOutcome::Added(id)) => PushResult::Added(*id),
        Ok(PushOutcome::Known { id, .. }) => PushResult::Known(*id),
        Err(PushError::Unconfirmed { .. }) => PushResult::Unconfirmed,
        Err(PushError::TooLarge { .. }) => PushResult::TooLarge,
        Err(PushError::Disk { reason, .. }) => PushResult::Full(reason.clone()),
        Err(error) => PushResult::Refused(error.to_string()),
    }
}

impl Channel {
    /// Makes a job small if the disks could otherwise fill up, and their reserve is too small for a large entry.
    fn fit_to_disks(&self, content: Content) -> Content {
        let before = self.world.replicated_bytes.fetch_add(content.len, Relaxed);
        let fits =
            self.plan().segment >= FULL_SIZE_SEGMENT || (before as u64) < Machine::DISK_BYTES / 3;
        Content { len: if fits { content.len } else { content.len % 64 }, ..content }
    }
}

fn draw_options(channel: &Channel, content: Content) -> PushOptions {
    let plan = channel.plan();
    let time = |is_used| if is_used { plan.up_to(5000) } else { Duration::ZERO };
    // All queues use the same few ids and keys. Every other id names one job, so that the model can follow it.
    let is_shared = plan.uses(Feature::JobIds, 0.2);
    let own = PushOptions::SHARED_IDS + u128::from(content.id.0);

    // By default, a job that is done keeps its id for the rest of the run, and that takes memory.
    let default_share = if is_shared { 0.1 } else { 0.5 };
    let has_default_memory = !plan.has_overload && chance(default_share);

    PushOptions {
        id: JobId(if is_shared {
            fastrand::u128(1..PushOptions::SHARED_IDS)
        } else {
            own
        }),
        unique: plan.uses(Feature::UniqueJobs, 0.15).then(|| pick(&["x", "y", "z"])),
        delay: time(plan.uses(Feature::Delays, 0.3)),
        remember: (!has_default_memory).then(|| time(is_shared && chance(0.4))),
    }
}
