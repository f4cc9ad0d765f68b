//! Runs one child process per job or call. A child is terminated on timeout, and never outlives this process.
//!
//! The *command* is the user's program with its arguments, and a *job* is its input, which may also be the request of a
//! call. [`JobRunner`] starts each command in a [`ProcessGroup`] of its own, and tells the [`Watchdog`] of that group.

mod answer_check;
mod command;
mod environment;
mod interpreters;
mod output;
mod placeholder;
mod process_group;
mod process_state;
mod pseudo_terminal;
mod runner;
mod scripts;
mod shortage;
mod stdout_lines;
pub(crate) mod watchdog;

pub(crate) use self::{
    command::JobCommand,
    environment::{KEEP_RUNNING, STREAM},
    output::ForwardedStderr,
    process_group::ProcessGroup,
    process_state::is_in_leading_group,
    runner::{JobRunner, MAX_JOB_REASON, Outcome, describe_exit, wait_for_exit},
    watchdog::Watchdog,
};
