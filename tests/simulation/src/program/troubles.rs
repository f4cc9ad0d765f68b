//! What the overview shows once all work has ended: no problem at first, and then each one that is provoked here
//! (`docs/troubleshooting.md`).

use std::{convert::Infallible, time::Duration};

use dchan::overview::Trouble;
use tokio::time::{Instant, sleep};

use super::{
    App,
    message::{Message, New, Old},
};
use crate::{
    history::{Content, Event, Kind},
    plan::{Clock, FaultKind, Feature},
};

/// How long the overview may take to show a problem, or to drop it.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A worker's failures count for this long, unless it completes a job. The last jobs of a run may fail by chance.
const FAILURES_WINDOW: Duration = Duration::from_secs(60);
/// These problems describe the recent past rather than the present, so they rightly outlast the faults.
const PAST_TROUBLES: [&str; 2] = ["failed", "no-subscriber"];
const SEND_INTERVAL: Duration = Duration::from_millis(50);

/// Checks the overview of `app`. `other` is another node, which has the consumers that cause problems.
pub(crate) async fn check(app: App, other: App) {
    expect_none(&app).await;
    if app.plan().clock == Clock::Virtual && app.plan().uses(Feature::Troubles, 0.4) {
        tokio::join!(
            provoke(&app, "holds-up", "stalled", never_read(&app, &other)),
            provoke(&app, "unreadable", "undecodable", push_unreadable(&app, &other)),
        );
    }
}

async fn expect_none(app: &App) {
    let (mut overview, deadline) = (app.node.overview(), Instant::now() + TIMEOUT);
    loop {
        let mut troubles = overview.next().await.troubles;
        troubles.retain(|trouble| !PAST_TROUBLES.contains(&&*trouble.kind));
        // A connection that has dropped often within the last hour is a problem of the past, too.
        troubles.retain(|trouble| !trouble.what.ends_with("keeps dropping"));
        // So are recent crashes, but no job may still be blamed for them.
        troubles.retain(|trouble| !trouble.why.ends_with("No single job was there each time."));
        // Nobody sets a clock right again.
        let has_jumps =
            app.plan().has_skewed_clocks() || app.plan().faults.contains(&FaultKind::ClockJump);
        troubles.retain(|trouble| trouble.kind != "clock" || !has_jumps);
        // Nobody corrects the options of a founder that was removed.
        let has_changes = |kind: &_| matches!(kind, FaultKind::FounderChange | FaultKind::Disaster);
        let has_changes = app.plan().faults.iter().any(has_changes);
        troubles.retain(|trouble| trouble.kind != "no-vote" || !has_changes);
        // A relay is replaced only by a dial, which backs off for up to a minute.
        troubles.retain(|trouble| !trouble.why.ends_with("relayed by another node."));
        let Some(Trouble { kind, what, why, .. }) = troubles.first() else {
            return;
        };
        if Instant::now() >= deadline - TIMEOUT / 2 {
            make_room(app, why);
        }
        let is_about_failures = matches!(&**kind, "worker-fails" | "all-fail");
        let extension = if is_about_failures {
            FAILURES_WINDOW
        } else {
            Duration::ZERO
        };
        if Instant::now() >= deadline + extension {
            let text = format!("the overview shows {kind}: {what}. {why}");
            return app.record(Event::Unexpected(text));
        }
    }
}

/// Enlarges the disks if a problem says that one is full, as an operator does. The model demands a cause for that.
pub(super) fn make_room(app: &App, problem: &str) {
    if is_about_disks(problem) {
        app.world.enlarge_disks();
        app.record(Event::DisksEnlarged);
    }
}

fn is_about_disks(text: &str) -> bool {
    text.contains("bytes free") || text.contains("the disks of the founders have room")
}

/// Repeats a request for a few seconds while it is refused for lack of room. Members with full disks take longer to catch
/// up after a fault, and the leader refuses all requests until a majority has.
pub(super) async fn despite_full_disks<T, E: ToString, F: Future<Output = Result<T, E>>>(
    request: impl Fn() -> F,
) -> Result<T, E> {
    for _ in 0..5 {
        match request().await {
            Err(error) if is_about_disks(&error.to_string()) => {}
            result => return result,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    request().await
}

/// Runs `cause` until the overview shows a problem of this kind on this channel. A cause ends only if it does not apply.
async fn provoke(
    app: &App,
    kind: &'static str,
    channel: &str,
    cause: impl Future<Output = Option<Infallible>>,
) {
    let is_expected = |trouble: &Trouble| trouble.kind == kind && trouble.what.contains(channel);
    let shown = async {
        let mut overview = app.node.overview();
        while !overview.next().await.troubles.iter().any(is_expected) {}
    };
    tokio::select! {
        biased;
        None = cause => {}
        () = shown => app.record(Event::TroubleShown(kind)),
        () = sleep(TIMEOUT) => app.record(Event::Unexpected(format!("the overview hides {kind}"))),
    }
}

async fn never_read(app: &App, other: &App) -> Option<Infallible> {
    let _unread = other.expect("opening", other.node.receiver::<New>("stalled").await)?;
    let sender = app.expect("opening", app.node.sender::<New>("stalled").await)?;
    loop {
        let message = New::new(Content { len: 100_000, ..app.draw_content() });
        app.expect("broadcast", sender.broadcast(message).await)?;
        sleep(SEND_INTERVAL).await;
    }
}

async fn push_unreadable(app: &App, other: &App) -> Option<Infallible> {
    let mut worker = other.expect("opening", other.node.worker::<Old>("undecodable").await)?;
    let opened = despite_full_disks(|| app.node.jobs::<New>("undecodable").into_future()).await;
    let queue = app.expect("opening", opened)?;
    let job = New::new(Content { kind: Kind::Refunded, len: 0, ..app.draw_content() });
    // The failed jobs of the run may have filled the disks.
    queue.push(job).await.ok()?;
    loop {
        if let Ok(Some(_)) = worker.recv().await {
            other.record(Event::Unexpected("a worker has got a variant that it lacks".into()));
        }
    }
}
