//! The tools of an operator: changing the founders, explaining an empty search, and reading the files of a stopped founder.

pub(crate) mod founders;
pub(crate) mod near_miss;
pub(crate) mod stopped;
pub(crate) mod workers;
