//! The arguments of `dchan top`.

use super::NodeArgs;

#[derive(Debug, clap::Args)]
pub(crate) struct TopArgs {
    /// Print one report and exit, which is the default without a terminal; the exit code is 1 if a problem is critical
    #[arg(long)]
    pub(crate) once: bool,
    /// Print one report as machine-readable JSON and exit
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}
