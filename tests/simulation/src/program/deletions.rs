//! Creates queues, gives them jobs, and deletes them.

use std::time::Duration;

use dchan::{JobCounts, QueueError};

use super::App;
use crate::{
    history::{Deletion, Effect, Event},
    plan::Feature,
};

/// The jobs are never due, so the overview misses no worker for those that a fault leaves behind.
const DELAY: Duration = Duration::from_hours(30 * 24);

pub(super) fn start(app: &App) {
    let plan = app.plan();
    let has_queues = plan.channels.iter().any(|channel| channel.has_replicated);
    if has_queues && plan.uses(Feature::QueueChanges, 0.4) {
        let own = app.clone();
        app.repeat("a deletion of a queue".into(), 10_000, move || session(own.clone()));
    }
}

/// The scenario of the other replicated queues checks when a request may fail.
async fn session(app: App) -> Option<()> {
    let since = app.world.history.now();
    let name = format!("temporary{}", app.world.history.next_number());
    let queue = app.node.jobs::<()>(&name).await.ok()?;
    let pushed = fastrand::usize(..4);
    for _ in 0..pushed {
        queue.push(()).after(DELAY).await.ok()?;
    }

    let effect = match queue.delete().await {
        Ok(_) => Effect::Applied,
        Err(QueueError::Unconfirmed(_)) => Effect::Unknown,
        Err(_) => Effect::None,
    };

    let all = app.node.queues().await.ok()?;
    let status = all.iter().find(|status| status.name.as_str() == name);
    let listed = status.map(|status| total(status.jobs));

    let queue = app.node.jobs::<()>(&name).await.ok()?;
    let reopened = total(queue.counts().await.ok()?);
    app.record(Event::Deleted(Deletion { since, pushed, effect, listed, reopened }));
    Some(())
}

fn total(counts: JobCounts) -> usize {
    counts.waiting + counts.delayed + counts.running + counts.failed
}
