//! What format 4 stores about a job beyond the earlier formats. The types are encoded by position.

use dchan_report::internal::JobCause;
use serde::{Deserialize, Serialize};

/// What a new or restored job has besides the fields of format 3. The default is what all jobs of those formats have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supplement {
    /// Its push has chosen the id, and no time to remember it. The id stays taken for a while if the job gets done.
    pub has_chosen_id: bool,
    /// It is a follow-up that fails unless all members of its batch are done.
    pub needs_complete_batch: bool,
    pub background: Background,
}

/// How a job has got into its state. A field is `None` if it does not apply, or if an earlier format has not stored it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Background {
    pub cause: Option<JobCause>,
    /// Its last two attempts were [losses](JobCause::is_loss), and it gets another.
    pub was_lost_again: bool,
    /// Whether a delayed job waits for a retry, and has not been snoozed.
    pub is_retrying: Option<bool>,
    /// When it has failed for good, in seconds since 1970.
    pub failed_at: Option<u32>,
}
