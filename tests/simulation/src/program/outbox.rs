//! Pushes the rows of an outbox to a bounded queue, as its relays do.
//!
//! There is no database, and so no lock. Every process pushes all rows, like a relay that has read them before a freeze.

use std::time::Duration;

use dchan::{
    Headers, JobId, JobState, QueueError, ReplicatedQueue, core::StoredMessage,
    internal::queue_client,
};
use dchan_jobs::internal::{ClientError, Destination, Fate, Item, OrderedPusher, Push, millis};
use futures::future::try_join_all;
use tokio::time::sleep;

use super::{App, tasks::KEEP_OUTCOMES, troubles::despite_full_disks};
use crate::{
    history::{Event, OutboxEvent},
    plan::outbox::{BOUND, QUEUE, ROWS, has_key},
};

struct Relay<'a> {
    app: &'a App,
    queue: ReplicatedQueue<usize>,
    pusher: OrderedPusher<'a>,
    /// The first row that this relay has no confirmation for.
    next: usize,
}

pub(super) fn start(app: &App) {
    if !app.plan().has_outbox() {
        return;
    }

    let own = app.clone();
    app.repeat("a relay".into(), 4000, move || relay_until_error(own.clone()));
}

pub(super) fn conclude(app: &App) {
    if !app.plan().has_outbox() || app.process.id.machine != 0 {
        return;
    }

    let own = app.clone();
    app.process.spawn_work("the last relay".into(), async move {
        finish(&own).await;
    });
}

/// The scenario of the other replicated queues checks when a request may fail.
async fn relay_until_error(app: App) -> Option<()> {
    let queue = app.node.jobs(QUEUE).at_most(BOUND).await.ok()?;
    let mut relay = Relay::new(&app, queue);
    while relay.next < ROWS && app.pause(3000).await {
        relay.push().await.ok()?;
        relay.make_room(2).await.ok()?;
    }
    Some(())
}

async fn finish(app: &App) -> Option<()> {
    let opened =
        despite_full_disks(|| app.node.jobs(QUEUE).at_most(ROWS as u64).into_future()).await;
    let mut relay = Relay::new(app, app.expect("opening the outbox's queue", opened)?);
    while relay.next < ROWS {
        // A relay keeps trying. If that never helps, the run fails as a hang.
        let _is_repeated = relay.push().await;
        sleep(Duration::from_millis(200)).await;
    }

    app.expect("listing the outbox's queue", relay.make_room(0).await)?;
    app.record(Event::Outbox(OutboxEvent::Finished));
    app.expect(
        "emptying the outbox's queue",
        relay.queue.change(dchan::QueueChange::DiscardAll(None)).await,
    )?;
    Some(())
}

impl<'a> Relay<'a> {
    fn new(app: &'a App, queue: ReplicatedQueue<usize>) -> Self {
        Self { app, queue, pusher: OrderedPusher::new(queue_client(&app.node)), next: 0 }
    }

    async fn push(&mut self) -> Result<(), ClientError> {
        let items: Vec<_> = (self.next..ROWS).map(|row| self.item(row)).collect();
        let fates = self.pusher.push(&items).await?;

        let confirmed = fates
            .iter()
            .take_while(|fate| matches!(fate, Fate::Added | Fate::Known))
            .count();
        self.app.record(Event::Outbox(OutboxEvent::Pushed(self.next, fates)));
        self.next += confirmed;
        Ok(())
    }

    fn item(&self, row: usize) -> Item {
        let mut push = Push::new(id_of(row));
        push.job.remember = millis(KEEP_OUTCOMES);
        push.job.unique = has_key(row).then(|| "key".into());

        let message = StoredMessage::new(&row).expect("a number can be encoded");
        let destination = Destination::Queue(self.queue.name().clone());
        self.pusher
            .item(destination, push, &Headers::default(), &message)
            .expect("the row is valid")
    }

    /// Lists the queue, and discards up to so many jobs. The first row stays, and keeps its key.
    async fn make_room(&self, most: usize) -> Result<(), QueueError> {
        let jobs = self.queue.jobs(JobState::Waiting, None, usize::MAX).await?;
        let rows = jobs.iter().map(|job| (job.id.0 as usize - 1, job.number)).collect();
        self.app.record(Event::Outbox(OutboxEvent::Listed(rows)));

        let later = jobs.iter().filter(|job| job.id != id_of(0));
        try_join_all(later.take(most).map(|job| self.queue.discard(job.id))).await?;
        Ok(())
    }
}

/// The ids begin with 1, because the nil id is refused.
fn id_of(row: usize) -> JobId {
    JobId(row as u128 + 1)
}
