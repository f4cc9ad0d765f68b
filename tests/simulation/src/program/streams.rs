//! Private channels: a request carries a sender, through which the server streams numbers.

use std::future::{pending, ready};

use dchan::{RecvError, Sender};

use super::App;
use crate::{
    history::{Event, StreamEnd},
    plan::Feature,
    random::{chance, pick},
};

const SERVICE: &str = "count";

/// How many numbers to send, and where.
type Request = (u64, Sender<u64>);

pub(super) fn start(app: &App) {
    if !app.plan().has(Feature::Streams) {
        return;
    }
    if app.process.id.machine % 2 == 1 {
        app.process.spawn(serve(app.clone()));
    }
    let own = app.clone();
    app.repeat("a private channel".into(), 4000, move || read(own.clone()));
}

async fn serve(app: App) {
    let own = app.clone();
    let handler = move |request: Request| {
        own.process.spawn_work("a stream".into(), write(own.clone(), request));
        ready(())
    };
    let _open = app.expect("opening a server", app.node.serve(SERVICE, handler).await);
    pending().await
}

async fn write(app: App, (count, sender): Request) {
    let gap = pick(&[0, 200]);
    for number in 0..count {
        // The receiver may be gone, which it knows itself.
        if sender.send(number).await.is_err() {
            return;
        }
        if gap > 0 {
            app.pause(gap).await;
        }
    }
}

async fn read(app: App) -> Option<()> {
    let (began, count) = (app.world.history.now(), fastrand::u64(..20));
    let client = app.expect("opening a client", app.node.client::<Request, ()>(SERVICE).await)?;
    let (sender, mut numbers) = app.node.channel::<u64>();
    // The other module on calls checks their errors.
    client.call((count, sender)).await.ok()?;
    let (mut next, wanted) = (0, if chance(0.2) { count / 2 } else { u64::MAX });
    let end = loop {
        if next == wanted {
            break StreamEnd::Abandoned;
        }
        let number = match numbers.recv().await {
            Err(RecvError::SenderLost { .. }) => break StreamEnd::SenderLost,
            result => app.expect("recv", result)?,
        };
        match number {
            None if next == count => break StreamEnd::Complete,
            None => break StreamEnd::Short,
            Some(number) if number == next => next += 1,
            Some(number) => {
                app.record(Event::Unexpected(format!("a stream has {number} instead of {next}")));
                return None;
            }
        }
    };
    app.record(Event::StreamEnded(began, end));
    Some(())
}
