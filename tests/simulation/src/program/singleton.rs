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
    if app.plan().format_2().is_none() {
        return;
    }
    let app = app.clone();
    app.process.clone().spawn(async move {
        app.pause(4000).await;
        while let Err(SingletonError::Refused(reason)) =
            app.node.singleton("one").run(|lease| hold(&app, lease)).await
        {
            app.record(Event::Singleton(SingletonEvent::Refused(reason)));
            sleep(4 * POLL_INTERVAL).await;
        }
    });
}

/// Waits until the singleton has a holder, unless the old founder still runs.
pub(super) fn conclude(app: &App) {
    let id = app.process.id;
    if app.plan().format_2().is_none()
        || id.machine != 0
        || (app.plan().has_old_founder() && id.run == 0)
    {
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
