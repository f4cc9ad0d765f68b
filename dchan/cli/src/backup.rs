//! `dchan backup` and `dchan restore`.

use std::{
    fs::File,
    io::{self, IsTerminal},
    path::Path,
};

use anyhow::anyhow;
use dchan::{Backup, BackupError, BackupSummary, Node, QueueError};
use dchan_core::internal::counted;
use dchan_jobs::internal::{check_backup, copy_backup};
use tempfile::TempPath;
use tokio::task::spawn_blocking;

use crate::{
    args::{BackupArgs, NodeArgs, RestoreArgs},
    errors::{change_failure, write_failure},
    escape::Escaped,
    exit::{Exit, Failure},
    input::is_stdio,
    node::{shut_down, start_viewer},
    output::{stdout, warn_if_stdout_is_public, write_to_stdout},
    pipe::Blocking,
    progress::Progress,
    stderr,
    stop::Stop,
    timestamp::rfc_3339,
};

/// What a successful restore tells the operator.
const NEXT_STEP: &str = "Jobs that were done since then will run again.\n\
    The queues and their schedules are paused until `dchan restore --resume`.";

/// Runs `dchan backup`.
pub(crate) async fn run(args: BackupArgs, stop: Stop) -> Result<Exit, Failure> {
    if !is_stdio(&args.file) {
        let text = write_backup(&args.node, &args.file, &stop).await?;
        return report_done(text, &stop).await;
    }

    if io::stdout().is_terminal() {
        let error = anyhow!("stdout is a terminal: expected a pipe or a file");
        return Err(Failure::new(Exit::Usage, error));
    }
    warn_if_stdout_is_public();

    // The backup goes to a file first, because it begins anew if the leader changes, and a pipe cannot be rewound.
    let temporary = temporary_file()?;
    let text = write_backup(&args.node, &temporary, &stop).await?;

    // The file is removed once it is open, so that a process that is killed during the copy leaves nothing behind.
    let mut file =
        File::open(&temporary).map_err(|error| file_failure(error.into(), &temporary))?;
    drop(temporary);

    let copying = copy_on_thread(move || io::copy(&mut file, &mut Blocking(stdout()?)));
    let copied = stop.interrupt(copying, "stopped: the backup is cut off").await?;
    copied.map_err(|error| write_failure("stdout", error))?;
    stderr::print(&text);
    Ok(Exit::Done)
}

/// Writes a backup to a file, and describes it.
async fn write_backup(args: &NodeArgs, file: &Path, stop: &Stop) -> Result<String, Failure> {
    with_node(args, stop, "stopped: no backup is written", async |node| {
        let contents = transfer(node.backup(file), file).await?;
        Ok(format!("backed up {contents}\n"))
    })
    .await
}

/// Runs `dchan restore`.
pub(crate) async fn restore(args: RestoreArgs, stop: Stop) -> Result<Exit, Failure> {
    const IF_STOPPED: &str = "stopped: repeat the command to finish it";

    // Without a file, the command is `dchan restore --resume`.
    let Some(given) = &args.file else {
        let text = with_node(&args.node, &stop, IF_STOPPED, resume).await?;
        return report_done(text, &stop).await;
    };

    // A restore reads the backup twice, because it checks all of it first. A pipe can be read only once.
    let name = if is_stdio(given) { Path::new("stdin") } else { given };
    let copy = stop
        .interrupt(copy_if_pipe(given, name), "stopped: nothing is restored")
        .await??;
    let file = copy.as_deref().unwrap_or(given);

    if args.check {
        let checking = check_backup(file.into(), args.queues);
        let checked = stop.interrupt(checking, "stopped before it was done").await?;
        let (summary, queues) = checked.map_err(|error| file_failure(error, name))?;

        let mut text = format!("the backup is whole: {}\n", describe(&summary));
        for queue in queues {
            text += &format!("  {}\n", Escaped(queue.as_str()));
        }
        write_to_stdout(text, &stop).await?;
        return Ok(Exit::Done);
    }

    let text = with_node(&args.node, &stop, IF_STOPPED, async |node| {
        let restored = transfer(node.restore(file).only(args.queues), name).await?;
        Ok(format!("restored {restored}\n{NEXT_STEP}\n"))
    })
    .await?;
    report_done(text, &stop).await
}

/// Resumes the queues and schedules that a restore has left paused.
async fn resume(node: &Node) -> Result<String, Failure> {
    match node.resume_restored().await.map_err(change_failure)? {
        0 => Err(Failure::new(Exit::Incomplete, anyhow!("no restore waits to be resumed"))),
        queues => Ok(format!("resumed the restore of {}\n", counted(queues as u64, "queue"))),
    }
}

