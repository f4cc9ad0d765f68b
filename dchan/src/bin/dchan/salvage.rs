//! `dchan salvage`: rebuilds damaged queues in a data directory.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use anyhow::anyhow;
use dchan::{
    internal::StoppedQueues,
    salvage::{self, SalvageError, Salvaged},
};

use crate::{
    exit::{Exit, Failure},
    output::write_to_stdout,
    recover::check_owner,
    stop::Stop,
};

/// The text that `--help` prints below the options.
pub(crate) const HELP: &str = "\
Examples:
  dchan salvage /var/lib/dchan
      checks all queues and job copies of a stopped node, and rebuilds the damaged ones
  dchan salvage /var/lib/dchan/queues/mails
      rebuilds one queue that its node could not open; the node may keep running

The replicated queues are rebuilt only on a sole founder. Any other founder replaces a damaged copy by itself.

Exit codes:
  0    all queues can be opened, and all data was readable
  1    all queues can be opened, but some jobs may have been lost or may run again
  2    usage error: DIR is neither a data directory nor a queue, or it belongs to another user
  3    a queue was skipped because a running node has it open
  4    I/O error, or a queue was written by a newer version of dchan
  130  interrupted; run the command again";

#[derive(Debug, clap::Args)]
pub(crate) struct SalvageArgs {
    /// The data directory of a stopped node, or the directory of one queue in it
    #[arg(value_name = "DIR", value_parser = crate::args::path())]
    dir: PathBuf,
}

/// What became of one local queue, or of the replicated queues.
struct Report {
    text: String,
    exit: Exit,
}

/// Runs `dchan salvage`. A queue that cannot be salvaged does not stop the others.
pub(crate) async fn run(args: SalvageArgs, stop: Stop) -> Result<Exit, Failure> {
    let dirs = salvage::queue_dirs(&args.dir).map_err(local_failure)?;
    let has_replicated = StoppedQueues::exist_in(&args.dir);
    if dirs.is_empty() && !has_replicated {
        write_to_stdout(format!("{}: there are no queues\n", args.dir.display()), &stop).await?;
    }

    let mut worst = Exit::Done;
    for dir in dirs {
        let salvaging = tokio::task::spawn_blocking({
            let dir = dir.clone();
            move || salvage_local(&dir)
        });
        let outcome = tokio::select! {
            joined = salvaging => joined.map_err(|error| Failure::new(Exit::Broken, error))?,
            () = stop.requested() => {
                let error = anyhow!("stopped at {}: run the command again", dir.display());
                return Err(Failure::new(Exit::Interrupted, error));
            }
        };
        let exit = print_outcome(outcome, &stop).await?;
        worst = worst.max(exit);
    }

    if has_replicated {
        let salvaging = tokio::task::spawn_blocking(move || salvage_replicated(&args.dir));
        let joined = stop.unless_stopped(salvaging).await?;
        let outcome = joined.map_err(|error| Failure::new(Exit::Broken, error))?;
        let exit = print_outcome(outcome, &stop).await?;
        worst = worst.max(exit);
    }

    Ok(worst)
}

/// Prints a report to stdout or a failure to stderr, and returns its exit code. Fails only if stdout does.
async fn print_outcome(outcome: Result<Report, Failure>, stop: &Stop) -> Result<Exit, Failure> {
    match outcome {
        Ok(report) => {
            write_to_stdout(report.text, stop).await?;
            Ok(report.exit)
        }
        Err(failure) => Ok(failure.report()),
    }
}

/// Rebuilds the local queue in `dir` if it is damaged. Blocks.
fn salvage_local(dir: &Path) -> Result<Report, Failure> {
    match salvage::queue(dir).map_err(local_failure)? {
        Some(salvaged) => Ok(describe_rebuilt(dir, &salvaged)),
        None => Ok(Report { text: format!("{}: intact\n", dir.display()), exit: Exit::Done }),
    }
}

/// Rebuilds the copy of the replicated queues in a data directory if it is damaged. Blocks.
fn salvage_replicated(data: &Path) -> Result<Report, Failure> {
    check_owner(data)?;

    let name = format!("the replicated queues in {}", data.display());
    let queues = StoppedQueues::open(data).map_err(|error| replicated_failure(error, &name))?;
    let Some(damage) = queues.find_damage() else {
        return Ok(Report { text: format!("{name}: intact\n"), exit: Exit::Done });
    };

    // Damage in the log cuts off all later changes, so the lost jobs cannot be counted. Other damage loses only the
    // contents of single jobs. `find_damage` finds both kinds, and `damage` only the first.
    let is_cut = queues.damage().is_some();
    let lost = queues.salvage().map_err(|error| replicated_failure(error, &name))?;

    let count = if is_cut { "unknown".into() } else { lost.to_string() };
    let mut text = format!(
        "{name}: rebuilt: lost={count}\n  The damage: {damage}.\n  \
         The old files are set aside in the subdirectory `replicated`.\n"
    );
    if is_cut {
        text += "  All changes after the damage are lost: later jobs are missing, and jobs that ended later run again.\n";
    }
    if lost > 0 {
        text += "  The jobs whose content is lost fail when it is their turn.\n";
    }
    Ok(Report { text, exit: Exit::Incomplete })
}

/// Describes a local queue that was rebuilt.
fn describe_rebuilt(dir: &Path, salvaged: &Salvaged) -> Report {
    let Salvaged {
        damage, jobs, guessed, lost, unreadable_bytes, missing_files, set_aside, ..
    } = salvaged;
    let mut text = format!(
        "{}: rebuilt: jobs={jobs} lost={lost} unreadable-bytes={unreadable_bytes} missing-files={missing_files}\n  \
         The damage was in {damage}.\n  \
         The old files are in {}.\n",
        dir.display(),
        set_aside.display()
    );

    // `guessed` counts the jobs whose type was lost.
    let is_complete = *lost + *guessed + *missing_files == 0 && *unreadable_bytes == 0;
    if !is_complete {
        text += "  More jobs may be lost than could be counted, and jobs whose outcomes were lost run again.\n";
    }
    if *guessed > 0 {
        text += &format!(
            "  The type of {guessed} jobs was lost, so they are kept as failed ones: check them with `dchan jobs`, then retry them.\n"
        );
    }

    let exit = if is_complete { Exit::Done } else { Exit::Incomplete };
    Report { text, exit }
}

fn local_failure(error: SalvageError) -> Failure {
    let exit = match error {
        SalvageError::NotAQueue { .. } | SalvageError::OtherOwner { .. } => Exit::Usage,
        SalvageError::InUse { .. } => Exit::Start,
        _ => Exit::Broken,
    };
    Failure::new(exit, error)
}

fn replicated_failure(error: std::io::Error, name: &str) -> Failure {
    let exit = match error.kind() {
        // A running node has the queues open.
        ErrorKind::ResourceBusy => Exit::Start,
        _ => Exit::Broken,
    };
    Failure::new(exit, anyhow!(error).context(format!("cannot salvage {name}")))
}
