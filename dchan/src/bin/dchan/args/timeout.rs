//! The option `--timeout` of the commands that end by themselves.

use std::time::Duration;

use dchan::internal::duration;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct TimeoutArgs {
    /// Stop with exit code 7 if the command has not ended after this time, such as 30s [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}
