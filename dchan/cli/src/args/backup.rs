//! The arguments of `dchan backup` and `dchan restore`.

use std::path::PathBuf;

use dchan::Namespace;

use super::{NodeArgs, path::path, timeout::TimeoutArgs};

#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// The file to write; `-` is stdout, and needs room for the backup in TMPDIR
    #[arg(value_name = "FILE", value_parser = path())]
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) node: NodeArgs,

    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// A file that `dchan backup` has written; `-` is stdin, and needs room for the backup in TMPDIR
    #[arg(value_name = "FILE", value_parser = path(), required_unless_present = "resume")]
    pub(crate) file: Option<PathBuf>,

    /// Restore only this queue, and leave all others as they are; may be repeated
    #[arg(long = "queue", value_name = "NAME", value_parser = Namespace::new, conflicts_with = "resume")]
    pub(crate) queues: Vec<Namespace>,

    /// Only check that the file is a whole backup, and list its queues; this needs no cluster
    #[arg(long, conflicts_with = "resume")]
    pub(crate) check: bool,

    /// Let the restored queues and schedules go on, unless they were paused in the backup
    #[arg(long, conflicts_with = "file")]
    resume: bool,

    #[command(flatten)]
    pub(crate) node: NodeArgs,

    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}
