//! The option `--timeout` of the commands that end by themselves.

use std::time::Duration;

use dchan::internal::duration;

/// How long such a command tries to join the cluster if it has no `--timeout`.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct TimeoutArgs {
    /// Stop with exit code 7 if the command has not ended after this time, such as 5m
    ///
    /// Without this option, the command gives up with exit code 3 if it has not joined the cluster after 30s. Its work
    /// then has no limit.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}
