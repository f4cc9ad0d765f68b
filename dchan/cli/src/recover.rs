//! `dchan recover`: makes a stopped founder the only founder of its cluster.
//!
//! That founder is the *survivor*: what is left of a cluster that has lost a majority of its founders for good.

use std::{
    io::{self, IsTerminal},
    path::{Path, PathBuf},
    time::SystemTime,
};

use anyhow::anyhow;
use dchan::raft::{DataDirError, Recovery, RecoveryError, SurvivingQueues, Survivor};

use crate::{
    exit::{Exit, Failure},
    output::write_to_stdout,
    stderr,
    stop::Stop,
    table::table,
    timestamp::rfc_3339,
};

/// The text that `--help` prints below the options.
pub(crate) const HELP: &str = "\
Use this only if most founders and their disks are gone for good. If their disks still exist, start them instead.

Examples:
  dchan recover --data /var/lib/dchan --dry-run
      shows how far this survivor's logs go; of several survivors, recover only the one whose logs go furthest, and
      if they differ in that, the one whose queues do
  dchan recover --data /var/lib/dchan
      asks, and then recovers; start the node as before, and add new founders with `dchan founders add`

Exit codes:
  0    the node is the only founder now, or the dry run is complete
  1    the question was not answered with yes; nothing has changed
  2    usage error: DIR is not the data directory of a founder, is damaged, or belongs to another user
  3    the node is still running
  4    I/O error; run the command again
  130  interrupted; nothing has changed";

/// What the operator must know before a recovery.
const CONSEQUENCES: &str = "
A recovery makes this node the only founder of its cluster, and cannot be undone.
- Changes of the view after the last log entry are lost. Running nodes register their receivers again.
- A former founder that meets a node of the recovered cluster gives up its vote and joins.
- Former founders that meet only each other are still a majority of the old cluster, and would run it beside this one.
  Nothing can prevent that, so make sure that they stay down.
- Recover only one survivor, and only once. This recovery may depose the founders of an earlier one.
";

#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// The data directory of the stopped founder
    #[arg(long, value_name = "DIR", value_parser = crate::args::path())]
    data: PathBuf,
    /// Show what the directory contains, and write nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Runs `dchan recover`.
pub(crate) async fn run(args: RecoverArgs, stop: Stop) -> Result<Exit, Failure> {
    if args.dry_run {
        let survivor = Recovery::inspect(&args.data).await.map_err(recovery_failure)?;
        show(&survivor, &stop).await?;
        return Ok(Exit::Done);
    }

    check_owner(&args.data)?;
    let recovery = Recovery::open(&args.data).await.map_err(recovery_failure)?;
    show(recovery.survivor(), &stop).await?;
    if !args.yes {
        confirm(&stop).await?;
    }

    let addr = recovery.survivor().addr.clone();
    recovery.run().await.map_err(recovery_failure)?;

    let text = format!(
        "\nRecovered: {addr} is the only founder. Start it as before, and then add new founders \
         with `dchan founders add`.\n"
    );
    write_to_stdout(text, &stop).await?;
    Ok(Exit::Done)
}

/// Prints what the survivor has, and what a recovery from it would mean.
async fn show(survivor: &Survivor, stop: &Stop) -> Result<(), Failure> {
    let text = describe(survivor) + CONSEQUENCES + queue_consequences(&survivor.queues);
    write_to_stdout(text, stop).await
}

/// Refuses to run as root in the directory of another user, whose node could not open the new files.
pub(crate) fn check_owner(dir: &Path) -> Result<(), Failure> {
    // A directory that cannot be read is reported when it is opened.
    let Ok(Some(owner)) = dchan::core::internal::owner::other_owner(dir) else {
        return Ok(());
    };
    let error = anyhow!("{} belongs to user {owner}: run this as that user", dir.display());
    Err(Failure::new(Exit::Usage, error))
}