/// Copies the backup in stdin or a named pipe to a temporary file. Returns `None` for any other path. Errors call the input
/// by this `name`.
async fn copy_if_pipe(given: &Path, name: &Path) -> Result<Option<TempPath>, Failure> {
    #[cfg(unix)]
    let is_pipe = given
        .metadata()
        .is_ok_and(|found| std::os::unix::fs::FileTypeExt::is_fifo(&found.file_type()));
    #[cfg(not(unix))]
    let is_pipe = false;

    if !is_pipe && !is_stdio(given) {
        return Ok(None);
    }
    if !is_pipe && io::stdin().is_terminal() {
        let error = anyhow!("stdin is a terminal: expected a pipe or a file");
        return Err(Failure::new(Exit::Usage, error));
    }

    let copy = temporary_file()?;
    let to = File::create(&copy).map_err(|error| file_failure(error.into(), &copy))?;
    let from = given.to_owned();
    let copying = copy_on_thread(move || {
        if is_pipe {
            copy_backup(File::open(from)?, to)
        } else {
            copy_backup(Blocking(io::stdin()), to)
        }
    });

    match copying.await {
        Ok(()) => Ok(Some(copy)),
        Err(BackupError::File(error)) => {
            let context = format!("cannot copy the backup to {}", copy.display());
            Err(Failure::new(Exit::Broken, anyhow!(error).context(context)))
        }
        Err(error) => Err(file_failure(error, name)),
    }
}

/// Creates a file that only its owner can read, and that is removed when the result is dropped.
fn temporary_file() -> Result<TempPath, Failure> {
    let file = tempfile::Builder::new().prefix("dchan-backup-").suffix(".part").tempfile();
    let file = file.map_err(|error| {
        write_failure("a temporary file, which a pipe needs (see TMPDIR)", error)
    })?;
    Ok(file.into_temp_path())
}

/// Runs a copy that blocks.
async fn copy_on_thread<T: Send + 'static, E: From<io::Error> + Send + 'static>(
    copy: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    spawn_blocking(copy).await.map_err(io::Error::from)?
}

/// Joins the cluster for the time of `work`, and returns its text. `if_stopped` is the error if a signal interrupts it.
async fn with_node(
    args: &NodeArgs,
    stop: &Stop,
    if_stopped: &'static str,
    work: impl AsyncFnOnce(&Node) -> Result<String, Failure>,
) -> Result<String, Failure> {
    let node = start_viewer(args, stop).await?;
    let text = stop.interrupt(work(&node), if_stopped).await;
    shut_down(node).await;
    text?
}

/// Prints what has been done. The command has succeeded even if stdout is closed or full, so the text then goes to
/// stderr.
async fn report_done(text: String, stop: &Stop) -> Result<Exit, Failure> {
    if let Err(failure) = write_to_stdout(text.clone(), stop).await {
        stderr::print(&format!("warning: {:#}\n{text}", failure.error));
    }

    Ok(Exit::Done)
}

/// Writes or restores a backup with a progress bar, and describes its contents.
async fn transfer(backup: Backup, name: &Path) -> Result<String, Failure> {
    let progress = Progress::of_backup();
    let result = backup.on_progress(move |jobs, all| progress.set(jobs, all)).await;
    let summary = result.map_err(|error| file_failure(error, name))?;
    Ok(describe(&summary))
}

/// Returns the failure for a backup or restore of the file with this name.
fn file_failure(error: BackupError, name: &Path) -> Failure {
    let exit = match error {
        BackupError::Invalid(_) | BackupError::Queues(QueueError::Refused(_)) => Exit::Incomplete,
        _ => Exit::Broken,
    };
    Failure::new(exit, anyhow!("{}", Escaped(&format!("{}: {error}", name.display()))))
}

fn describe(summary: &BackupSummary) -> String {
    let mut contents = vec![counted(summary.jobs, "job"), counted(summary.schedules, "schedule")];

    // Scripts read this line, so it stays the same for a cluster without topics and batches.
    if summary.subscriptions > 0 {
        contents.push(counted(summary.subscriptions, "subscription"));
    }
    match summary.batches {
        0 => {}
        1 => contents.push("1 batch".into()),
        batches => contents.push(format!("{batches} batches")),
    }

    format!(
        "{} with {} and {}, as of {}",
        counted(summary.queues, "queue"),
        contents.join(", "),
        counted(summary.remembered, "remembered id"),
        rfc_3339(summary.taken_at).unwrap_or("a time after the year 9999".into()),
    )
}
