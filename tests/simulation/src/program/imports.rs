//! Named receivers that read in batches until their senders are done.
//!
//! A call has a sender opened in some process. Another one is opened here, and finishes at once.

use std::{future::pending, time::Duration};

use dchan::{Receiver, RecvError};
use tokio::time::timeout;

use super::App;
use crate::{
    history::Event,
    plan::Feature,
    random::{chance, pick},
};

const SERVICE: &str = "export";
const BATCH_LEN: usize = 4;
/// How long each side waits for the other.
const PATIENCE: Duration = Duration::from_secs(8);

pub(super) fn start(app: &App) {
    if !app.plan().has(Feature::Subscriptions) {
        return;
    }

    app.process.spawn(serve(app.clone()));
    let own = app.clone();
    app.repeat("an import".into(), 8000, move || import(own.clone()));
}

async fn serve(app: App) {
    let own = app.clone();
    let handler = move |(name, rows): (String, u64)| export(own.clone(), name, rows);
    let _open = app.expect("opening a server", app.node.serve(SERVICE, handler).await);
    pending().await
}

/// Returns once the sender is open. It sends its rows in the background.
async fn export(app: App, name: String, rows: u64) -> Option<()> {
    let sender = app.expect("opening a sender", app.node.sender::<u64>(&name).await)?;
    app.process.spawn(async move {
        for row in 0..rows {
            // The receiver notices the rows that are missing.
            if sender.send_timeout(row, PATIENCE).await.is_err() {
                return;
            }
        }
    });
    Some(())
}

async fn import(app: App) -> Option<()> {
    let opened = app.node.client::<(String, u64), Option<()>>(SERVICE).await;
    let client = app.expect("opening a client", opened)?;
    let began = app.world.history.now();
    let name = format!("rows {}", app.next_id().0);

    let mut opening = app.node.receiver::<u64>(&name);
    if chance(0.5) {
        opening = opening.settle_on_next();
    }
    let mut receiver = app.expect("opening a receiver", app.while_active(opening).await?)?;
    receiver.close_when_done();

    // After a call that has failed, it is unknown whether there is a sender. Its rows are read all the same.
    let rows: u64 = pick(&[0, 1, 10]);
    let answer = client.call((name.clone(), rows)).within(PATIENCE).await;
    if chance(0.5) {
        export(app.clone(), name, 0).await?;
    }

    let read = timeout(PATIENCE, read_all(&mut receiver)).await;
    if answer == Ok(Some(())) {
        app.record(Event::Imported(began, rows, read.ok().and_then(Result::ok)));
    }
    Some(())
}

async fn read_all(receiver: &mut Receiver<u64>) -> Result<Vec<u64>, RecvError> {
    let mut rows = Vec::new();
    loop {
        let waiting = receiver.len().min(BATCH_LEN);
        let count = receiver.recv_many(&mut rows, BATCH_LEN).await?;
        assert!((waiting..=BATCH_LEN).contains(&count), "`recv_many` returns {count} of {waiting}");
        if count == 0 {
            return Ok(rows);
        }
    }
}
