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
    repeats::Repeats,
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
    let Some(first) = stop.unless_stopped(snapshots.recv()).await? else {
        return Err(Failure::new(Exit::Broken, anyhow!("the node has stopped")));
    };

    let mut state = State::new(timed(first), Capabilities::of_terminal());
    let mut screen = Screen::open(stop).map_err(terminal_failure)?;
    let mut events = events().map_err(terminal_failure)?;
    let mut broken = pin!(wait_until_broken(node));
    let mut repeats = Repeats::default();
    let mut actions = JoinSet::new();
    let mut stale_at = Instant::now() + STALE_AFTER;

    loop {
        // Keys that wait are handled before the next drawing. Drawing may block, but that does not stop the node: this future
        // runs on the main thread, and the node's tasks on others.
        if events.is_empty() {
            screen.draw(&state).map_err(terminal_failure)?;
        }

        tokio::select! {
            biased;
            () = stop.requested() => return Ok(Exit::Done),
            failure = &mut broken => return Err(failure),
            Some(event) = events.recv() => {
                let event = event.map_err(terminal_failure)?;
                match on_event(&mut state, &mut repeats, event) {
                    KeyOutcome::Nothing => {}
                    KeyOutcome::Quit => return Ok(Exit::Done),
                    KeyOutcome::Do(action) => {
                        actions.spawn(act(node.clone(), action));
                    }
                }
            }
            Some(done) = actions.join_next() => {
                state.message = Some(done.unwrap_or_else(|error| format!("Error: {error}")));
            }
            Some(snapshot) = snapshots.recv() => {
                // If no node has answered, the last real data stay on the screen, and become stale.
                if is_answered(&snapshot) {
                    state.update(timed(snapshot));
                    stale_at = Instant::now() + STALE_AFTER;
                }
            }
            () = sleep_until(stale_at), if !state.is_stale() => state.set_stale(),
        }
    }
}

fn terminal_failure(error: io::Error) -> Failure {
    Failure::new(Exit::Broken, anyhow::Error::from(error).context("cannot use the terminal"))
}

/// Takes snapshots in a task of its own. Within the event loop, each key would cancel the snapshot in progress.
fn follow(node: &Node) -> (mpsc::Receiver<Snapshot>, AbortOnDropHandle<()>) {
    let (sender, snapshots) = mpsc::channel(1);
    let mut overview = node.overview();

    let following = tokio::spawn(async move {
        loop {
            let snapshot = overview.next().await;
            if sender.send(snapshot).await.is_err() {
                return;
            }
        }
    });

    (snapshots, AbortOnDropHandle::new(following))
}

fn timed(snapshot: Snapshot) -> TimedSnapshot {
    TimedSnapshot { snapshot, at: clock::now() }
}

/// Handles a key press. Any other event, such as a new size of the terminal, only needs the next drawing.
fn on_event(state: &mut State, repeats: &mut Repeats, event: Event) -> KeyOutcome {
    let Some(key) = event.as_key_press_event() else {
        return KeyOutcome::Nothing;
    };

    let now = Instant::now();
    if !repeats.admit(key.code, now) {
        state.message = Some("The key was repeated too soon, so it has counted only once".into());
        return KeyOutcome::Nothing;
    }

    let outcome = state.press(key);
    if matches!(outcome, KeyOutcome::Do(_)) {
        repeats.note_change(key.code, now);
    }
    outcome
}

/// Changes a queue, and returns the message for the footer.
async fn act(node: Node, action: Action) -> String {
    node.overview()
        .act(&action)
        .await
        .unwrap_or_else(|error| format!("Error: {error}"))
}

#[cfg(test)]
mod tests {
    use ratatui::crossterm::event::KeyCode;

    use super::*;
    use crate::top::tests::shop;

    #[tokio::test(start_paused = true)]
    async fn a_repeated_key_makes_one_change() {
        for key in ['r', 'R', 'p'] {
            let mut state = shop();
            state.open("channel/pictures".into());
            let mut repeats = Repeats::default();
            let event = Event::Key(KeyCode::Char(key).into());
            let mut makes_change =
                || matches!(on_event(&mut state, &mut repeats, event.clone()), KeyOutcome::Do(_));

            assert!(makes_change(), "{key}");
            assert!(!makes_change(), "{key}");
            tokio::time::advance(Duration::from_secs(1)).await;
            assert!(makes_change(), "{key}");
        }
    }
}
