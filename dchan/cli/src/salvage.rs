//! `dchan salvage`: rebuilds the damaged replica of the queues in the data directory of a sole founder.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use anyhow::anyhow;
use dchan_jobs::internal::{LocalDir, StoppedQueues};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::{
    exit::{Exit, Failure},
    log::TARGET,
    output::write_to_stdout,
    recover::check_owner,
    stop::Stop,
};

/// The text that `--help` prints below the options.
pub(crate) const HELP: &str = "\
Example:
  dchan salvage /var/lib/dchan
      checks the queues of a stopped node, and rebuilds them if they are damaged

Only a sole founder needs this. Any other founder replaces a damaged copy by itself.

Exit codes:
  0    the queues can be opened, and all data was readable
  1    the queues can be opened, but some jobs may have been lost or may run again
  2    usage error: DIR is no data directory, has only local queues of dchan 0.8 or earlier, or belongs to another user
  3    the node is still running
  4    I/O error, or the queues were written by a newer version of dchan
  130  interrupted; run the command again";

/// What to do with a damaged local queue, which nothing rebuilds.
const FOR_LOCAL_QUEUES: &str = "A local queue of dchan 0.8 or earlier is not salvaged: \
    `dchan jobs NAME --export --from DIR` writes its readable jobs, for `dchan push NAME --import`";

#[derive(Debug, clap::Args)]
pub(crate) struct SalvageArgs {
    /// The data directory of a stopped node
    #[arg(value_name = "DIR", value_parser = crate::args::path())]
    dir: PathBuf,
}

/// What became of the queues.
struct Report {
    text: String,
    exit: Exit,
}

/// Runs `dchan salvage`.
pub(crate) async fn run(args: SalvageArgs, stop: Stop) -> Result<Exit, Failure> {
    let salvaging = spawn_blocking(move || salvage(&args.dir));
    let joined = stop.interrupt(salvaging, "stopped: run the command again").await?;
    let report = joined.map_err(|error| Failure::new(Exit::Broken, error))??;

    write_to_stdout(report.text, &stop).await?;
    Ok(report.exit)
}

/// Finds out what a directory holds, and rebuilds its replica if that is damaged. Blocks.
fn salvage(data: &Path) -> Result<Report, Failure> {
    let dir = data.display();
    if !data.is_dir() {
        return Err(Failure::new(Exit::Usage, anyhow!("{dir} is not a directory")));
    }

    let has_replica = StoppedQueues::exist_in(data);
    match LocalDir::find(data) {
        Ok(local_queues) if local_queues.is_empty() => {}
        Ok(_) if has_replica => {
            warn!(target: TARGET, "{dir} also has local queues. {FOR_LOCAL_QUEUES}");
        }
        Ok(_) => {
            let error = anyhow!("{dir} has only local queues. {FOR_LOCAL_QUEUES}");
            return Err(Failure::new(Exit::Usage, error));
        }
        // That does not keep the replica from being salvaged.
        Err(error) => {
            warn!(target: TARGET, "it is unknown whether {dir} has local queues: {error}")
        }
    }

    if has_replica {
        return salvage_replica(data);
    }
    if !data.join("identity").is_file() {
        return Err(Failure::new(
            Exit::Usage,
            anyhow!("{dir} is not the data directory of a node"),
        ));
    }
    Ok(Report { text: format!("{dir}: there are no queues\n"), exit: Exit::Done })
}

fn salvage_replica(data: &Path) -> Result<Report, Failure> {
    check_owner(data)?;

    let name = format!("the queues in {}", data.display());
    let queues = StoppedQueues::open(data).map_err(|error| salvage_failure(error, &name))?;
    let Some(damage) = queues.find_damage() else {
        return Ok(Report { text: format!("{name}: intact\n"), exit: Exit::Done });
    };

    // Damage in the log cuts off all later changes, so the lost jobs cannot be counted. Other damage loses only the
    // contents of single jobs. `find_damage` finds both kinds, and `damage` only the first.
    let is_cut = queues.damage().is_some();
    let lost = queues.salvage().map_err(|error| salvage_failure(error, &name))?;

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

fn salvage_failure(error: io::Error, name: &str) -> Failure {
    let exit = match error.kind() {
        // A running node has the queues open.
        ErrorKind::ResourceBusy => Exit::Start,
        _ => Exit::Broken,
    };
    Failure::new(exit, anyhow!(error).context(format!("cannot salvage {name}")))
}
