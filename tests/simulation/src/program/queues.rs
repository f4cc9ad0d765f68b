//! Pushes to queues on this node's disk or on keepers, with ids, unique keys and delays.

use std::time::Duration;

use dchan::{JobId, OpenQueueError, PushError, PushOutcome, Queue};
use futures::future::join_all;

use super::{
    Channel, describe,
    message::{Message, New, Old, headers_of},
};
use crate::{
    history::{Content, End, EndId, Event, Offer, PushResult},
    plan::{BACKOFF, Feature},
    random::pick,
    world::Machine,
};

/// The size of the jobs of a flood, which fills segments and sometimes the disk.
const FLOOD_JOB_BYTES: usize = 100_000;

pub(super) fn start(channel: &Channel) {
    if !channel.own().has_queue {
        return;
    }
    let has_disk = channel.plan().machines[channel.process.id.machine].has_disk;
    for _ in 0..if has_disk { pick(&[0, 1]) } else { pick(&[1, 2]) } {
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
}

/// Pushes one more job, which a keeper must answer now that the faults have ended.
pub(super) fn conclude(channel: &Channel) {
    if !channel.own().has_queue || channel.plan().machines[channel.process.id.machine].has_disk {
        return;
    }
    let channel = channel.clone();
    channel.process.clone().spawn_work("the last push".into(), async move {
        let Some(queue) = open::<New>(&channel).await else {
            return;
        };
        let end = channel.opened(channel.name(), End::Queue);
        if let Err(error @ (PushError::NoKeeper { .. } | PushError::Unconfirmed { .. })) =
            push(&channel, end, &queue, channel.draw_content()).await
        {
            channel.on_error("the last push", &error);
        }
    });
}

/// Opens a queue with the settings of the plan. A refusal because of its files is recorded.
pub(super) async fn open<T: Message>(channel: &Channel) -> Option<Queue<T>> {
    let open = channel.node.local_queue::<T>(channel.name()).retry_after(BACKOFF.0..=BACKOFF.1);
    match open.attempts(channel.own().max_attempts() as u8).await {
        Err(error @ OpenQueueError::Store(..)) => {
            channel.record(Event::QueueRefused(channel.name(), describe(&error)));
            None
        }
        opened => channel.expect("opening a queue", opened),
    }
}

async fn session<T: Message>(channel: Channel) -> Option<()> {
    let queue = open::<T>(&channel).await?;
    let id = channel.opened(channel.name(), End::Queue);
    let is_flood = channel.plan().uses(Feature::Floods, 0.04);
    for _ in 0..fastrand::u8(1..8) {
        // The pushes of a batch are in progress together, and must be stored in their order.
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

async fn push<T: Message>(
    channel: &Channel,
    end: EndId,
    queue: &Queue<T>,
    content: Content,
) -> Result<PushOutcome, PushError<T>> {
    let plan = channel.plan();
    let content = if channel.own().is_moving {
        channel.fit_to_disks(content)
    } else {
        content
    };
    // All queues use the same few ids and keys.
    // Jobs with the same id may meet in a move, and the model could not tell which of them is then replaced.
    let id = (!channel.own().is_moving && plan.uses(Feature::JobIds, 0.3))
        .then(|| JobId(fastrand::u128(..8)));
    let unique = plan.uses(Feature::UniqueJobs, 0.2).then(|| pick(&["x", "y", "z"]));
    let delay = if plan.uses(Feature::Delays, 0.3) {
        plan.up_to(5000)
    } else {
        Duration::ZERO
    };
    let mut push = queue.push(T::new(content)).headers(headers_of(content)).after(delay);
    if let Some(id) = id {
        push = push.id(id);
    }
    if let Some(key) = unique {
        push = push.unique(key);
    }
    channel.record(Event::Offered(end, content, Offer::Push { id, unique, delay }));
    let machine = &channel.process.machine;
    let free = machine.disk.free();
    let outcome = push.with_outcome().await;
    let result = match &outcome {
        Ok(PushOutcome::Added(id)) => PushResult::Added(*id),
        Ok(PushOutcome::Known { id, .. }) => PushResult::Known(*id),
        Err(PushError::Unconfirmed { .. }) => PushResult::Unconfirmed,
        Err(PushError::TooLarge { .. }) => PushResult::TooLarge,
        Err(error) => PushResult::Refused(error.to_string()),
    };
    let free = free.max(machine.disk.free());
    if matches!(result, PushResult::Added(_)) && free < Machine::DISK_BYTES / 2 {
        channel.record(Event::StoredWithFree(content.id, free));
    }
    channel.record(Event::Pushed(content.id, result));
    outcome
}
