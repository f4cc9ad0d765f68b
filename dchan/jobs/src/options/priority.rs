//! The priorities of jobs.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The priority of a job in a [replicated queue](crate::ReplicatedQueue).
///
/// Priorities are strict: no job begins while one of a higher priority could. They sort from high to low.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Priority {
    /// The job goes before normal ones.
    High,
    /// The default.
    #[default]
    Normal,
    /// The job goes after normal ones.
    Low,
}

impl Priority {
    #[doc(hidden)]
    pub const ALL: [Self; 3] = [Self::High, Self::Normal, Self::Low];
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::High => "high",
            Self::Normal => "normal",
            Self::Low => "low",
        })
    }
}
