//! Sets up the log of the command line.

use std::io::IsTerminal;

use tracing_subscriber::{EnvFilter, Layer, layer::SubscriberExt, util::SubscriberInitExt};

use crate::stderr::LogWriter;

/// The log target of the commands themselves. Their messages are shown by default.
pub(crate) const TARGET: &str = "dchan::cli";

/// The log filter without `-v`. It hides the membership's repeated warnings about waiting, because the commands and the
/// node's health report each cause once.
const DEFAULT_FILTER: &str = "error,dchan=warn,dchan_raft::founding=error,dchan_raft::shared=error,\
                       dchan_raft::stranded=error,dchan::cli=info,dchan::health=info";

/// Starts logging to stderr. `verbose` is the number of `-v` flags. Without any, `RUST_LOG` applies if it is set.
pub(crate) fn init(verbose: u8) {
    let default = match verbose {
        0 => DEFAULT_FILTER,
        1 => "warn,openraft=error,dchan=info",
        2 => "info,dchan=debug",
        _ => "debug,dchan=trace",
    };
    let filter = match EnvFilter::try_from_default_env() {
        Ok(filter) if verbose == 0 => filter,
        _ => EnvFilter::new(default),
    };
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| LogWriter)
        .with_ansi(std::io::stderr().is_terminal())
        .with_filter(filter);
    tracing_subscriber::registry().with(lines).init();
}
