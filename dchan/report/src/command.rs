//! What `dchan work --keep-running` and `dchan serve --keep-running` tell their node about their command.

use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

/// A process has at most one such command. The report is set before the node starts, so that no probe can find the node
/// ready too early.
static CURRENT: Mutex<Option<CommandReport>> = Mutex::new(None);

/// A command that gets no jobs or calls, because it has not run for long enough. This is part of the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandReport {
    /// The channel or service for which the command runs.
    pub name: String,
    /// Whether `name` is that of a service.
    pub is_service: bool,
    /// How often in a row the command has ended without an answer. It is 0 during the first start.
    pub failed_starts: u32,
    /// How the command has ended the last time, with the last lines of its stderr.
    pub last_failure: String,
}

impl CommandReport {
    /// Returns `None` if this process has no command, or one that runs well.
    pub fn current() -> Option<Self> {
        CURRENT.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces what [`current`](Self::current) returns.
    pub fn set_current(report: Option<Self>) {
        *CURRENT.lock().unwrap_or_else(PoisonError::into_inner) = report;
    }

    /// Says why the node is not ready. Everybody may read a probe, so this has nothing that the command has written.
    pub fn why_not_ready(&self) -> &'static str {
        if self.failed_starts == 0 {
            "its command is starting"
        } else {
            "its command has ended without an answer, and is started again"
        }
    }
}
