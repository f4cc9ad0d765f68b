//! Waits and child processes for the tests of dchan. This crate uses no dchan crate, so their unit tests can use it.

mod process;
mod wait;

pub use process::Process;
pub use wait::{Condition, PATIENCE, Wait, soon, until, until_blocking};
