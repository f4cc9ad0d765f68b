//! The options that a program sets for a queue, a job or a schedule, with their ranges and the warnings about them.

pub(crate) mod doubtful;
pub(crate) mod limits;
pub(crate) mod priority;
pub(crate) mod retry;
pub(crate) mod timing;
pub(crate) mod topic;
pub(crate) mod warnings;
