//! What an operator does with queues: inspect, pause, retry, discard, and remove those that are damaged.

use std::time::Duration;

use dchan::{Headers, JobId, JobState, Namespace, Queue, QueueChange};
use dchan_core::internal::fs;
use tokio::time::{sleep, sleep_until};

use super::{
    Channel,
    message::{Message, New},
    queues::open,
};
use crate::{
    history::{Event, MessageId},
    plan::{Feature, Pauses},
    random::{chance, pick},
};

/// The time between attempts to open a queue. The node publishes a fault within a second.
const REOPEN_DELAY: Duration = Duration::from_secs(2);
/// The overview shows a new problem after 5 s, and takes a snapshot every second.
const MAX_SNAPSHOTS: usize = 20;
/// The maximum number of jobs in each state that an inspection reads.
const MAX_LISTED: usize = 12;

pub(super) fn start(channel: &Channel) {
    let (own, machine) = (channel.own(), channel.process.id.machine);
    if own.has_queue && channel.plan().machines[machine].has_disk {
        let what = format!("opening the queue {}", own.name);
        channel.process.spawn_work(what, look_after(channel.clone()));
    }
    if own.has_queue && own.pauses == Pauses::Everywhere && machine == 0 {
        let own = channel.clone();
        channel.repeat("a change of a queue".into(), 6000, move || pause_everywhere(own.clone()));
    }
}

/// Records and discards the failed jobs, which are all that may be left.
pub(super) fn conclude(channel: &Channel) {
    if !channel.own().has_queue || !channel.plan().machines[channel.process.id.machine].has_disk {
        return;
    }
    let channel = channel.clone();
    channel.process.clone().spawn_work("the last inspection".into(), async move {
        let Some(queue) = open::<New>(&channel).await else {
            return;
        };
        for (job, id) in list(&queue, JobState::Failed, usize::MAX) {
            channel.record(Event::LeftFailed(id));
            if queue.discard(job) {
                channel.record(Event::Discarded(id));
            }
        }
    });
}

/// Opens the queue on this node's disk, changes it now and then, and leaves it running.
async fn look_after(channel: Channel) {
    // A keeper does not need its program for the queues of other nodes.
    if channel.plan().machines[channel.process.id.machine].is_keeper && chance(0.4) {
        sleep_until(channel.world.calm_at()).await;
    }
    let queue = open_or_replace(&channel).await;
    let name = channel.name();
    while channel.pause(1500).await {
        let listed = [JobState::Waiting, JobState::Delayed]
            .map(|state| list(&queue, state, MAX_LISTED).into_iter().map(|(_, id)| id).collect());
        channel.record(Event::Inspected(name, queue.counts(), listed));
        if channel.plan().uses(Feature::QueueChanges, 0.5) {
            change_one(&channel, &queue);
        }
        if channel.own().pauses == Pauses::Locally && chance(0.3) {
            if queue.is_paused() {
                channel.record(Event::Resuming(name));
                queue.resume();
            } else {
                queue.pause();
                channel.record(Event::Paused(name));
            }
        }
    }
    // A change that is under way when the active time ends may still pause the queue.
    channel.record(Event::Resuming(name));
    if channel.own().pauses != Pauses::Never {
        channel.process.spawn(async move {
            loop {
                queue.resume();
                sleep(REOPEN_DELAY).await;
            }
        });
    }
}

/// Opens a queue. If it is damaged, checks that the overview says so, and gives up its jobs.
async fn open_or_replace(channel: &Channel) -> Queue<New> {
    loop {
        if let Some(queue) = open(channel).await {
            return queue;
        }
        sleep(REOPEN_DELAY).await;
        let name = channel.name();
        let faults = channel.node.metrics().queue_faults;
        if !faults
            .iter()
            .any(|(queue, why)| queue.as_str() == name && why.contains("is damaged"))
        {
            continue;
        }
        channel.record(Event::QueueAbandoned(name, shows_fault(channel).await));
        let dir = channel.process.machine.queue_dir(name);
        channel.expect("removing a queue", fs::remove_dir_all(&dir));
    }
}

async fn shows_fault(channel: &Channel) -> bool {
    let mut overview = channel.node.overview();
    for _ in 0..MAX_SNAPSHOTS {
        if overview
            .next()
            .await
            .troubles
            .iter()
            .any(|trouble| trouble.kind == "queue-fault")
        {
            return true;
        }
    }
    false
}

fn change_one(channel: &Channel, queue: &Queue<New>) {
    let state = pick(&[JobState::Waiting, JobState::Delayed, JobState::Failed, JobState::Failed]);
    let Some((job, id)) = fastrand::choice(list(queue, state, MAX_LISTED)) else {
        return;
    };
    if state != JobState::Waiting && chance(0.6) {
        channel.record(Event::Retried(id));
        queue.retry(job);
    } else if queue.discard(job) {
        channel.record(Event::Discarded(id));
    }
}

async fn pause_everywhere(channel: Channel) -> Option<()> {
    let name = channel.expect("a name", Namespace::new(channel.name()))?;
    let answers = channel.node.change_queue(&name, QueueChange::Pause).await;
    if answers.iter().all(|(_, answer)| answer.is_ok()) {
        channel.record(Event::Paused(channel.name()));
    }
    channel.pause(if channel.own().is_moving { 15_000 } else { 4000 }).await;
    channel.record(Event::Resuming(channel.name()));
    // Nodes that miss this resume their queues when the active time ends.
    channel.node.change_queue(&name, QueueChange::Resume).await;
    Some(())
}

fn list(queue: &Queue<New>, state: JobState, most: usize) -> Vec<(JobId, MessageId)> {
    let read = |id| Some((id, queue.read(id)?.content(&Headers::default()).id));
    queue
        .jobs(state, None, most)
        .into_iter()
        .filter_map(|job| read(job.id))
        .collect()
}
