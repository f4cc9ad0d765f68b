//! Code that the dchan crates share. It is not part of the public API, and can change in any release.

pub mod environment;
pub mod files;
pub mod fs;
pub mod overview;
pub mod queue;
pub mod retry;
