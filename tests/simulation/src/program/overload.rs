//! A producer without a worker that fills the founders' memory, and a queue with a bound.

use dchan::{JobId, PushError, PushOutcome, QueueChange, ReplicatedPush, ReplicatedQueue};
use futures::future::join_all;

use super::{App, troubles::despite_full_disks};
use crate::{
    history::{Admitted, Event},
    plan::overload::{BOUND, BOUNDED, KEY_LEN, RUNAWAY},
    random::chance,
};

pub(super) fn start(app: &App) {
    if !app.plan().has_overload {
        return;
    }
    let own = app.clone();
    app.repeat("the runaway producer".into(), 1500, move || run_away(own.clone()));
    let own = app.clone();
    app.repeat("a push to the bounded queue".into(), 1500, move || push_and_discard(own.clone()));
    let own = app.clone();
    app.repeat("a list for the bounded queue".into(), 4000, move || push_list(own.clone()));
}

/// Empties both queues, after which there must be memory for the large one again.
pub(super) fn conclude(app: &App) {
    if !app.plan().has_overload || app.process.id.machine != 0 {
        return;
    }
    let app = app.clone();
    app.process
        .clone()
        .spawn_work("emptying the queues of overload".into(), async move {
            for name in [RUNAWAY, BOUNDED] {
                empty(&app, name).await;
            }
        });
}

async fn empty(app: &App, name: &'static str) -> Option<()> {
    let opened = despite_full_disks(|| app.node.jobs::<()>(name).into_future()).await;
    let queue = app.expect("opening a queue of overload", opened)?;
    let discard_all = || despite_full_disks(|| queue.change(QueueChange::DiscardAll(None)));
    app.expect("discarding", discard_all().await)?;

    let admitted = admitted(&queue.push(()).await);
    if matches!(admitted, Admitted::NoMemory | Admitted::AtBound) {
        app.record(Event::Unexpected(format!("the empty queue {name} answers {admitted:?}")));
    }
    app.expect("discarding", discard_all().await).map(drop)
}

async fn run_away(app: App) -> Option<()> {
    let queue = app.node.jobs::<()>(RUNAWAY).await.ok()?;
    let pushes = (0..6).map(async |_| {
        let id = JobId(app.next_id().0.into());
        let key = format!("{:0KEY_LEN$}", id.0);
        if push(&app, RUNAWAY, id, queue.push(()).unique(&key)).await == Admitted::Yes
            && chance(0.2)
        {
            app.pause(2000).await;
            push(&app, RUNAWAY, id, queue.push(()).unique(&key)).await;
        }
    });
    join_all(pushes).await;
    Some(())
}

async fn push_and_discard(app: App) -> Option<()> {
    let queue = app.node.jobs::<()>(BOUNDED).at_most(BOUND as u64).await.ok()?;
    let pushes = (0..2).map(async |_| {
        let id = JobId(app.next_id().0.into());
        let admitted = if chance(0.3) {
            // One that is dropped may still be added, which the model assumes of every push without an answer.
            app.while_active(push(&app, BOUNDED, id, queue.push(()).wait_for_room())).await
        } else {
            Some(push(&app, BOUNDED, id, queue.push(())).await)
        };
        if admitted == Some(Admitted::Yes) {
            discard_later(&app, &queue, id).await;
        }
    });
    join_all(pushes).await;
    Some(())
}

/// Pushes a list that does not fit, while other processes make room. Only its first jobs may be added.
async fn push_list(app: App) -> Option<()> {
    let queue = app.node.jobs::<()>(BOUNDED).at_most(BOUND as u64).await.ok()?;
    let base = JobId(app.next_id().0.into());
    let ids: Vec<_> = (0..3 * BOUND).map(|position| base.child(&position.to_string())).collect();
    for id in &ids {
        app.record(Event::OverloadOffered(BOUNDED, *id));
    }

    let (added, errors) = match queue.push_all(vec![(); ids.len()]).ids(base).await {
        Ok(added) => (added, Vec::new()),
        Err(error) => (error.added, error.errors),
    };
    if !ids.starts_with(&added) {
        app.record(Event::Unexpected(format!("the list {ids:?} has added {added:?}")));
    }

    let mut results = vec![Admitted::Yes; added.len()];
    results.extend(errors.into_iter().map(|error| admitted(&Err(error))));
    // Jobs that were skipped can come before those that are unconfirmed.
    let of_rest = if results.contains(&Admitted::Perhaps) {
        Admitted::Perhaps
    } else {
        Admitted::No
    };
    results.resize(ids.len(), of_rest);
    // The later jobs come first, so that they cannot excuse the refusal.
    for (id, result) in ids.iter().zip(results).rev() {
        app.record(Event::OverloadPushed(BOUNDED, *id, result));
    }

    join_all(added.iter().map(|id| discard_later(&app, &queue, *id))).await;
    Some(())
}

async fn discard_later(app: &App, queue: &ReplicatedQueue<()>, id: JobId) {
    app.pause(2000).await;
    app.record(Event::OverloadDiscarding(id));
    // A new leader answers `false` for a job that is lent, until it knows that no worker has it.
    if matches!(queue.discard(id).await, Ok(true)) {
        app.record(Event::OverloadDiscarded(id));
    }
}

async fn push(app: &App, queue: &'static str, id: JobId, push: ReplicatedPush<()>) -> Admitted {
    app.record(Event::OverloadOffered(queue, id));
    let admitted = admitted(&push.id(id).await);
    app.record(Event::OverloadPushed(queue, id, admitted));
    admitted
}

fn admitted(pushed: &Result<PushOutcome, PushError<()>>) -> Admitted {
    match pushed {
        Ok(_) => Admitted::Yes,
        Err(PushError::Unconfirmed { .. }) => Admitted::Perhaps,
        Err(PushError::Full { .. }) => Admitted::AtBound,
        Err(PushError::Disk { reason, .. }) if reason.contains("--max-memory") => {
            Admitted::NoMemory
        }
        Err(_) => Admitted::No,
    }
}
