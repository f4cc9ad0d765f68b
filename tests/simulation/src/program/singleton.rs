//! A singleton that all processes offer, and that sometimes returns.

use std::time::Duration;

use dchan::{Lease, SingletonError};
use tokio::time::sleep;

use super::App;
use crate::{
    history::{Event, SingletonEvent},
    random::chance,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn start(app: &App) {
    if !app.plan().has_extended_tasks() {
        return;
    }
    let app = app.clone();
    app.process.clone().spawn(async move {
        app.pause(4000).await;
        if let Err(SingletonError::Refused(reason)) =
            app.node.singleton("one").run(|lease| hold(&app, lease)).await
        {
            app.record(Event::Unexpected(format!("the singleton is refused: {reason}")));
        }
    });
}

/// Waits until the singleton has a holder.
pub(super) fn conclude(app: &App) {
    if !app.plan().has_extended_tasks() || app.process.id.machine != 0 {
        return;
    }
    let world = app.world.clone();
    app.process.spawn_work("the wait for the singleton".into(), async move {
        while !world.leases.lock().iter().any(Lease::is_valid) {
            sleep(POLL_INTERVAL).await;
        }
    });
}

async fn hold(app: &App, lease: Lease) -> Result<(), &'static str> {
    let valid = app
        .world
        .leases
        .lock()
        .iter()
        .filter(|it| it.is_valid())
        .map(Lease::token)
        .collect();
    app.world.leases.lock().push(lease.clone());
    app.record(Event::Singleton(SingletonEvent::Began(lease.token(), valid)));
    while !(app.is_active() && chance(0.1)) {
        sleep(POLL_INTERVAL).await;
        app.record(Event::Singleton(SingletonEvent::Polled(lease.token())));
    }
    Ok(())
}
