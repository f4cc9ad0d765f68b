//! The tests of the library, in one executable.
//!
//! Cargo links each test executable separately and runs them one after another. In one executable, tests that wait for
//! timeouts overlap with tests that need the CPU. `traces` is separate because tracing, once used, is on for the process.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod api;
mod defaults;
mod http;
#[cfg(unix)]
mod outbox;
mod overview;
