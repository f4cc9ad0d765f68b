//! Makes a name replicated while programs push to their own queues and to keepers.

use std::time::Duration;

use dchan::{Namespace, QueueChange};
use tokio::time::{Instant, sleep, sleep_until};

use super::{admin, open, result_of};
use crate::{
    history::{End, Event, Offer},
    plan::Pauses,
    program::{
        Channel, describe,
        message::{Message, New, headers_of},
        troubles::{give_up_lost_jobs, make_room},
    },
    random::chance,
};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long workers get to make room on full disks.
const FULL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn start(channel: &Channel) {
    let own = channel.clone();
    channel.repeat(format!("the move of {}", channel.name()), 25_000, move || session(own.clone()));
    if channel.own().pauses != Pauses::Never && channel.process.id.machine == 0 {
        channel.process.spawn(keep_resuming(channel.clone()));
    }
}

/// Makes the name replicated, as an operator or as a program that then pushes a job.
async fn session(channel: Channel) -> Option<()> {
    let replicated = Event::Replicated(channel.world.history.now());
    if chance(0.5) {
        return replicate(&channel).await?.ok().map(|_| channel.record(replicated));
    }
    let queue = open::<New>(&channel).await?;
    channel.record(replicated);
    let end = channel.opened(channel.name(), End::Queue);
    let content = channel.fit_to_disks(channel.draw_content());
    let offer = Offer::Push { id: None, unique: None, delay: Duration::ZERO };
    channel.record(Event::Offered(end, content, offer));
    let outcome = queue.push(New::new(content)).headers(headers_of(content)).await;
    channel.record(Event::Pushed(content.id, result_of(&outcome)));
    Some(())
}

/// Ends the pauses whose resume a fault has prevented.
async fn keep_resuming(channel: Channel) {
    let Some(name) = channel.expect("a name", Namespace::new(channel.name())) else {
        return;
    };
    sleep_until(channel.world.calm_at()).await;
    channel.record(Event::Resuming(channel.name()));
    loop {
        channel.node.change_queue(&name, QueueChange::Resume).await;
        sleep(RETRY_DELAY).await;
    }
}

/// Moves the jobs that are left, and waits until they are over.
pub(super) fn conclude(channel: Channel) {
    let what = format!("the last move of {}", channel.name());
    channel.process.clone().spawn_work(what, async move {
        let patience = Instant::now() + FULL_TIMEOUT;
        while let Some(Err(problem)) = replicate(&channel).await {
            if Instant::now() >= patience {
                make_room(&channel, &problem);
            }
            give_up_lost_jobs(&channel).await;
            sleep(RETRY_DELAY).await;
        }
        admin::conclude(&channel).await;
    });
}

async fn replicate(channel: &Channel) -> Option<Result<usize, String>> {
    let name = channel.expect("a name", Namespace::new(channel.name()))?;
    let moved = channel.node.replicate_queue(&name).await.map_err(|error| describe(&error));
    channel.record(Event::Moved(moved.clone()));
    Some(moved)
}
