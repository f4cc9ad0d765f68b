//! Private channels: a request carries a sender, through which the server sends numbers.

use std::{
    future::{pending, ready},
    panic::{AssertUnwindSafe, resume_unwind},
};

use dchan::{RecvError, Sender};
use futures::FutureExt;

use super::App;
use crate::{
    history::{Event, PrivateEnd},
    plan::Feature,
    random::{chance, pick},
};

const SERVICE: &str = "count";

/// How many numbers to send, whether to panic after them, and where to send them.
type Request = (u64, bool, Sender<u64>);

pub(super) fn start(app: &App) {
    if !app.plan().has(Feature::PrivateChannels) {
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
        let writing = AssertUnwindSafe(write(own.clone(), request)).catch_unwind();
        own.process
            .spawn_work("the writer of a private channel".into(), writing.map(drop));
        ready(())
    };
    let _open = app.expect("opening a server", app.node.serve(SERVICE, handler).await);
    pending().await
}

async fn write(app: App, (count, panics, sender): Request) {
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

    if panics {
        // Unlike `panic!`, this does not call the hook that fails the run.
        resume_unwind(Box::new("the writer"));
    }
}

async fn read(app: App) -> Option<()> {
    let (began, count) = (app.world.history.now(), fastrand::u64(..20));
    let client = app.expect("opening a client", app.node.client::<Request, ()>(SERVICE).await)?;
    let panics = app.plan().has_streams && chance(0.2);
    let (sender, mut numbers) = if app.plan().has_streams && chance(0.3) {
        app.node.channel_with_capacity::<u64>(pick(&[1, 4]))
    } else {
        app.node.channel::<u64>()
    };

    // The other module on calls checks their errors.
    client.call((count, panics, sender)).await.ok()?;
    let (mut next, wanted) = (0, if chance(0.2) { count / 2 } else { u64::MAX });
    let end = loop {
        if next == wanted {
            break PrivateEnd::Abandoned;
        }
        let number = match numbers.recv().await {
            Err(RecvError::SenderLost { .. }) if panics && next == count => {
                break PrivateEnd::Panicked;
            }
            Err(RecvError::SenderLost { .. }) => break PrivateEnd::SenderLost,
            result => app.expect("recv", result)?,
        };
        match number {
            None if next == count && !panics => break PrivateEnd::Complete,
            None => break PrivateEnd::Short,
            Some(number) if number == next => next += 1,
            Some(number) => {
                app.record(Event::Unexpected(format!(
                    "a private channel has {number} instead of {next}"
                )));
                return None;
            }
        }
    };
    app.record(Event::PrivateEnded(began, end));
    Some(())
}
