//! How a command ends: its exit code, and the error that it prints.

use std::process::ExitCode;

use crate::{escape::Lines, stderr};

/// The exit codes, which `--help` lists, too. A command with several outcomes ends with the highest code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exit {
    /// The command has done everything.
    Done = 0,
    /// Some messages were not taken or did not arrive, or a requested change was not made.
    Incomplete = 1,
    /// The arguments are wrong, or there is another error that a restart would not cure, so supervisors should not
    /// restart the command. clap reports most such errors itself.
    Usage = 2,
    /// The node did not start, or the channel did not open.
    Start = 3,
    /// Input or output failed, or the node stopped.
    Broken = 4,
    /// The server has answered a call with an error: its command has failed.
    CallFailed = 5,
    /// A call has not run: no server was there, or none was free.
    NotCalled = 6,
    /// A call, a push or a change of the founders has no answer, and may still take effect.
    NoAnswer = 7,
    /// A signal stopped the command before it was ready, or a second signal ended it at once.
    Interrupted = 130,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// The error that ends a command, and its exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) error: anyhow::Error,
}

impl Failure {
    pub(crate) fn new(exit: Exit, error: impl Into<anyhow::Error>) -> Self {
        Self { exit, error: error.into() }
    }

    /// Prints the error, and returns the exit code.
    pub(crate) fn report(&self) -> Exit {
        let error = format!("{:#}", self.error);
        stderr::print(&format!("error: {}\n", Lines(&error)));
        self.exit
    }
}
