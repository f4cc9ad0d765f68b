//! The arguments of `dchan batch`.

use dchan::{JobId, internal::job_id};

use super::{NodeArgs, timeout::TimeoutArgs};

#[derive(Debug, clap::Args)]
pub(crate) struct BatchArgs {
    /// The id of the batch, as 32 hexadecimal digits or a uuid
    #[arg(value_name = "ID", value_parser = job_id, required_unless_present = "forget_all")]
    pub(crate) batch: Option<JobId>,
    /// Wait for the end of the batch, also through failovers and outages. The exit code is 0 only if all members are done
    #[arg(long)]
    pub(crate) wait: bool,
    /// Print machine-readable JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Remove the batch with its counts. This is refused while it has unfinished members or its follow-up
    #[arg(long, conflicts_with_all = ["wait", "json"])]
    pub(crate) forget: bool,
    /// Like --forget, for each batch that has ended, or has been open without unfinished members for an hour
    #[arg(long, conflicts_with_all = ["batch", "wait", "json", "forget"])]
    pub(crate) forget_all: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}
