//! Keeps short commands from taking the place of a founder.
//!
//! A cron job or `docker compose run` often has the environment of a founder. While that founder is stopped, a command with
//! its data directory or its address would pose as it, and keep it from starting.

use std::path::Path;

use dchan::raft::{DataDirError, Recovery, RecoveryError};
use dchan_jobs::internal::StoppedQueues;
use tracing::warn;

use crate::{
    args::{Command, NodeArgs, variable},
    log::TARGET,
};

/// Drops the options of a command that belong to a founder, with a warning.
pub(crate) async fn leave_founder_alone(command: &mut Command) {
    match command {
        Command::Jobs(args) if args.from.is_none() => adapt_viewer(&mut args.node).await,
        Command::Restore(args) if !args.check => adapt_viewer(&mut args.node).await,
        Command::Backup(args) => adapt_viewer(&mut args.node).await,
        Command::Batch(args) => adapt_viewer(&mut args.node).await,
        Command::Founders(args) => adapt_viewer(&mut args.node).await,
        Command::List(args) => adapt_viewer(&mut args.node).await,
        Command::Schedule(args) => adapt_viewer(&mut args.node).await,
        Command::Top(args) => adapt_viewer(&mut args.node).await,
        Command::Web(args) => adapt_viewer(&mut args.node).await,
        Command::Call(args) => adapt_sender(&mut args.node).await,
        Command::Outbox(args) if !args.schema => adapt_sender(&mut args.node).await,
        Command::Publish(args) => adapt_sender(&mut args.node).await,
        Command::Push(args) => adapt_sender(&mut args.node).await,
        Command::Send(args) => adapt_sender(&mut args.node).await,
        _ => {}
    }
}

/// Adapts a command that inspects or administers the cluster.
async fn adapt_viewer(args: &mut NodeArgs) {
    // A user who has a founder's address and passes `--data` explicitly, and not through the environment, means to run
    // that founder.
    if args.is_founder() && args.data.is_some() && variable("DCHAN_DATA").is_none() {
        return;
    }

    if let Some(dir) = &args.data
        && owner(dir).await != Owner::Nobody
    {
        warn!(target: TARGET, "{} is the data directory of another node: this command joins without it", dir.display());
        args.data = None;
        args.take_free_port();
    } else if args.is_founder() {
        warn!(target: TARGET, "{} is the address of a founder: this command joins at a free port", args.addr());
        args.take_free_port();
    }
}

/// Adapts a command that sends. It may be a founder itself, but not if it listens at a free port, because a founder's
/// address must stay the same.
async fn adapt_sender(args: &mut NodeArgs) {
    if args.addr().port() == 0
        && let Some(dir) = &args.data
        && owner(dir).await == Owner::Founder
    {
        warn!(target: TARGET, "{} is the data directory of a founder: this command joins without it", dir.display());
        args.data = None;
    }
}

/// Who else needs a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    /// The directory holds the data of a founder.
    Founder,
    /// A node that is running, and may be a founder.
    Running,
    Nobody,
}

/// Finds out whose directory this is, without changing it.
async fn owner(dir: &Path) -> Owner {
    // Only a founder has a replica of the queues. This check spares `Recovery::inspect`, which would read all their jobs.
    if StoppedQueues::exist_in(dir) {
        return Owner::Founder;
    }

    // This is the dry run of `dchan recover`. It reads the address of the directory's node, and those of the founders.
    match Recovery::inspect(dir).await {
        Ok(survivor) if survivor.founders.contains(&survivor.addr) => Owner::Founder,
        Err(RecoveryError::DataDir(DataDirError::InUse { .. })) => Owner::Running,
        // The start of the node reports a directory that cannot be used.
        _ => Owner::Nobody,
    }
}
