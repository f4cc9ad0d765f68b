//! The arguments of `dchan work`.

use std::{ffi::OsString, time::Duration};

use dchan::{Namespace, internal::duration};

use super::{FormArgs, HttpArgs, capacity::CAPACITY, node::NodeArgs};

#[derive(Debug, clap::Args)]
pub(crate) struct WorkArgs {
    /// The name of the channel or queue
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) namespace: Namespace,
    /// Concurrency: how many jobs to run in parallel
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_once())]
    pub(crate) at_once: u32,
    /// Terminate the command and fail the attempt after this timeout, such as 30s, 5m or 2h [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) time_limit: Option<Duration>,
    /// Start the command once, and exchange lines of JSON with it: each job on its stdin, each outcome on its stdout
    #[arg(long)]
    pub(crate) keep_running: bool,
    #[command(flatten)]
    pub(crate) forms: FormArgs,
    /// The command to run for each job, and its arguments; `{}` is replaced with the job
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(crate) command: Vec<OsString>,
    #[command(flatten)]
    pub(crate) http: HttpArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// The parser of `--at-once`, which has the range of a receiver's capacity.
pub(super) fn at_once() -> clap::builder::RangedI64ValueParser<u32> {
    let min = i64::from(*CAPACITY.start());
    let max = i64::from(*CAPACITY.end());
    clap::value_parser!(u32).range(min..=max)
}
