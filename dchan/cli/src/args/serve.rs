//! The arguments of `dchan serve`.

use std::{ffi::OsString, time::Duration};

use dchan::{Namespace, internal::duration};

use super::{FormArgs, HttpArgs, node::NodeArgs, work::at_once};

#[derive(Debug, clap::Args)]
pub(crate) struct ServeArgs {
    /// The name of the service
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) service: Namespace,
    /// Concurrency: how many calls to handle in parallel; further calls wait at the caller or go to other servers
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_once())]
    pub(crate) at_once: u32,
    /// Terminate the command and fail the call after this timeout, such as 30s, 5m or 2h [default: only the caller's
    /// timeouts]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) time_limit: Option<Duration>,
    /// Answer each call with a stream: each line of the command's stdout is an item. The stream is whole only if the
    /// command exits with 0
    #[arg(long)]
    pub(crate) stream: bool,
    /// Start the command once, and exchange lines of JSON with it: each call on its stdin, each outcome on its stdout
    #[arg(long)]
    pub(crate) keep_running: bool,
    #[command(flatten)]
    pub(crate) forms: FormArgs,
    /// The command to run for each call, and its arguments; `{}` is replaced with the request
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(crate) command: Vec<OsString>,
    #[command(flatten)]
    pub(crate) http: HttpArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}
