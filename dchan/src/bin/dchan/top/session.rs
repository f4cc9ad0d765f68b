//! The event loop, which applies snapshots, key presses and timeouts to the screen.

use std::{
    io::{self, IsTerminal},
    pin::pin,
    time::Duration,
};

use anyhow::anyhow;
use dchan::{
    Node,
    overview::{Action, Snapshot},
};
use ratatui::crossterm::event::Event;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    clock, is_answered,
    keys::KeyOutcome,
    look::Capabilities,
    screen::{Screen, events},
    state::{State, TimedSnapshot},
};
use crate::{
    exit::{Exit, Failure},
    node::wait_until_broken,
    stop::Stop,
};

/// The header reports stale data after this time without a response.
const STALE_AFTER: Duration = Duration::from_secs(5);

/// Shows the cluster until the user or a signal ends that.
pub(super) async fn run(node: &Node, stop: &Stop) -> Result<Exit, Failure> {
    match show(node, stop).await {
        // A terminal that closes ends the command as its SIGHUP does, whichever is noticed first.
        Err(failure) if failure.exit == Exit::Broken && !io::stdout().is_terminal() => {
            Ok(Exit::Done)
        }
        shown => shown,
    }
}

async fn show(node: &Node, stop: &Stop) -> Result<Exit, Failure> {
    let (mut snapshots, _following) = follow(node);
    let Some(first) = stop.unless_requested(snapshots.recv()).await? else {
        return Err(Failure::new(Exit::Broken, anyhow!("the node has stopped")));
    };
    let mut state = State::new(news(first), Capabilities::of_terminal());
    let mut screen = Screen::open(stop).map_err(terminal_failure)?;
    let mut events = events().map_err(terminal_failure)?;
    let mut broken = pin!(wait_until_broken(node));
    let (mut actions, mut old_at) = (JoinSet::new(), Instant::now() + STALE_AFTER);
    loop {
        // Keys that wait are pressed first. This future has a thread of its own, so that a terminal that takes nothing does
        // not stop the node.
        if events.is_empty() {
            screen.draw(&state).map_err(terminal_failure)?;
        }
        tokio::select! {
            biased;
            () = stop.requested() => return Ok(Exit::Done),
            failure = &mut broken => return Err(failure),
            Some(event) = events.recv() => match press(&mut state, event.map_err(terminal_failure)?) {
                KeyOutcome::Nothing => {}
                KeyOutcome::Quit => return Ok(Exit::Done),
                KeyOutcome::Do(action) => _ = actions.spawn(act(node.clone(), action)),
            },
            Some(done) = actions.join_next() => {
                state.message = Some(done.unwrap_or_else(|error| format!("Error: {error}")));
            }
            Some(snapshot) = snapshots.recv() => if is_answered(&snapshot) {
                state.update(news(snapshot));
                old_at = Instant::now() + STALE_AFTER;
            },
            () = sleep_until(old_at), if !state.is_old() => state.set_old(),
        }
    }
}

fn terminal_failure(error: io::Error) -> Failure {
    Failure::new(Exit::Broken, anyhow::Error::from(error).context("cannot use the terminal"))
}

/// Takes snapshots in a task of its own: a key does not begin them anew.
fn follow(node: &Node) -> (mpsc::Receiver<Snapshot>, AbortOnDropHandle<()>) {
    let (sender, snapshots) = mpsc::channel(1);
    let mut overview = node.overview();
    let following =
        tokio::spawn(async move { while sender.send(overview.next().await).await.is_ok() {} });
    (snapshots, AbortOnDropHandle::new(following))
}

fn news(snapshot: Snapshot) -> TimedSnapshot {
    TimedSnapshot { snapshot, at: clock::now() }
}

fn press(state: &mut State, event: Event) -> KeyOutcome {
    event.as_key_press_event().map_or(KeyOutcome::Nothing, |key| state.press(key))
}

/// Changes a queue, and returns what is to be said about it.
async fn act(node: Node, action: Action) -> String {
    node.overview()
        .act(&action)
        .await
        .unwrap_or_else(|error| format!("Error: {error}"))
}
