//! Subscribers that open a receiver and then ask the publisher for a broadcast, which they must get.
//!
//! They come and go quickly, which must not hold up the broadcasts.

use std::{future::pending, time::Duration};

use dchan::RecvError;
use tokio::time::timeout;

use super::App;
use crate::{history::Event, plan::Feature, random::chance};

const CHANNEL: &str = "news";
const SERVICE: &str = "announce";
/// How long the call, and then the broadcast, may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn start(app: &App) {
    if !app.plan().has(Feature::Subscriptions) {
        return;
    }
    if app.process.id.machine + 1 == app.plan().machines.len() {
        app.process.spawn(publish(app.clone()));
    }
    let own = app.clone();
    app.repeat("a subscriber".into(), 5000, move || subscribe(own.clone()));
}

async fn publish(app: App) {
    let opened = app.node.sender::<u64>(CHANNEL).await;
    let Some(sender) = app.expect("opening a sender", opened) else {
        return;
    };
    let handler = move |number: u64| {
        let sender = sender.clone();
        async move { sender.broadcast(number).await.is_ok() }
    };
    let _open = app.expect("opening a server", app.node.serve(SERVICE, handler).await);
    pending().await
}

async fn subscribe(app: App) -> Option<()> {
    let client = app.expect("opening a client", app.node.client::<u64, bool>(SERVICE).await)?;
    app.expect("waiting for a server", app.while_active(client.wait_for_servers(1)).await?)?;
    if chance(0.03) {
        app.process.spawn_work("short subscriptions".into(), churn(app.clone()));
    }
    let (began, number) = (app.world.history.now(), app.next_id().0);
    let opened = app.while_active(app.node.receiver::<u64>(CHANNEL)).await?;
    let mut news = app.expect("opening a receiver", opened)?;
    let answer = client.call(number).within(ANSWER_TIMEOUT).await;
    let arrival = async {
        loop {
            let next = match news.recv().await {
                // The model demands a cause if the broadcast does not follow.
                Err(RecvError::Gap) => continue,
                next => app.expect("recv", next).flatten(),
            };
            match next {
                Some(found) if found == number => return true,
                Some(_) => {}
                None => return false,
            }
        }
    };
    let result = match answer {
        Ok(true) => Ok(timeout(ANSWER_TIMEOUT, arrival).await.unwrap_or(false)),
        other => other,
    };
    app.record(Event::Subscribed(began, result));
    Some(())
}

/// Opens a new receiver every few milliseconds, for longer than a broadcast may take.
async fn churn(app: App) {
    for _ in 0..100 {
        let own = app.clone();
        app.process.spawn_work("a short subscription".into(), async move {
            let _open = own.while_active(own.node.receiver::<u64>(CHANNEL).may_miss()).await;
            own.pause(200).await;
        });
        if !app.pause(30).await {
            return;
        }
    }
}
