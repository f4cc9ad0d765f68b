//! `dchan backup` and `dchan restore`.

use std::path::Path;

use anyhow::anyhow;
use dchan::{Backup, BackupError, Node, QueueError};

use crate::{
    args::{BackupArgs, NodeArgs, RestoreArgs},
    escape::Escaped,
    exit::{Exit, Failure},
    node::{shut_down, start_viewer},
    output::write_to_stdout,
    plural::count,
    progress::Progress,
    schedule::{change_failure, rfc_3339},
    stop::Stop,
};

const NEXT_STEP: &str = "Jobs that were done since then will run again.\n\
    The queues and their schedules are paused until `dchan restore --resume`.";

/// Runs `dchan backup`.
pub(crate) async fn run(args: BackupArgs, stop: Stop) -> Result<Exit, Failure> {
    refuse_dash(&args.file)?;
    with_node(&args.node, &stop, "stopped: no backup is written", async |node| {
        Ok(format!("backed up {}\n", transfer(node.backup(&args.file), &args.file).await?))
    })
    .await
}

/// Runs `dchan restore`.
pub(crate) async fn restore(args: RestoreArgs, stop: Stop) -> Result<Exit, Failure> {
    args.file.as_deref().map(refuse_dash).transpose()?;
    with_node(&args.node, &stop, "stopped: repeat the command to finish it", async |node| {
        match &args.file {
            Some(file) => {
                Ok(format!("restored {}\n{NEXT_STEP}\n", transfer(node.restore(file), file).await?))
            }
            None => match node.resume_restored().await.map_err(change_failure)? {
                0 => {
                    Err(Failure::new(Exit::NotAllTaken, anyhow!("no restore waits to be resumed")))
                }
                queues => Ok(format!("resumed the restore of {}\n", count(queues as u64, "queue"))),
            },
        }
    })
    .await
}

fn refuse_dash(file: &Path) -> Result<(), Failure> {
    if file == Path::new("-") {
        return Err(Failure::new(
            Exit::Usage,
            anyhow!("a backup needs a file, and cannot use stdin or stdout"),
        ));
    }
    Ok(())
}

/// Joins the cluster, and prints what `work` returns. `if_stopped` says what holds after a signal.
async fn with_node(
    args: &NodeArgs,
    stop: &Stop,
    if_stopped: &'static str,
    work: impl AsyncFnOnce(&Node) -> Result<String, Failure>,
) -> Result<Exit, Failure> {
    let node = start_viewer(args, stop).await?;
    let text = stop.interrupt(work(&node), if_stopped).await;
    shut_down(node).await;
    write_to_stdout(text??, stop).await?;
    Ok(Exit::Done)
}

/// Writes or restores a backup with a progress bar, and describes its contents.
async fn transfer(backup: Backup, file: &Path) -> Result<String, Failure> {
    let progress = Progress::of_backup();
    let summary = backup.on_progress(move |jobs, all| progress.set(jobs, all)).await;
    let summary = summary.map_err(|error| {
        let exit = match error {
            BackupError::Invalid(_) | BackupError::Queues(QueueError::Refused(_)) => {
                Exit::NotAllTaken
            }
            _ => Exit::Broken,
        };
        Failure::new(exit, anyhow!("{}", Escaped(&format!("{}: {error}", file.display()))))
    })?;
    Ok(format!(
        "{} with {}, {} and {}, as of {}",
        count(summary.queues, "queue"),
        count(summary.jobs, "job"),
        count(summary.schedules, "schedule"),
        count(summary.remembered, "remembered id"),
        rfc_3339(summary.taken_at).unwrap_or("a time after the year 9999".into()),
    ))
}
