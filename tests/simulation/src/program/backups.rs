//! Backups of all replicated queues, which the model restores.

use dchan::{BackupError, QueueError};

use super::App;
use crate::history::{BackupFile, Event};

/// Takes one backup among publishes and batches. The sessions of tasks take their own.
pub(super) fn start(app: &App) {
    if !(app.plan().has_topics || app.plan().has_batches) || app.process.id.machine != 1 {
        return;
    }

    let own = app.clone();
    app.process.spawn_work("a backup".into(), async move {
        if own.pause(own.plan().active.as_millis() as u64).await {
            back_up(&own).await;
        }
    });
}

pub(super) async fn back_up(app: &App) -> Option<()> {
    // Another thread draws the name, as other runs may have the same seed.
    let dir =
        app.expect("creating a directory", std::thread::spawn(tempfile::tempdir).join().ok()?)?;
    let file = dir.path().join("backup");

    let began = app.world.history.now();
    let written = app.node.backup(&file).await;
    if let Err(BackupError::Queues(QueueError::NoQuorum(_) | QueueError::Refused(_))) = written {
        return None;
    }
    app.expect("a backup", written)?;

    let bytes = app.expect("reading a backup", std::fs::read(&file))?;
    app.record(Event::BackedUp(began, BackupFile(bytes)));
    Some(())
}
