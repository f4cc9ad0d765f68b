//! Errors that several commands have in common.

use std::io;

use anyhow::anyhow;
use dchan::{QueueError, RecvError};
use dchan_jobs::internal::ClientError;
use tracing::error;

use crate::{
    escape::Escaped,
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

/// Returns the failure for a request that a queue has answered, but not as the user wanted.
pub(crate) fn refusal(text: &str) -> Failure {
    Failure::new(Exit::Incomplete, anyhow!("{text}"))
}

/// Returns the failure for a queue that could not be asked. The text is escaped, because it may come from another node.
pub(crate) fn queue_failure(error: QueueError) -> Failure {
    Failure::new(Exit::Broken, anyhow!("{}", Escaped(&error.to_string())))
}

/// Returns the failure for a change to a queue. A refusal has its own exit code, because nothing has changed.
pub(crate) fn change_failure(error: QueueError) -> Failure {
    let exit = if matches!(error, QueueError::Refused(_)) {
        Exit::Incomplete
    } else {
        Exit::Broken
    };
    Failure { exit, ..queue_failure(error) }
}

/// Returns the failure for a request that the leader has refused, or has not answered.
pub(crate) fn client_failure(error: ClientError) -> Failure {
    if matches!(error, ClientError::MixedDelays) {
        return refusal(
            "some of these jobs wait for a retry, and others were pushed or snoozed for later: say which are to run, with \
             --retrying or --scheduled; nothing has changed",
        );
    }
    change_failure(error.into())
}
