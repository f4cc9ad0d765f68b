//! Errors that several commands have in common.

use std::io;

use dchan::RecvError;
use tracing::error;

use crate::{
    exit::{Exit, Failure},
    log::{LIMIT, TARGET, warn_limited},
};

/// Logs that messages were lost, and returns the exit code that the command should end with later. Returns a failure if
/// the receiver cannot go on.
pub(crate) fn report_recv_error(error: RecvError) -> Result<Exit, Failure> {
    match error {
        RecvError::Undecodable { .. } => warn_limited("undecodable", format_args!("{error}")),
        RecvError::SenderLost { .. } => {
            if let Some(held) = LIMIT.pass("lost sender") {
                error!(target: TARGET, suppressed = held.lines(), "{error}");
            }
        }
        _ => return Err(Failure::new(Exit::Broken, error)),
    }
    Ok(Exit::Incomplete)
}

/// The failure of a command that cannot write its output.
pub(crate) fn write_failure(to: &str, error: io::Error) -> Failure {
    let error = anyhow::Error::from(error).context(format!("cannot write to {to}"));
    Failure::new(Exit::Broken, error)
}
