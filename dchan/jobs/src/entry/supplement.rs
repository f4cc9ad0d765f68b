//! What format 4 stores about a job beyond the earlier formats. The types are encoded by position.

use serde::{Deserialize, Serialize};

use super::Background;

/// What a new or restored job has besides the fields of format 3. The default is what all jobs of those formats have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supplement {
    /// Its push has chosen the id, and no time to remember it. The id stays taken for a while if the job gets done.
    pub has_chosen_id: bool,
    /// It is a follow-up that fails unless all members of its batch are done.
    pub needs_complete_batch: bool,
    pub background: Background,
}
