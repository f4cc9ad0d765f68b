//! What exports, backups and the log tell of a job's state besides its name. The log encodes it by position.

use dchan_report::internal::JobCause;
use serde::{Deserialize, Serialize};

/// How a job has got into its state. A field is `None` if it does not apply, or if an earlier format has not stored it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Background {
    /// What has led to its reason.
    pub cause: Option<JobCause>,
    /// Its last two attempts were [losses](JobCause::is_loss), and it gets another.
    pub was_lost_again: bool,
    /// Whether a delayed job waits for a retry, and has not been snoozed.
    pub is_retrying: Option<bool>,
    /// When it has failed for good, in seconds since 1970.
    pub failed_at: Option<u32>,
}