fn describe(survivor: &Survivor) -> String {
    let Survivor { node, addr, cluster, last_term, last_index, nodes, receivers, .. } = survivor;
    let founders: Vec<_> = survivor.founders.iter().map(|addr| addr.as_str()).collect();
    let rows = [
        ("node", format!("{addr} ({node})")),
        ("cluster", cluster.to_string()),
        ("founders", founders.join(", ")),
        ("last log entry", format!("term {last_term}, index {last_index}")),
        ("view", format!("nodes: {nodes}, receivers: {receivers}")),
        ("queues", describe_queues(&survivor.queues)),
        ("their last entry", describe_last_change(&survivor.queues, survivor.queues_changed_at)),
    ];
    table(&rows.map(|(name, value)| [name.to_owned(), value]))
}

fn describe_queues(queues: &SurvivingQueues) -> String {
    match queues {
        SurvivingQueues::Intact { epoch, last_term, last_index } => {
            format!("epoch {epoch}, term {last_term}, index {last_index}")
        }
        SurvivingQueues::Damaged(reason) => format!("damaged: {reason}"),
        _ => "no copy".into(),
    }
}

fn describe_last_change(queues: &SurvivingQueues, time: Option<SystemTime>) -> String {
    match time {
        Some(time) => rfc_3339(time).unwrap_or("after the year 9999".into()),
        None if matches!(queues, SurvivingQueues::Damaged(_)) => "not known".into(),
        None => "none".into(),
    }
}

/// Continues [`CONSEQUENCES`] with what becomes of the queues.
fn queue_consequences(queues: &SurvivingQueues) -> &'static str {
    match queues {
        SurvivingQueues::Intact { .. } => {
            "\
- The queues go on from this node's last log entry. Later pushes are lost, even confirmed ones, and jobs that
  ended later run again. Of several survivors, choose the one with the highest epoch, then term, and then index there.
"
        }
        SurvivingQueues::Damaged(_) => {
            "\
- ALL QUEUES ARE LOST, because this node's copy is damaged. Prefer a survivor with an intact copy. The copy is
  set aside, and `dchan jobs NAME --export --from DIR` reads what is left of it.
"
        }
        _ => "- If the cluster has queues, all of them are lost, because this node has no copy. Prefer a survivor with one.\n",
    }
}

/// Asks on the terminal, and fails unless the answer is yes.
async fn confirm(stop: &Stop) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        let error = anyhow!("nothing has changed: stdin is not a terminal, so confirm with --yes");
        return Err(Failure::new(Exit::Usage, error));
    }

    stderr::print("\nType yes to recover:\n");
    let reading = tokio::task::spawn_blocking(|| io::stdin().lines().next().transpose());
    let joined = stop.unless_stopped(reading).await?;
    let read = joined.unwrap_or_else(|error| Err(io::Error::other(error)));
    let answer = read.map_err(|error| Failure::new(Exit::Broken, error))?;

    // The end of the input counts as no.
    if answer.is_some_and(|line| line.trim().eq_ignore_ascii_case("yes")) {
        return Ok(());
    }
    Err(Failure::new(Exit::Incomplete, anyhow!("nothing has changed: the answer was not yes")))
}

fn recovery_failure(error: RecoveryError) -> Failure {
    match error {
        RecoveryError::DataDir(DataDirError::InUse { path, holder }) => {
            let error =
                anyhow!("{} is in use by process {holder}: stop that node first", path.display());
            Failure::new(Exit::Start, error)
        }
        RecoveryError::DataDir(DataDirError::Io { .. }) => Failure::new(Exit::Broken, error),
        error => Failure::new(Exit::Usage, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_entry_of_a_damaged_copy_is_not_known() {
        let damaged = SurvivingQueues::Damaged("a checksum does not match".into());
        assert_eq!(describe_last_change(&damaged, None), "not known");
        assert_eq!(describe_last_change(&SurvivingQueues::Absent, None), "none");
    }
}
