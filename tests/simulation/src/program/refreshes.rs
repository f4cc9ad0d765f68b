//! Pages that change all the time, and a job with `until_begun` after each change. Half of the pushes go as a relay's do.

use std::time::Duration;

use dchan::{
    Headers, Job, JobId, PushOutcome, ReplicatedQueue, core::StoredMessage, internal::queue_client,
};
use dchan_jobs::internal::{Destination, Fate, OrderedPusher, Push, millis};
use futures::future::join_all;
use tokio::time::sleep;

use super::{App, tasks::KEEP_OUTCOMES, troubles::despite_full_disks};
use crate::{
    history::{Event, RefreshEvent},
    plan::BACKOFF,
    random::{chance, pick},
};

pub(super) const QUEUE: &str = "refreshes";
const PAGES: u8 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn start(app: &App) {
    if !app.plan().has_outbox() {
        return;
    }

    let own = app.clone();
    app.process.spawn(async move {
        let handling = own.clone();
        let running = own.node.worker(QUEUE).run(|job| handle(handling, job));
        own.expect("running refreshes", running.await);
    });

    let own = app.clone();
    app.repeat("a change of pages".into(), 3000, move || change_pages(own.clone()));
}

/// Waits until all jobs have run.
pub(super) fn conclude(app: &App) {
    if !app.plan().has_outbox() || app.process.id.machine != 0 {
        return;
    }

    let own = app.clone();
    app.process.spawn_work("the last refreshes".into(), async move {
        wait_until_empty(&own).await;
    });
}

async fn wait_until_empty(app: &App) -> Option<()> {
    let opened = despite_full_disks(|| app.node.jobs::<u8>(QUEUE).into_future()).await;
    let queue = app.expect("opening the queue of refreshes", opened)?;
    loop {
        let counts = app.expect("counting refreshes", queue.counts().await)?;
        if counts.waiting + counts.delayed + counts.running == 0 {
            return Some(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The scenario of the other replicated queues checks when a request may fail.
async fn change_pages(app: App) -> Option<()> {
    let queue = app.node.jobs(QUEUE).retry_after(BACKOFF.0..=BACKOFF.1).await.ok()?;
    let pages: Vec<u8> = (0..fastrand::u8(1..5)).map(|_| fastrand::u8(..PAGES)).collect();
    let change = app.world.history.next_number();

    let are_known = if chance(0.5) {
        relay(&app, &queue, &pages).await?
    } else {
        join_all(pages.iter().map(|page| push(&queue, *page))).await
    };

    for (page, is_known) in pages.into_iter().zip(are_known) {
        if let Some(is_known) = is_known {
            app.record(Event::Refresh(RefreshEvent::Confirmed { page, change, is_known }));
        }
    }
    Some(())
}

/// Returns whether the push is `Known`, or `None` if it has failed.
async fn push(queue: &ReplicatedQueue<u8>, page: u8) -> Option<bool> {
    let outcome = queue.push(page).unique(page.to_string()).until_begun().await.ok()?;
    Some(matches!(outcome, PushOutcome::Known { .. }))
}

/// Like [`push`], for the rows of one pass of a relay.
async fn relay(app: &App, queue: &ReplicatedQueue<u8>, pages: &[u8]) -> Option<Vec<Option<bool>>> {
    let mut pusher = OrderedPusher::new(queue_client(&app.node));
    let mut items = Vec::new();
    for page in pages {
        let mut push = Push::new(JobId(app.world.history.next_number().into()));
        push.job.remember = millis(KEEP_OUTCOMES);
        push.job.unique = Some(page.to_string().into());
        push.until_begun = true;

        let destination = Destination::Queue(queue.name().clone());
        let message = StoredMessage::new(page).expect("a number can be encoded");
        let item = pusher.item(destination, push, &Headers::default(), &message);
        items.push(item.expect("the row is valid"));
    }

    let fates = pusher.push(&items).await.ok()?;
    let are_known = fates.iter().map(|fate| match fate {
        Fate::Added => Some(false),
        Fate::Known => Some(true),
        _ => None,
    });
    Some(are_known.collect())
}

async fn handle(app: App, job: Job<u8>) -> Result<(), &'static str> {
    let number = app.world.history.next_number();
    app.record(Event::Refresh(RefreshEvent::Began { page: *job, job: job.id(), number }));
    sleep(app.plan().up_to(pick(&[20, 1500]))).await;

    match fastrand::u8(..8) {
        _ if !app.is_active() => {}
        0 => job.snooze(app.plan().up_to(1000)),
        1 => job.hand_back(),
        _ => {}
    }
    Ok(())
}
