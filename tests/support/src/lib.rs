//! Waits and child processes for the tests of dchan. Their unit tests can use it.
//!
//! It is published because `dchan-conformance` uses its waits, and can change in any release.

mod cluster_dir;
mod left_out;
mod open_files;
mod ports;
mod process;
mod wait;

pub use cluster_dir::ClusterDir;
pub use left_out::{missing_program, not_tested};
pub use open_files::{allows_many_files, left_out_for_few_files};
pub use ports::free_addresses;
pub use process::{Process, VIOLATION};
pub use wait::{Condition, PATIENCE, Wait, soon, until, until_blocking};
