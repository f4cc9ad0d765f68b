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

/// Runs `dchan salvage`. A queue that cannot be salvaged does not stop the others.
pub(crate) async fn run(args: SalvageArgs, stop: Stop) -> Result<Exit, Failure> {
    let dirs = salvage::queue_dirs(&args.dir).map_err(failure)?;
    let has_replicated = StoppedQueues::exist_in(&args.dir);
    if dirs.is_empty() && !has_replicated {
        write_to_stdout(format!("{}: there are no queues\n", args.dir.display()), &stop).await?;
    }
    let mut worst = Exit::Done;
    for dir in dirs {
        let salvaging = tokio::task::spawn_blocking({
            let dir = dir.clone();
            move || salvage::queue(dir)
        });
        let salvaged = tokio::select! {
            salvaged = salvaging => salvaged.map_err(|error| Failure::new(Exit::Broken, error))?,
            () = stop.requested() => {
                let error = anyhow!("stopped at {}: run the command again", dir.display());
                return Err(Failure::new(Exit::Interrupted, error));
            }
        };
        let (text, exit) = match salvaged {
            Ok(None) => (format!("{}: intact\n", dir.display()), Exit::Done),
            Ok(Some(salvaged)) => report(&dir, &salvaged),
            Err(error) => {
                worst = worst.max(failure(error).report());
                continue;
            }
        };
        write_to_stdout(text, &stop).await?;
        worst = worst.max(exit);
    }
    if has_replicated {
        let salvaging = tokio::task::spawn_blocking(move || replicated(&args.dir));
        match stop
            .unless_requested(salvaging)
            .await?
            .map_err(|error| Failure::new(Exit::Broken, error))?
        {
            Ok((text, exit)) => {
                write_to_stdout(text, &stop).await?;
                worst = worst.max(exit);
            }
            Err(failure) => worst = worst.max(failure.report()),
        }
    }
    Ok(worst)
}

/// Rebuilds the copy of the replicated queues in a data directory if it is damaged. Blocks.
fn replicated(data: &Path) -> Result<(String, Exit), Failure> {
    check_owner(data)?;
    let name = format!("the replicated queues in {}", data.display());
    let failure = |error: std::io::Error| {
        let exit = if error.kind() == ErrorKind::ResourceBusy {
            Exit::Start
        } else {
            Exit::Broken
        };
        Failure::new(exit, anyhow!(error).context(format!("cannot salvage {name}")))
    };
    let queues = StoppedQueues::open(data).map_err(failure)?;
    let Some(damage) = queues.find_damage() else {
        return Ok((format!("{name}: intact\n"), Exit::Done));
    };
    let is_cut = queues.damage().is_some();
    let lost = queues.salvage().map_err(failure)?;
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
    Ok((text, Exit::NotAllTaken))
}

fn report(dir: &Path, salvaged: &Salvaged) -> (String, Exit) {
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
    let is_complete = *lost + *guessed + *missing_files == 0 && *unreadable_bytes == 0;
    if !is_complete {
        text += "  More jobs may be lost than could be counted, and jobs whose outcomes were lost run again.\n";
    }
    if *guessed > 0 {
        text += &format!(
            "  The type of {guessed} jobs was lost, so they are kept as failed ones: check them with `dchan jobs`, then retry them.\n"
        );
    }
    (text, if is_complete { Exit::Done } else { Exit::NotAllTaken })
}

fn failure(error: SalvageError) -> Failure {
    let exit = match error {
        SalvageError::NotAQueue { .. } | SalvageError::OtherOwner { .. } => Exit::Usage,
        SalvageError::InUse { .. } => Exit::Start,
        _ => Exit::Broken,
    };
    Failure::new(exit, error)
}
